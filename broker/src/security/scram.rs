//! The messages of SCRAM (RFC 5802, section 7), read and written.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use subtle::ConstantTimeEq;

use super::users::Challenge;

/// The client's first message: `n,,n=user,r=nonce`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClientFirst<'a> {
    /// The GS2 header: the channel binding flag and the authorization id. The final message repeats it.
    pub(super) header: &'a str,
    /// The message without that header. The proof covers it.
    pub(super) bare: &'a str,
    pub(super) name: String,
    pub(super) nonce: &'a str,
}

/// The client's final message: `c=biws,r=nonce,p=proof`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClientFinal<'a> {
    /// The message without the proof. The proof covers it.
    pub(super) unproven: &'a str,
    pub(super) header: Vec<u8>,
    pub(super) nonce: &'a str,
    pub(super) proof: Vec<u8>,
}

impl<'a> ClientFirst<'a> {
    /// Reads the first message.
    ///
    /// # Errors
    /// What is wrong with it, in words for the client.
    pub(super) fn read(text: &'a str) -> Result<ClientFirst<'a>, &'static str> {
        const MALFORMED: &str = "the first SCRAM message is malformed";
        let mut parts = text.splitn(3, ',');
        let (binding, acts_as) = (parts.next().ok_or(MALFORMED)?, parts.next().ok_or(MALFORMED)?);
        let bare = parts.next().ok_or(MALFORMED)?;
        match binding {
            "n" | "y" => {}
            _ if binding.starts_with("p=") => return Err("channel binding is not supported"),
            _ => return Err(MALFORMED),
        }
        let mut fields = bare.split(',');
        let name = fields.next().and_then(|field| field.strip_prefix("n=")).ok_or(MALFORMED)?;
        let nonce = fields.next().and_then(|field| field.strip_prefix("r=")).ok_or(MALFORMED)?;
        if nonce.is_empty() || !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(MALFORMED);
        }
        // With this extension, the user name would be the id of a delegation token (KIP-48).
        if fields.any(|field| field == "tokenauth=true") {
            return Err("delegation tokens are not supported");
        }
        let name = unescape(name).ok_or(MALFORMED)?;
        let other = acts_as.strip_prefix("a=").map(unescape);
        if !acts_as.is_empty() && other != Some(Some(name.clone())) {
            return Err("the authorization id must be empty or equal to the user name");
        }
        Ok(ClientFirst { header: &text[..text.len() - bare.len()], bare, name, nonce })
    }
}

impl<'a> ClientFinal<'a> {
    /// Reads the last message.
    ///
    /// # Errors
    /// What is wrong with it, in words for the client.
    pub(super) fn read(text: &'a str) -> Result<ClientFinal<'a>, &'static str> {
        const MALFORMED: &str = "the final SCRAM message is malformed";
        let (unproven, proof) = text.rsplit_once(",p=").ok_or(MALFORMED)?;
        let mut fields = unproven.split(',');
        let header = fields.next().and_then(|field| field.strip_prefix("c=")).ok_or(MALFORMED)?;
        let nonce = fields.next().and_then(|field| field.strip_prefix("r=")).ok_or(MALFORMED)?;
        let decoded = |text| STANDARD.decode(text).map_err(|_| MALFORMED);
        Ok(ClientFinal { unproven, header: decoded(header)?, nonce, proof: decoded(proof)? })
    }
}

/// Decodes `=2C` to a comma and `=3D` to `=`. Any other `=` makes the name invalid.
pub(super) fn unescape(name: &str) -> Option<String> {
    let mut parts = name.split('=');
    let mut plain = parts.next()?.to_owned();
    for part in parts {
        let (letter, rest) = match part.split_at_checked(2)? {
            ("2C", rest) => (',', rest),
            ("3D", rest) => ('=', rest),
            _ => return None,
        };
        plain.push(letter);
        plain.push_str(rest);
    }
    (!plain.is_empty()).then_some(plain)
}

/// The server's first message.
pub(super) fn server_first(nonce: &str, challenge: &Challenge) -> String {
    let salt = STANDARD.encode(&challenge.credential.salt);
    format!("r={nonce},s={salt},i={}", challenge.credential.iterations)
}

/// The server's last message, if the proof is right for all that was `signed`: it proves to the client that
/// the server knows the credential too.
pub(super) fn server_final(challenge: &Challenge, signed: &[u8], proof: &[u8]) -> Option<String> {
    let Challenge { hash, credential, real } = challenge;
    let signature = hash.hmac(&credential.stored_key, signed);
    let client_key: Vec<u8> = signature.iter().zip(proof).map(|(a, b)| a ^ b).collect();
    let is_right = hash.digest(&client_key).ct_eq(&credential.stored_key) & proof.len().ct_eq(&hash.bytes());
    let verifier = STANDARD.encode(hash.hmac(&credential.server_key, signed));
    (bool::from(is_right) && *real).then(|| format!("v={verifier}"))
}
