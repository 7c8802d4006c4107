//! The batches of the benchmarks, and the frames of their minimal consumer and server.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse, RequestHeader, ResponseHeader, TopicName};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use kafka_protocol::records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType};
use thalweg_broker::topics::now_ms;

use crate::Result;
use crate::load::RECORD_BYTES;

/// A version that current clients and recent brokers support.
const FETCH_VERSION: i16 = 12;
/// Longest wait of a fetch for something new, ms: the default of most clients.
const FETCH_WAIT_MS: i32 = 500;

/// A record batch as a producer without idempotence makes it.
pub(super) fn batch(records: u32) -> Result<Bytes> {
    batch_of(vec![Bytes::from(vec![b'x'; RECORD_BYTES]); records as usize])
}

/// An uncompressed record batch with these values and the present time, without idempotence.
///
/// # Errors
/// If it is too large for Kafka's format.
pub fn batch_of(values: Vec<Bytes>) -> Result<Bytes> {
    encode(values, None)
}

/// The first batch of a transaction, from the producer with this id and epoch.
pub(super) fn transactional_batch(records: u32, producer: (i64, i16)) -> Result<Bytes> {
    encode(vec![Bytes::from(vec![b'x'; RECORD_BYTES]); records as usize], Some(producer))
}

fn encode(values: Vec<Bytes>, producer: Option<(i64, i16)>) -> Result<Bytes> {
    let (timestamp, (producer_id, producer_epoch)) = (now_ms(), producer.unwrap_or((-1, -1)));
    let record = |(offset, value): (u32, Bytes)| Record {
        transactional: producer.is_some(),
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id,
        producer_epoch,
        timestamp_type: TimestampType::Creation,
        offset: i64::from(offset),
        // Without a producer id, the first is -1.
        sequence: offset as i32 - i32::from(producer.is_none()),
        timestamp,
        key: None,
        value: Some(value),
        headers: Default::default(),
    };
    let records: Vec<Record> = (0..).zip(values).map(record).collect();
    let mut bytes = BytesMut::new();
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    RecordBatchEncoder::encode(&mut bytes, &records, &options)?;
    Ok(bytes.freeze())
}

/// A fetch request for partition 0 from `offset`, with no minimum size.
pub(super) fn fetch(topic: &str, offset: i64) -> Result<Bytes> {
    let partition = FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(name(topic)).with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_max_wait_ms(FETCH_WAIT_MS)
        .with_min_bytes(1)
        .with_max_bytes(50 << 20)
        .with_topics(vec![topic]);
    frame(&request, FETCH_VERSION, 0)
}

pub(super) fn name(topic: &str) -> TopicName {
    TopicName(StrBytes::from_string(topic.to_owned()))
}

pub(super) fn frame<R: Request>(request: &R, version: i16, number: i32) -> Result<Bytes> {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(number)
        .with_client_id(Some(StrBytes::from_static_str("thalweg-bench")));
    let mut frame = BytesMut::new();
    frame.put_i32(0);
    header.encode(&mut frame, R::header_version(version))?;
    request.encode(&mut frame, version)?;
    finish(frame)
}

/// Writes a frame's length into its first four bytes.
fn finish(mut frame: BytesMut) -> Result<Bytes> {
    let len = i32::try_from(frame.len() - 4)?;
    frame[..4].copy_from_slice(&len.to_be_bytes());
    Ok(frame.freeze())
}

/// Takes a whole answer from the front of `read`, if there is one.
pub(super) fn take(read: &mut BytesMut) -> Option<Bytes> {
    let len = u32::from_be_bytes(*read.first_chunk()?) as usize;
    (read.len() >= 4 + len).then(|| read.split_to(4 + len).freeze().slice(4..))
}

pub(super) fn decode<R: Request>(mut answer: Bytes, version: i16, number: i32) -> Result<R::Response> {
    let header =
        ResponseHeader::decode(&mut answer, <R::Response as HeaderVersion>::header_version(version))?;
    if header.correlation_id != number {
        return Err(
            format!("expected the response to request {number}, got {}", header.correlation_id).into()
        );
    }
    Ok(R::Response::decode(&mut answer, version)?)
}

/// A whole response to a request of this version, with the correlation id 0.
pub(super) fn response<R: Request>(response: &R::Response, version: i16) -> Result<Bytes> {
    let mut frame = BytesMut::new();
    frame.put_i32(0);
    ResponseHeader::default().encode(&mut frame, <R::Response as HeaderVersion>::header_version(version))?;
    response.encode(&mut frame, version)?;
    finish(frame)
}

/// The record batches of a fetch response, concatenated.
pub(super) fn fetched(answer: Bytes) -> Result<Bytes> {
    let answer: FetchResponse = decode::<FetchRequest>(answer, FETCH_VERSION, 0)?;
    let part = answer.responses.into_iter().flat_map(|topic| topic.partitions).next();
    match part {
        Some(part) if part.error_code == 0 => Ok(part.records.unwrap_or_default()),
        Some(part) => Err(format!("fetch failed with error code {}", part.error_code).into()),
        None => Err(format!("fetch failed with error code {}", answer.error_code).into()),
    }
}

#[cfg(test)]
mod tests {
    use thalweg_broker::batch::{BatchLimits, check_produced};

    use super::*;

    #[test]
    fn a_broker_takes_what_the_clients_send() {
        let batch = batch(100).unwrap();
        let limits = BatchLimits { batch_bytes_max: 1 << 20, before_ms_max: 1000, after_ms_max: 1000 };
        let header = check_produced(&batch, &limits, now_ms()).unwrap();
        assert_eq!((header.count, header.is_idempotent()), (100, false));
    }
}
