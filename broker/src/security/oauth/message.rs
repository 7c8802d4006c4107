//! The messages of OAUTHBEARER (RFC 7628, section 3).

use crate::security::scram::unescape;

/// A token that lists many groups is much larger than the messages of other mechanisms.
const MESSAGE_BYTES_MAX: usize = 60 << 10;
/// Leaves room for the request's header. Below 64 KiB, a request takes no memory from other clients.
pub(crate) const FRAME_BYTES_MAX: u32 = 63 << 10;
/// The response to a rejected token. The client acknowledges it, and only then gets the error.
pub(crate) const ERROR_CHALLENGE: &[u8] = br#"{"status":"invalid_token"}"#;

/// The client's first message: `n,,^Aauth=Bearer TOKEN^Akey=value^A^A`.
pub(super) struct ClientFirst {
    pub(super) authorization_id: Option<String>,
    pub(super) token: String,
}

impl ClientFirst {
    /// Extensions (KIP-342) are not signed, so they are ignored.
    pub(super) fn parse(message: &[u8]) -> Result<ClientFirst, &'static str> {
        if message.len() > MESSAGE_BYTES_MAX {
            return Err("the OAUTHBEARER message is over the limit of 61440 bytes");
        }
        str::from_utf8(message).ok().and_then(fields).ok_or("the OAUTHBEARER message is malformed")
    }
}

fn fields(text: &str) -> Option<ClientFirst> {
    let (header, pairs) = text.strip_suffix("\x01\x01")?.split_once(",\x01")?;
    let authorization_id = match header.split_once(',')? {
        ("n" | "y", "") => None,
        ("n" | "y", id) => Some(unescape(id.strip_prefix("a=")?)?),
        _ => return None,
    };
    let mut auth = None;
    for pair in pairs.split_terminator('\x01') {
        let (key, value) = pair.split_once('=')?;
        if key == "auth" && auth.replace(value).is_some() {
            return None;
        }
    }
    let (scheme, token) = auth?.split_once(' ')?;
    let token = token.trim().to_owned();
    scheme.eq_ignore_ascii_case("bearer").then_some(ClientFirst { authorization_id, token })
}
