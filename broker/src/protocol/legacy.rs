//! Versions that the codec lacks. Such a request is rewritten to the nearest version before it is decoded.
//!
//! Kafka 4.0 dropped OffsetCommit 1 and DescribeConfigs 0, which older releases of Sarama send by default,
//! whatever is advertised, and CreateTopics 1, which Faust sends in the same way.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, CreateTopicsResponse, DescribeConfigsResponse};

use super::layout::Layout;
use super::request::{self, Refused, Request};
use super::response::EncodeError;

const OFFSET_COMMIT: i16 = ApiKey::OffsetCommit as i16;
const CREATE_TOPICS: i16 = ApiKey::CreateTopics as i16;
const DESCRIBE_CONFIGS: i16 = ApiKey::DescribeConfigs as i16;
/// Kafka's `ConfigSource.DEFAULT_CONFIG`.
const DEFAULT_CONFIG: i8 = 5;

/// Decodes a frame in one of these versions; `None` for any other frame.
pub(super) fn decode(frame: &Bytes) -> Option<Result<Request, Refused>> {
    let mut rest = &frame[..];
    let (key, version) = (rest.try_get_i16().ok()?, rest.try_get_i16().ok()?);
    match ((key, version), rewrite(frame)) {
        // The responses of versions 1 and 2 are the same.
        ((OFFSET_COMMIT, 1), Some(frame)) => Some(request::decode(frame)),
        ((OFFSET_COMMIT, 1), None) => {
            let reason = "the request is truncated".to_owned();
            Some(Err(Refused::Malformed { api: "OffsetCommit", version: 1, reason }))
        }
        (_, frame) => Some(request::decode(frame?).map(|request| Request { version, ..request })),
    }
}

/// A frame in one of these versions, in the nearest one that the codec has.
pub(super) fn rewrite(frame: &[u8]) -> Option<Bytes> {
    let mut rest = frame;
    match (rest.try_get_i16().ok()?, rest.try_get_i16().ok()?) {
        (OFFSET_COMMIT, 1) => offset_commit(rest),
        (DESCRIBE_CONFIGS, 0) => {
            let mut out = begin(DESCRIBE_CONFIGS, 1);
            out.put_slice(rest);
            out.put_u8(0); // include_synonyms
            Some(out.freeze())
        }
        (CREATE_TOPICS, 1) => {
            let mut out = begin(CREATE_TOPICS, 2);
            out.put_slice(rest);
            Some(out.freeze())
        }
        _ => None,
    }
}

fn begin(key: i16, version: i16) -> BytesMut {
    let mut out = BytesMut::new();
    out.put_i16(key);
    out.put_i16(version);
    out
}

/// OffsetCommit 1 as version 2. `rest` follows the key and the version. The client's commit time is dropped:
/// retention counts from arrival.
fn offset_commit(rest: &[u8]) -> Option<Bytes> {
    let mut copy = Copier { rest, out: begin(OFFSET_COMMIT, 2) };
    copy.bytes(4)?; // correlation id
    copy.string()?; // client id
    copy.string()?; // group id
    copy.bytes(4)?; // generation
    copy.string()?; // member id
    copy.out.put_i64(-1); // retention time: the broker's
    for _ in 0..copy.count()? {
        copy.string()?; // topic
        for _ in 0..copy.count()? {
            copy.bytes(4 + 8)?; // partition, offset
            copy.rest.try_get_i64().ok()?; // commit time
            copy.string()?; // metadata
        }
    }
    Some(copy.out.freeze())
}

/// Copies fields from one frame to another. Each method returns `None` if the frame ends too early.
struct Copier<'a> {
    rest: &'a [u8],
    out: BytesMut,
}

impl Copier<'_> {
    fn bytes(&mut self, len: usize) -> Option<()> {
        let (field, rest) = self.rest.split_at_checked(len)?;
        self.out.put_slice(field);
        self.rest = rest;
        Some(())
    }

    fn string(&mut self) -> Option<()> {
        let len = self.rest.try_get_i16().ok()?;
        self.out.put_i16(len);
        self.bytes(usize::try_from(len).unwrap_or(0))
    }

    fn count(&mut self) -> Option<i32> {
        let count = self.rest.try_get_i32().ok()?;
        self.out.put_i32(count);
        Some(count)
    }
}

/// A whole frame of DescribeConfigs 0, which has `is_default` in place of a setting's source and synonyms.
pub(super) fn encode_describe_configs(
    correlation_id: i32,
    response: &DescribeConfigsResponse,
) -> Result<Bytes, EncodeError> {
    let mut layout = Layout::new(ApiKey::DescribeConfigs, 0, correlation_id, 0);
    layout.out.put_i32(response.throttle_time_ms);
    layout.count(response.results.len());
    for result in &response.results {
        layout.out.put_i16(result.error_code);
        layout.text_or_null(result.error_message.as_deref())?;
        layout.out.put_i8(result.resource_type);
        layout.text(&result.resource_name)?;
        layout.count(result.configs.len());
        for config in &result.configs {
            layout.text(&config.name)?;
            layout.text_or_null(config.value.as_deref())?;
            let flags = [config.read_only, config.config_source == DEFAULT_CONFIG, config.is_sensitive];
            layout.out.put_slice(&flags.map(u8::from));
        }
    }
    Ok(layout.finish(0)?.freeze())
}

/// A whole frame of CreateTopics 1, which has no throttle time.
pub(super) fn encode_create_topics(
    correlation_id: i32,
    response: &CreateTopicsResponse,
) -> Result<Bytes, EncodeError> {
    let mut layout = Layout::new(ApiKey::CreateTopics, 1, correlation_id, 0);
    layout.count(response.topics.len());
    for topic in &response.topics {
        layout.text(&topic.name)?;
        layout.out.put_i16(topic.error_code);
        layout.text_or_null(topic.error_message.as_deref())?;
    }
    Ok(layout.finish(0)?.freeze())
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::RequestKind;
    use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
    use kafka_protocol::messages::describe_configs_response::{
        DescribeConfigsResourceResult, DescribeConfigsResult,
    };

    use super::*;
    use crate::protocol;

    /// Pitfall: older Sarama sends OffsetCommit 1 and DescribeConfigs 0, which Kafka 4 dropped.
    #[test]
    fn offset_commit_1_is_decoded_unless_it_is_truncated() {
        // Group `g`, generation 3, member `m`; topic `t`, partition 2, offset 9, a commit time, metadata `x`.
        let frame = b"\0\x08\0\x01\0\0\0\x07\xff\xff\0\x01g\0\0\0\x03\0\x01m\0\0\0\x01\0\x01t\0\0\0\x01\
            \0\0\0\x02\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x01\0\x01x";
        let request = protocol::decode(Bytes::from_static(frame)).unwrap();
        let RequestKind::OffsetCommit(commit) = request.body else { panic!("{:?}", request.body) };
        assert_eq!((request.correlation_id, commit.generation_id_or_member_epoch), (7, 3));
        assert_eq!((&**commit.group_id, &*commit.member_id, commit.retention_time_ms), ("g", "m", -1));
        let partition = &commit.topics[0].partitions[0];
        assert_eq!((partition.partition_index, partition.committed_offset), (2, 9));
        assert_eq!(partition.committed_metadata.as_deref(), Some("x"));
        for len in 0..frame.len() {
            assert!(protocol::decode(Bytes::from_static(&frame[..len])).is_err(), "{len} B");
        }
    }

    #[test]
    fn create_topics_1_is_answered_without_a_throttle_time() {
        // Topic `t` with 3 partitions and 1 replica, a timeout of 9 ms, and `validate_only`.
        let frame = b"\0\x13\0\x01\0\0\0\x07\xff\xff\0\0\0\x01\0\x01t\0\0\0\x03\0\x01\
            \0\0\0\0\0\0\0\0\0\0\0\x09\x01";
        let request = protocol::decode(Bytes::from_static(frame)).unwrap();
        let RequestKind::CreateTopics(create) = request.body else { panic!("{:?}", request.body) };
        assert!(create.validate_only && create.topics[0].num_partitions == 3);
        let result = CreatableTopicResult::default()
            .with_name(create.topics[0].name.clone())
            .with_error_code(36)
            .with_error_message(Some("x".into()));
        let response = CreateTopicsResponse::default().with_topics(vec![result]).into();
        let wanted = b"\0\0\0\x10\0\0\0\x07\0\0\0\x01\0\x01t\0\x24\0\x01x";
        assert_eq!(protocol::encode(7, request.key, request.version, &response).unwrap(), wanted[..]);
    }

    #[test]
    fn describe_configs_0_is_answered_in_its_own_layout() {
        // Topic `t`, all settings.
        let frame = b"\0\x20\0\0\0\0\0\x07\xff\xff\0\0\0\x01\x02\0\x01t\xff\xff\xff\xff";
        let request = protocol::decode(Bytes::from_static(frame)).unwrap();
        let RequestKind::DescribeConfigs(describe) = request.body else { panic!("{:?}", request.body) };
        assert_eq!((&*describe.resources[0].resource_name, request.version), ("t", 0));
        let config = |source| {
            let config = DescribeConfigsResourceResult::default().with_name("k".into());
            config.with_value(Some("v".into())).with_config_source(source)
        };
        let result = DescribeConfigsResult::default()
            .with_error_message(None)
            .with_resource_type(2)
            .with_resource_name("t".into())
            .with_configs(vec![config(1), config(5)]);
        let response = DescribeConfigsResponse::default().with_results(vec![result]).into();
        let wanted = b"\0\0\0\x2a\0\0\0\x07\0\0\0\0\0\0\0\x01\0\0\xff\xff\x02\0\x01t\0\0\0\x02\
            \0\x01k\0\x01v\0\0\0\0\x01k\0\x01v\0\x01\0";
        assert_eq!(protocol::encode(7, request.key, request.version, &response).unwrap(), wanted[..]);
    }
}
