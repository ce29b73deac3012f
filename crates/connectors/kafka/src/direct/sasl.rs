//! The messages of a login. Nothing here has `Debug`, and no error quotes a message.
//!
//! **Source**: RFC 4616 (PLAIN), RFC 5802 (SCRAM), RFC 7628 (OAUTHBEARER). As in librdkafka, passwords are
//! hashed as they are, without SASLprep.

use std::ops::RangeInclusive;

use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use openssl::hash::MessageDigest;
use rdkafka::ClientConfig;

use super::{Unserved, require};
use crate::login::{self, Login, renewal, salted};

/// The properties that are followed here, besides those of `login`.
pub const PROPERTIES: [&str; 3] = [login::MECHANISM, "sasl.password", "sasl.username"];
/// From the least that Kafka stores to the most that librdkafka computes.
const ITERATIONS: RangeInclusive<u32> = 4096..=1_000_000;

/// Sends a message to the broker, and gives its answer.
type Exchange<'e> = &'e mut dyn FnMut(String) -> Result<Bytes, Unserved>;

/// How a reader logs in.
pub enum Sasl {
    /// With this message.
    Plain(String),
    /// With a proof that it knows the password.
    Scram(Scram),
    /// With the token that its client of librdkafka has at that time.
    Bearer(Login),
}

/// A user of SCRAM.
pub struct Scram {
    mechanism: &'static str,
    algorithms: (hmac::Algorithm, MessageDigest),
    user: String,
    password: String,
}

impl Sasl {
    /// The login with the password of a configuration.
    pub fn of_password(config: &ClientConfig) -> Result<Sasl, Unserved> {
        let given = config.get("sasl.username").zip(config.get("sasl.password"));
        let (user, password) = given.ok_or("there is no user with a password")?;
        let (mechanism, algorithms) = match config.get(login::MECHANISM) {
            Some("PLAIN") => return Ok(Sasl::Plain(format!("\0{user}\0{password}"))),
            Some("SCRAM-SHA-256") => ("SCRAM-SHA-256", (hmac::HMAC_SHA256, MessageDigest::sha256())),
            Some("SCRAM-SHA-512") => ("SCRAM-SHA-512", (hmac::HMAC_SHA512, MessageDigest::sha512())),
            _ => return Err("the mechanism of SASL is unknown".into()),
        };
        let (user, password) = (user.replace('=', "=3D").replace(',', "=2C"), password.to_owned());
        Ok(Sasl::Scram(Scram { mechanism, algorithms, user, password }))
    }

    /// Its name for brokers.
    pub fn mechanism(&self) -> &'static str {
        match self {
            Sasl::Plain(_) => "PLAIN",
            Sasl::Scram(scram) => scram.mechanism,
            Sasl::Bearer(_) => "OAUTHBEARER",
        }
    }

    /// Logs in at a broker that has agreed to the mechanism.
    pub fn log_in(&self, exchange: Exchange<'_>) -> Result<(), Unserved> {
        let message = match self {
            Sasl::Plain(message) => message.clone(),
            Sasl::Scram(scram) => {
                let mut nonce = [0; 24];
                openssl::rand::rand_bytes(&mut nonce)?;
                return scram.log_in(&STANDARD.encode(nonce), exchange);
            }
            Sasl::Bearer(login) => {
                let token = renewal::current(login).ok_or("there is no valid token")?;
                let more = login.extensions.iter().flat_map(|(name, value)| [name, "=", value, "\x01"]);
                format!("n,,\x01auth=Bearer {}\x01{}\x01", token.text, more.collect::<String>())
            }
        };
        // The refusal of a token comes without an error code.
        require(exchange(message)?.is_empty(), "a broker refuses the login")
    }
}

impl Scram {
    fn log_in(&self, nonce: &str, exchange: Exchange<'_>) -> Result<(), Unserved> {
        let first = format!("n={},r={nonce}", self.user);
        let challenge = exchange(format!("n,,{first}"))?;
        let challenge = std::str::from_utf8(&challenge)?;
        let [nonces, salt, iterations] = attributes(challenge, ["r=", "s=", "i="])?;
        require(nonces.len() > nonce.len() && nonces.starts_with(nonce), "a broker answers another login")?;
        let (salt, iterations) = (STANDARD.decode(salt)?, iterations.parse()?);
        require(ITERATIONS.contains(&iterations), "a broker asks for too few or too many iterations")?;
        let salted = salted::password(self.algorithms.1, self.password.as_bytes(), &salt, iterations)?;
        let key = |bytes: &[u8]| hmac::Key::new(self.algorithms.0, bytes);
        let [client, server] = [b"Client Key", b"Server Key"].map(|name| hmac::sign(&key(&salted), name));
        let stored = digest::digest(self.algorithms.0.digest_algorithm(), client.as_ref());
        // "biws" is "n,," in Base64.
        let last = format!("c=biws,r={nonces}");
        let signed = format!("{first},{challenge},{last}");
        let signature = hmac::sign(&key(stored.as_ref()), signed.as_bytes());
        let proof: Vec<u8> = client.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        let answer = exchange(format!("{last},p={}", STANDARD.encode(proof)))?;
        let [verifier] = attributes(std::str::from_utf8(&answer)?, ["v="])?;
        let verified = hmac::verify(&key(server.as_ref()), signed.as_bytes(), &STANDARD.decode(verifier)?);
        require(verified.is_ok(), "a broker does not know the password")
    }
}

/// The values of the attributes that a message must begin with.
fn attributes<'m, const N: usize>(message: &'m str, names: [&str; N]) -> Result<[&'m str; N], Unserved> {
    let values = message.split(',').zip(names).filter_map(|(found, name)| found.strip_prefix(name));
    values.collect::<Vec<_>>().try_into().map_err(|_| "a broker's message of SCRAM is unexpected".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scram(user: &str) -> Scram {
        let mut config = ClientConfig::new();
        config
            .set(login::MECHANISM, "SCRAM-SHA-256")
            .set("sasl.username", user)
            .set("sasl.password", "pencil");
        let Ok(Sasl::Scram(scram)) = Sasl::of_password(&config) else { panic!("it is SCRAM") };
        scram
    }

    /// The values are those of RFC 7677, 3.
    #[test]
    fn scram_proves_the_password_and_demands_the_same_of_the_broker() {
        let answers = [
            "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096",
            "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
        ];
        let user = scram("user");
        let with = |right: &str, wrong: &str| {
            let mut sent = Vec::new();
            let result = user.log_in("rOprNGfwEbeRWgbNEkqO", &mut |message| {
                sent.push(message);
                Ok(answers[sent.len() - 1].replace(right, wrong).into())
            });
            (result.is_ok(), sent)
        };
        for (right, wrong, count) in [
            ("r=rO", "r=xO", 1),
            ("r=rO", "m=more,r=rO", 1),
            ("4096", "1", 1),
            ("4096", "1000001", 1),
            (",s=", ",,s=", 1),
            (answers[1], "", 2),
            ("v=6", "v=7", 2),
            ("v=", "e=", 2),
            ("s=W", "s=X", 2),
        ] {
            let (is_in, sent) = with(right, wrong);
            assert_eq!((is_in, sent.len()), (false, count), "{wrong}");
        }
        let (is_in, sent) = with("", "");
        assert!(is_in && sent[1].ends_with("$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="), "{sent:?}");
        assert_eq!(scram("a=b,c").user, "a=3Db=2Cc");
    }
}
