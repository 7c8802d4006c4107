//! SCRAM (RFC 5802, RFC 7677): the client's half of a login, and what a broker keeps instead of a password.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use subtle::ConstantTimeEq;
use uuid::Uuid;

use crate::security::{Hash, ITERATIONS_DEFAULT};

/// Fewest rounds that a broker may ask for: RFC 7677, section 4. Fewer would give the password away.
const ITERATIONS_MIN: u32 = 4096;
/// Most rounds that a broker may ask for: a second of work, not a day.
const ITERATIONS_MAX: u32 = 1 << 20;

/// Why a login ended from our side.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    /// A message without what must be in it.
    #[error("the server's SCRAM message {0:?} is malformed")]
    Malformed(String),
    /// A nonce that is not an answer to ours: somebody plays an old login again.
    #[error("the server's nonce does not begin with the client's nonce")]
    Nonce,
    /// Too few rounds to protect the password, or so many that they are an attack.
    #[error("the server requires {0} iterations; the accepted range is {ITERATIONS_MIN} to {ITERATIONS_MAX}")]
    Iterations(u32),
    /// It does not know the password.
    #[error("the server's signature is invalid")]
    Signature,
}

/// What a broker is given of a new password: enough to check a login, not to make one.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// For which mechanism.
    pub hash: Hash,
    /// Random bytes, so that equal passwords do not look equal.
    pub salt: Vec<u8>,
    /// Rounds of hashing.
    pub iterations: u32,
    /// The password after them.
    pub salted_password: Vec<u8>,
}

impl Credential {
    /// Salts and hashes a password. Like Kafka's clients this takes its bytes as they are, without SASLprep.
    #[must_use]
    pub fn new(hash: Hash, password: &str) -> Credential {
        // Each has 122 random bits from the host.
        let salt = [Uuid::new_v4().into_bytes(), Uuid::new_v4().into_bytes()].concat();
        let salted_password = hash.salted(password.as_bytes(), &salt, ITERATIONS_DEFAULT);
        Credential { hash, salt, iterations: ITERATIONS_DEFAULT, salted_password }
    }
}

/// A login that has begun.
pub(super) struct Begun {
    hash: Hash,
    nonce: String,
    first: String,
}

/// A login that the broker has to answer with its own proof.
pub(super) struct Proved {
    /// What to send.
    pub(super) message: String,
    signature: Vec<u8>,
}

impl Begun {
    /// Begins a login with a nonce that was never used.
    pub(super) fn new(hash: Hash, user: &str) -> Begun {
        Begun::with_nonce(hash, user, Uuid::new_v4().simple().to_string())
    }

    fn with_nonce(hash: Hash, user: &str, nonce: String) -> Begun {
        let user = user.replace('=', "=3D").replace(',', "=2C");
        Begun { hash, first: format!("n={user},r={nonce}"), nonce }
    }

    /// The first message: without channel binding, which Kafka has not.
    pub(super) fn message(&self) -> String {
        format!("n,,{}", self.first)
    }

    /// Answers the broker's challenge.
    pub(super) fn prove(self, password: &str, challenge: &str) -> Result<Proved, ScramError> {
        let malformed = || ScramError::Malformed(challenge.to_owned());
        let field = |name: &str| challenge.split(',').find_map(|part| part.strip_prefix(name));
        let nonce = field("r=").ok_or_else(malformed)?;
        let salt = field("s=").and_then(|salt| BASE64_STANDARD.decode(salt).ok()).ok_or_else(malformed)?;
        let iterations = field("i=").and_then(|text| text.parse().ok()).ok_or_else(malformed)?;
        if !nonce.starts_with(&self.nonce) || nonce.len() == self.nonce.len() {
            return Err(ScramError::Nonce);
        }
        if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations) {
            return Err(ScramError::Iterations(iterations));
        }
        let hash = self.hash;
        let salted = hash.salted(password.as_bytes(), &salt, iterations);
        let last = format!("c=biws,r={nonce}"); // biws is `n,,`
        let all = format!("{},{challenge},{last}", self.first);
        let client_key = hash.hmac(&salted, b"Client Key");
        let client_signature = hash.hmac(&hash.digest(&client_key), all.as_bytes());
        let proof: Vec<u8> = client_key.iter().zip(&client_signature).map(|(a, b)| a ^ b).collect();
        let signature = hash.hmac(&hash.hmac(&salted, b"Server Key"), all.as_bytes());
        Ok(Proved { message: format!("{last},p={}", BASE64_STANDARD.encode(proof)), signature })
    }
}

impl Proved {
    /// Checks that the broker knows the password too.
    pub(super) fn check(&self, answer: &str) -> Result<(), ScramError> {
        let malformed = || ScramError::Malformed(answer.to_owned());
        let signature = answer.split(',').next().and_then(|part| part.strip_prefix("v="));
        let signature = signature.and_then(|text| BASE64_STANDARD.decode(text).ok()).ok_or_else(malformed)?;
        if bool::from(signature.ct_eq(&self.signature)) { Ok(()) } else { Err(ScramError::Signature) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    const CHALLENGE: &str =
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";

    fn begun() -> Begun {
        Begun::with_nonce(Hash::Sha256, "user", NONCE.to_owned())
    }

    #[test]
    fn a_login_is_that_of_the_example_in_rfc_7677() {
        let begun = begun();
        assert_eq!(begun.message(), "n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let proved = begun.prove("pencil", CHALLENGE).unwrap();
        assert_eq!(
            proved.message,
            "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
             p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
        );
        assert_eq!(proved.check("v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="), Ok(()));
        assert_eq!(proved.check("v=AAAA"), Err(ScramError::Signature));
        assert_eq!(proved.check("e=other-error"), Err(ScramError::Malformed("e=other-error".into())));
    }

    #[test]
    fn a_broker_that_only_repeats_or_asks_for_too_little_or_much_is_left() {
        let prove = |challenge: &str| begun().prove("pencil", challenge).err();
        assert_eq!(prove(&CHALLENGE.replace("rOpr", "rOps")), Some(ScramError::Nonce));
        assert_eq!(prove(&format!("r={NONCE},s=W22Z,i=4096")), Some(ScramError::Nonce));
        assert_eq!(prove(&CHALLENGE.replace("4096", "4095")), Some(ScramError::Iterations(4095)));
        assert_eq!(
            prove(&CHALLENGE.replace("4096", "4000000000")),
            Some(ScramError::Iterations(4_000_000_000))
        );
        assert!(matches!(prove("r=x,i=4096"), Some(ScramError::Malformed(_))));
    }

    #[test]
    fn a_name_may_have_what_divides_a_message() {
        let begun = Begun::with_nonce(Hash::Sha512, "a=b,c", "x".into());
        assert_eq!(begun.message(), "n,,n=a=3Db=2Cc,r=x");
    }
}
