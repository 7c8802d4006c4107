//! A stored credential, which verifies a password without revealing it.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use subtle::ConstantTimeEq;

use super::hash::Hash;

/// Iterations for a password that the broker salts itself. Kafka's tools use the same number, which is the
/// minimum of RFC 7677. More would slow every login, and would tell this user from a decoy.
pub(crate) const ITERATIONS_DEFAULT: u32 = 4096;
/// Fewest iterations of a credential that a client may store (RFC 7677).
pub(crate) const ITERATIONS_MIN: u32 = 4096;
/// The maximum iterations, as in Kafka. With SASL/PLAIN, any client can make the broker compute them.
pub(crate) const ITERATIONS_MAX: u32 = 16_384;
/// Longest salt, bytes. Kafka's tools make 26, librdkafka 64.
pub(crate) const SALT_BYTES_MAX: usize = 256;

/// What SCRAM stores of a password (RFC 5802, section 3). It is not enough to log in, but it allows
/// guessing passwords offline.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Credential {
    /// Makes equal passwords look different.
    #[serde(with = "text")]
    pub salt: Vec<u8>,
    /// How often the password was hashed.
    pub iterations: u32,
    #[serde(with = "text")]
    pub(super) stored_key: Vec<u8>,
    #[serde(with = "text")]
    pub(super) server_key: Vec<u8>,
}

/// Bytes as base64.
mod text {
    use super::{Deserialize, Deserializer, Engine, STANDARD, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD.decode(text).map_err(serde::de::Error::custom)
    }
}

impl Credential {
    /// From a salted password, as clients send it (KIP-554).
    #[must_use]
    pub(crate) fn of_salted(hash: Hash, salted: &[u8], salt: Vec<u8>, iterations: u32) -> Credential {
        let stored_key = hash.digest(&hash.hmac(salted, b"Client Key"));
        Credential { salt, iterations, stored_key, server_key: hash.hmac(salted, b"Server Key") }
    }

    /// From a password. It is slow on purpose.
    #[must_use]
    pub(crate) fn of_password(hash: Hash, password: &[u8], salt: Vec<u8>, iterations: u32) -> Credential {
        let salted = hash.salted(password, &salt, iterations);
        Credential::of_salted(hash, &salted, salt, iterations)
    }

    /// Verifies a password. It takes as long for a wrong one.
    #[must_use]
    pub(crate) fn is_of(&self, hash: Hash, password: &[u8]) -> bool {
        let salted = hash.salted(password, &self.salt, self.iterations);
        hash.digest(&hash.hmac(&salted, b"Client Key")).ct_eq(&self.stored_key).into()
    }
}

impl fmt::Debug for Credential {
    /// Without its keys: logs are read by more people than the data directory.
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.debug_struct("Credential").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}
