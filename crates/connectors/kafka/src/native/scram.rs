//! Gives librdkafka the hashes that `login::salted` keeps. It has no setting for that, so the linker leads
//! its calls here, by `--wrap=rd_kafka_ssl_hmac`. A program without that flag only logs in more slowly.
//!
//! The function is not a public one of librdkafka. The test below compares the two.

use std::ffi::{c_int, c_void};

use openssl::hash::MessageDigest;

use crate::login::salted;

/// `rd_chariov_t`.
#[repr(C)]
struct Span {
    start: *mut u8,
    length: usize,
}

type Hashing = unsafe extern "C" fn(*mut c_void, *const c_void, &Span, &Span, c_int, &mut Span) -> c_int;

/// Only C calls it, and that comes later in the order of linking.
#[used]
static LINKED: Hashing = hash;

/// # Safety
/// `digest` is a lasting `EVP_MD`, the spans are valid, and `out` has room for a digest.
#[unsafe(export_name = "__wrap_rd_kafka_ssl_hmac")]
unsafe extern "C" fn hash(
    _broker: *mut c_void,
    digest: *const c_void,
    password: &Span,
    salt: &Span,
    iterations: c_int,
    out: &mut Span,
) -> c_int {
    // SAFETY: as the caller says.
    unsafe {
        let [password, salt] =
            [password, salt].map(|of| super::bytes(of.start.cast(), of.length).unwrap_or_default());
        let (digest, iterations) = (MessageDigest::from_ptr(digest.cast()), iterations.max(1).unsigned_abs());
        let Ok(salted) = salted::password(digest, password, salt, iterations) else { return -1 };
        out.start.copy_from_nonoverlapping(salted.as_ptr(), salted.len());
        out.length = salted.len();
    }
    0
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    unsafe extern "C" {
        #[link_name = "__real_rd_kafka_ssl_hmac"]
        fn original(_: *mut c_void, _: *const c_void, _: &Span, _: &Span, _: c_int, _: &mut Span) -> c_int;
    }

    #[test]
    fn kept_hashes_are_those_of_librdkafka() {
        let (short, long) = (MessageDigest::sha256(), MessageDigest::sha512());
        let span = |text: &str| Span { start: text.as_ptr().cast_mut(), length: text.len() };
        let cases = [
            (long, "a", "s", 9),
            (short, "a", "s", 9),
            (long, "é", "s", 9),
            (long, "a", "t", 9),
            (long, "a", "s", 0),
        ];
        for (digest, password, salt, iterations) in cases.repeat(2) {
            let [ours, theirs] = [LINKED, original].map(|hash| {
                let (mut bytes, digest) = ([0; 64], digest.as_ptr().cast());
                let mut out = Span { start: bytes.as_mut_ptr(), length: 0 };
                // SAFETY: all outlives the call, which needs a broker only to log a failure.
                let code = unsafe {
                    hash(std::ptr::null_mut(), digest, &span(password), &span(salt), iterations, &mut out)
                };
                (code, out.length, bytes)
            });
            assert_eq!(ours, theirs, "{password} {salt} {iterations}");
        }
    }
}
