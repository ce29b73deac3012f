//! Hashes a password for SCRAM once in a process. Each connection of each client needs the hash, which takes
//! far longer than the rest of a login. RFC 5802, 5.1, lets clients keep it.

use std::collections::BTreeMap;

use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::sha::sha256;
use parking_lot::Mutex;

/// Most hashes that are kept. A user has one in each cluster.
const KEPT_MAX: usize = 256;

/// The algorithm, the iterations, and digests of password and salt: only who has the password gets its hash.
type Inputs = (i32, u32, [[u8; 32]; 2]);

static KEPT: Mutex<BTreeMap<Inputs, Vec<u8>>> = Mutex::new(BTreeMap::new());

/// PBKDF2, with the length of the digest.
pub fn password(
    digest: MessageDigest,
    password: &[u8],
    salt: &[u8],
    iterations: u32,
) -> Result<Vec<u8>, ErrorStack> {
    let inputs = (digest.type_().as_raw(), iterations, [password, salt].map(sha256));
    if let Some(salted) = KEPT.lock().get(&inputs) {
        return Ok(salted.clone());
    }
    let mut salted = vec![0; digest.size()];
    openssl::pkcs5::pbkdf2_hmac(password, salt, iterations as usize, digest, &mut salted)?;
    let mut kept = KEPT.lock();
    if kept.len() >= KEPT_MAX {
        kept.clear();
    }
    kept.insert(inputs, salted.clone());
    Ok(salted)
}
