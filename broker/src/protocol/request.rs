//! From a frame to a request, or to the reason why not.

use bytes::{Buf, Bytes};
use kafka_protocol::messages::{ApiKey, RequestKind};
use kafka_protocol::protocol::StrBytes;

use super::apis::Api;
use super::bounds::{self, BodyError};
use super::unserved;

/// What every request begins with.
#[derive(Clone, Debug)]
pub struct Header {
    /// What is asked.
    pub api: &'static Api,
    /// In which version.
    pub version: i16,
    /// The client's number for it; the response carries it too.
    pub correlation_id: i32,
    /// What the client calls itself.
    pub client_id: Option<StrBytes>,
    /// Where the body begins in the frame.
    pub(super) body: usize,
}

/// A request as the handlers take it. Its texts and bytes are slices of the frame.
#[derive(Clone, Debug)]
pub struct Request {
    /// What is asked.
    pub key: ApiKey,
    /// In which version.
    pub version: i16,
    /// The client's number for it.
    pub correlation_id: i32,
    /// What the client calls itself.
    pub client_id: Option<StrBytes>,
    /// The question itself.
    pub body: RequestKind,
}

/// Why a frame is no request. Send [`Refused::answer`] and go on if there is one, else close the connection.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// A version that is not served.
    #[error("{api} version {version} is not supported: use a version from {min} to {max}")]
    Version {
        /// The API's name.
        api: &'static str,
        /// What the client sent.
        version: i16,
        /// The first served version.
        min: i16,
        /// The last served version.
        max: i16,
        /// A whole frame that says so in a way the client understands.
        answer: Option<Bytes>,
    },
    /// An API that is not advertised.
    #[error("API key {key} is unknown: is the peer a Kafka client?")]
    Unknown {
        /// Its number.
        key: i16,
    },
    /// More elements than one request may have.
    #[error("{api} version {version}: {source}")]
    TooLarge {
        /// The API's name.
        api: &'static str,
        /// What the client sent.
        version: i16,
        /// Where and how much.
        source: BodyError,
    },
    /// The header ends too early or makes no sense.
    #[error("malformed request header in a frame of {len} B: is the peer a Kafka client?")]
    Header {
        /// Bytes in the frame.
        len: usize,
    },
    /// A body that is not what its header says.
    #[error("{api} version {version}: {reason}")]
    Malformed {
        /// The API's name.
        api: &'static str,
        /// What the client sent.
        version: i16,
        /// What is wrong with it.
        reason: String,
    },
}

impl Refused {
    /// The frame to send, its length in front, if the connection can go on.
    #[must_use]
    pub fn answer(&self) -> Option<Bytes> {
        match self {
            Refused::Version { answer, .. } => answer.clone(),
            _ => None,
        }
    }

    fn body(api: &Api, version: i16, source: BodyError) -> Refused {
        let api = api.name;
        match source {
            BodyError::TooMany { .. } => Refused::TooLarge { api, version, source },
            _ => Refused::Malformed { api, version, reason: source.to_string() },
        }
    }
}

/// Reads the header of a frame, which begins behind its length.
///
/// Key, version and number stand in the first eight bytes in every version. They are judged before anything
/// else is read: what follows may have a layout that is not known yet.
///
/// # Errors
/// [`Refused`], with an answer or without.
pub fn read_header(frame: &Bytes) -> Result<Header, Refused> {
    let nonsense = || Refused::Header { len: frame.len() };
    let mut rest = frame.clone();
    if rest.len() < 8 {
        return Err(nonsense());
    }
    let (key, version, correlation_id) = (rest.get_i16(), rest.get_i16(), rest.get_i32());
    let api = Api::of(key).ok_or(Refused::Unknown { key })?;
    if !api.served.contains(&version) {
        let answer = unserved::answer(api, version, correlation_id, rest);
        let (min, max) = (*api.served.start(), *api.served.end());
        return Err(Refused::Version { api: api.name, version, min, max, answer });
    }
    let client_id = client_id(&mut rest).ok_or_else(nonsense)?;
    if api.is_flexible(version) {
        rest.advance(bounds::tagged_len(&rest).map_err(|_| nonsense())?);
    }
    Ok(Header { api, version, correlation_id, client_id, body: frame.len() - rest.len() })
}

/// The client's name: an `i16` length even where everything behind it is compact (KIP-511).
pub(super) fn client_id(rest: &mut Bytes) -> Option<Option<StrBytes>> {
    match rest.try_get_i16().ok()? {
        ..0 => Some(None),
        len => {
            let len = Some(usize::from(len.unsigned_abs())).filter(|len| *len <= rest.len())?;
            let id = rest.split_to(len);
            let lossy = |_| String::from_utf8_lossy(&id).into_owned().into();
            Some(Some(StrBytes::from_utf8(id.clone()).unwrap_or_else(lossy)))
        }
    }
}

/// Decodes a frame, which begins behind its length.
///
/// # Errors
/// [`Refused`], with an answer or without.
pub fn decode(frame: Bytes) -> Result<Request, Refused> {
    if let Some(decoded) = super::legacy::decode(&frame) {
        return decoded;
    }
    let Header { api, version, correlation_id, client_id, body } = read_header(&frame)?;
    let body = frame.slice(body..);
    let normalised =
        bounds::check(api, version, &body).map_err(|source| Refused::body(api, version, source))?;
    let mut rest = normalised.map_or(body, Bytes::from);
    let malformed = |reason| Refused::Malformed { api: api.name, version, reason };
    // Trailing bytes are ignored, as in Kafka: librdkafka sends some when it lists all topics.
    let body =
        RequestKind::decode(api.key, &mut rest, version).map_err(|error| malformed(format!("{error:#}")))?;
    Ok(Request { key: api.key, version, correlation_id, client_id, body })
}
