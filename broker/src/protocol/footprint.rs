//! Estimates the memory that handling a request takes, before the request is decoded.

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;

use super::{bounds, legacy, read_header};

/// What a partition takes in a fetch that waits for records, or in a fetch session.
pub(crate) const FETCH_PARTITION_BYTES: usize = 1536;
/// A batch's state until it is committed.
const PRODUCE_PARTITION_BYTES: usize = 1024;
/// A response that lists all settings of a topic.
const SETTINGS_BYTES: usize = 6 << 10;
/// Any other struct: decoded, in the handler, and in the response.
const STRUCT_BYTES: usize = 512;
/// A name or a partition's number, which has a struct in the response.
const PLAIN_BYTES: usize = 192;

/// The memory beside the frame itself. It is 0 for a frame that will not be decoded.
pub(crate) fn working_bytes(frame: &Bytes) -> usize {
    let frame = legacy::rewrite(frame).unwrap_or_else(|| frame.clone());
    let Ok(header) = read_header(&frame) else { return 0 };
    let (outer, inner) = match header.api.key {
        ApiKey::Fetch => (STRUCT_BYTES, FETCH_PARTITION_BYTES),
        ApiKey::Produce => (PLAIN_BYTES, PRODUCE_PARTITION_BYTES),
        ApiKey::DescribeConfigs | ApiKey::CreateTopics => (SETTINGS_BYTES, STRUCT_BYTES),
        _ => (STRUCT_BYTES, STRUCT_BYTES),
    };
    let counts = bounds::count(header.api, header.version, &frame[header.body..]);
    counts.outer * outer + counts.inner * inner + counts.plain * PLAIN_BYTES
}
