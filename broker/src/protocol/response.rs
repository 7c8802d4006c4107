//! From a response to a frame.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, ResponseKind};

/// A response that the asked version has no words for: a mistake of whoever made it.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    /// The codec refuses it.
    #[error("{key:?} version {version}: {reason}")]
    Layout {
        /// What was asked.
        key: ApiKey,
        /// In which version.
        version: i16,
        /// What does not fit.
        reason: String,
    },
    /// Longer than a frame can be.
    #[error("{key:?} version {version}: the response of {len} B does not fit in a frame")]
    TooLong {
        /// What was asked.
        key: ApiKey,
        /// In which version.
        version: i16,
        /// Bytes it takes.
        len: usize,
    },
}

/// Room for a usual response: most have a few topics.
const USUAL_BYTES: usize = 256;

/// Encodes a response as a whole frame, its length in front.
///
/// # Errors
/// [`EncodeError`] if the version lacks a field that is set.
pub fn encode(
    correlation_id: i32,
    key: ApiKey,
    version: i16,
    response: &ResponseKind,
) -> Result<Bytes, EncodeError> {
    if let (ResponseKind::DescribeConfigs(response), 0) = (response, version) {
        return super::legacy::encode_describe_configs(correlation_id, response);
    }
    if let (ResponseKind::CreateTopics(response), 1) = (response, version) {
        return super::legacy::encode_create_topics(correlation_id, response);
    }
    let mut out = BytesMut::with_capacity(USUAL_BYTES);
    out.put_i32(0);
    put_header(&mut out, correlation_id, key, version);
    let layout = |reason| EncodeError::Layout { key, version, reason };
    response.encode(&mut out, version).map_err(|error| layout(format!("{error:#}")))?;
    put_length(&mut out, 0, key, version)?;
    Ok(out.freeze())
}

/// Writes the frame's length into its first four bytes: `more` bytes of it are not in `out`.
pub(super) fn put_length(
    out: &mut BytesMut,
    more: usize,
    key: ApiKey,
    version: i16,
) -> Result<(), EncodeError> {
    let len = out.len() - 4 + more;
    let prefix = i32::try_from(len).map_err(|_| EncodeError::TooLong { key, version, len })?;
    out[..4].copy_from_slice(&prefix.to_be_bytes());
    Ok(())
}

/// The client's number for the request and, in flexible versions, no tagged fields. ApiVersions has the plain
/// header in every version: its client does not know yet what the broker speaks (KIP-511).
pub(super) fn put_header(out: &mut BytesMut, correlation_id: i32, key: ApiKey, version: i16) {
    out.put_i32(correlation_id);
    if key.response_header_version(version) >= 1 {
        out.put_u8(0);
    }
}
