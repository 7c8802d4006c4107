//! The signing keys of a JSON Web Key Set (RFC 7517).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header};
use serde_json::Value;

/// 2048 bits, which RFC 7518 requires, to 8192.
const MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;
/// Enough to restore a key. A local file may also have its private part, which must not be copied.
const PUBLIC_FIELDS: [&str; 8] = ["alg", "crv", "e", "kid", "kty", "n", "x", "y"];

/// A public key that verifies signatures.
#[derive(Clone)]
pub(super) struct Key {
    pub(super) id: Option<String>,
    pub(super) public: DecodingKey,
    algorithms: Vec<Algorithm>,
    /// The [`PUBLIC_FIELDS`] that it was parsed from.
    pub(super) jwk: Value,
}

impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.jwk == other.jwk
    }
}

pub(super) fn parse(document: &[u8]) -> Result<Vec<Key>, String> {
    let document = document.strip_prefix("\u{feff}".as_bytes()).unwrap_or(document);
    keys_of(&serde_json::from_slice(document).map_err(|error| format!("the document is not JSON: {error}"))?)
}

/// Skips the keys that cannot verify a token: issuers also publish encryption keys and newer key types.
pub(super) fn keys_of(set: &Value) -> Result<Vec<Key>, String> {
    match (set["keys"].as_array(), set["jwks_uri"].is_string()) {
        (Some(keys), _) => Ok(keys.iter().filter_map(Key::parse).collect()),
        (None, true) => Err("this is the issuer's discovery document: use its `jwks_uri`".to_owned()),
        (None, false) => Err("the document is not a JWKS: it has no array `keys`".to_owned()),
    }
}

impl Key {
    fn parse(jwk: &Value) -> Option<Key> {
        let text = |name: &str| jwk[name].as_str();
        let bytes = |name: &str| URL_SAFE_NO_PAD.decode(text(name)?.trim_end_matches('=')).ok();
        let sized = |name: &str, len: usize| bytes(name).filter(|it| it.len() == len);
        let point =
            |len| Some(DecodingKey::from_ec_der(&[vec![4], sized("x", len)?, sized("y", len)?].concat()));
        let verifies = jwk["key_ops"].as_array().is_none_or(|all| all.iter().any(|it| it == "verify"));
        if !verifies || text("use").is_some_and(|it| it != "sig") {
            return None;
        }
        let (public, mut algorithms) = match (text("kty")?, text("crv")) {
            ("RSA", _) => (rsa(&bytes("n")?, &bytes("e")?)?, AlgorithmFamily::Rsa.algorithms().to_vec()),
            ("EC", Some("P-256")) => (point(32)?, vec![Algorithm::ES256]),
            ("EC", Some("P-384")) => (point(48)?, vec![Algorithm::ES384]),
            ("OKP", Some("Ed25519")) => (DecodingKey::from_ed_der(&sized("x", 32)?), vec![Algorithm::EdDSA]),
            _ => return None,
        };
        if let Some(name) = text("alg") {
            algorithms = vec![name.parse::<Algorithm>().ok().filter(|it| algorithms.contains(it))?];
        }
        let jwk = PUBLIC_FIELDS.into_iter().filter_map(|name| Some((name, text(name)?))).collect();
        Some(Key { id: text("kid").map(str::to_owned), public, algorithms, jwk })
    }

    /// Whether this key may have signed a token with that header.
    pub(super) fn fits(&self, header: &Header) -> bool {
        self.algorithms.contains(&header.alg)
            && (self.id == header.kid || self.id.is_none() || header.kid.is_none())
    }
}

fn rsa(modulus: &[u8], exponent: &[u8]) -> Option<DecodingKey> {
    // Issuers written in Java may leave a sign byte in front.
    let modulus = &modulus[modulus.iter().position(|byte| *byte != 0)?..];
    (MODULUS_BYTES.contains(&modulus.len()) && (1..=8).contains(&exponent.len()))
        .then(|| DecodingKey::from_rsa_raw_components(modulus, exponent))
}
