//! Batches here are made by other implementations of the format.

mod compacted;
mod records;
mod validate;

use bytes::{Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::records::{
    Compression as Codec, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};

use crate::batch::header::seal;
use crate::batch::{BatchError, BatchHeader, BatchLimits, Rejected, check_produced, stamp};

const NOW_MS: i64 = 1_700_000_000_000;

const LIMITS: BatchLimits =
    BatchLimits { batch_bytes_max: 1000, before_ms_max: i64::MAX, after_ms_max: 1000 };

/// A record with this value, the `delta`th of its batch.
pub(crate) fn record(delta: i32, key: Option<&str>, value: Option<&str>) -> Record {
    Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: 7,
        producer_epoch: 1,
        timestamp_type: TimestampType::Creation,
        offset: delta.into(),
        sequence: 40 + delta,
        timestamp: NOW_MS + i64::from(delta),
        key: key.map(|key| Bytes::copy_from_slice(key.as_bytes())),
        value: value.map(|value| Bytes::copy_from_slice(value.as_bytes())),
        headers: Default::default(),
    }
}

/// A batch of these records.
pub(crate) fn batch(records: &[Record]) -> Bytes {
    let mut bytes = BytesMut::new();
    let options = RecordEncodeOptions { version: 2, compression: Codec::None };
    RecordBatchEncoder::encode(&mut bytes, records, &options).unwrap();
    bytes.freeze()
}

fn three() -> Bytes {
    batch(&[record(0, None, Some("a")), record(1, Some("k"), Some("b")), record(2, Some("k"), None)])
}

/// The batch with `new` at `at`, and a checksum that is right again.
fn changed(at: usize, new: &[u8]) -> Bytes {
    let mut bytes = three().to_vec();
    bytes[at..at + new.len()].copy_from_slice(new);
    seal(&mut bytes);
    bytes.into()
}

#[track_caller]
fn refuses(bytes: &Bytes, code: ResponseError) -> Rejected {
    let rejected = check_produced(bytes, &LIMITS, NOW_MS).unwrap_err();
    assert_eq!(rejected.code(), code, "{rejected}");
    rejected
}

#[test]
fn a_header_is_read_as_it_was_written() {
    let bytes = three();
    let header = check_produced(&bytes, &LIMITS, NOW_MS).unwrap();
    assert_eq!(
        header,
        BatchHeader {
            base_offset: 0,
            len: bytes.len(),
            leader_epoch: -1,
            crc: header.crc,
            attributes: 0,
            last_offset_delta: 2,
            base_timestamp_ms: NOW_MS,
            max_timestamp_ms: NOW_MS + 2,
            producer_id: 7,
            producer_epoch: 1,
            base_sequence: 40,
            count: 3,
        }
    );
}

/// Pitfall: an invalid batch must be rejected when it is produced, not when it is consumed.
#[test]
fn one_whole_batch_of_the_format_is_taken() {
    let bytes = three();
    assert_eq!(refuses(&Bytes::new(), ResponseError::InvalidRecord), Rejected::Missing);
    refuses(&bytes.slice(..60), ResponseError::CorruptMessage);
    refuses(&bytes.slice(..bytes.len() - 1), ResponseError::CorruptMessage);
    refuses(&[&bytes[..], &bytes].concat().into(), ResponseError::InvalidRecord);
    refuses(&changed(8, &(-1i32).to_be_bytes()), ResponseError::CorruptMessage);
    let old = refuses(&changed(16, &[1]).slice(..34), ResponseError::InvalidRecord);
    assert_eq!(old, Rejected::Malformed(BatchError::Magic(1)));
}

#[test]
fn a_batch_may_be_as_large_as_the_topic_allows() {
    let bytes = three();
    let limit = |batch_bytes_max| BatchLimits { batch_bytes_max, ..LIMITS };
    let len = bytes.len() as u32;
    assert!(check_produced(&bytes, &limit(len), NOW_MS).is_ok());
    let rejected = check_produced(&bytes, &limit(len - 1), NOW_MS).unwrap_err();
    assert_eq!(rejected.code(), ResponseError::MessageTooLarge);
}

/// Pitfall: a batch's checksum is CRC-32C from the attributes to the end.
#[test]
fn every_byte_behind_the_checksum_is_covered_by_it() {
    for at in 17..three().len() {
        let mut bytes = three().to_vec();
        bytes[at] ^= 0x10;
        let rejected = refuses(&bytes.into(), ResponseError::CorruptMessage);
        assert!(
            matches!(rejected, Rejected::Malformed(BatchError::Checksum { .. })),
            "byte {at}: {rejected}"
        );
    }
}

#[test]
fn a_batch_means_what_a_producer_may_say() {
    refuses(&changed(21, &[0, 5]), ResponseError::UnsupportedCompressionType);
    refuses(&changed(21, &[0, 1 << 3]), ResponseError::InvalidTimestamp);
    refuses(&changed(21, &[0, 1 << 5]), ResponseError::InvalidRecord);
    refuses(&changed(23, &3i32.to_be_bytes()), ResponseError::InvalidRecord);
    refuses(&changed(57, &i32::MIN.to_be_bytes()), ResponseError::InvalidRecord);
    refuses(&changed(53, &(-1i32).to_be_bytes()), ResponseError::InvalidRecord);
    refuses(&changed(51, &(-1i16).to_be_bytes()), ResponseError::InvalidRecord);
}

#[test]
fn a_batch_has_room_for_the_records_it_states() {
    let mut crowded = changed(57, &1000i32.to_be_bytes()).to_vec();
    crowded[23..27].copy_from_slice(&999i32.to_be_bytes());
    seal(&mut crowded);
    let rejected = refuses(&crowded.into(), ResponseError::InvalidRecord);
    assert!(matches!(rejected, Rejected::Crowded { count: 1000, .. }), "{rejected}");
}

#[test]
fn records_of_the_future_are_refused_and_those_without_a_time_are_not() {
    assert!(check_produced(&changed(35, &(NOW_MS + 1000).to_be_bytes()), &LIMITS, NOW_MS).is_ok());
    refuses(&changed(35, &(NOW_MS + 1001).to_be_bytes()), ResponseError::InvalidTimestamp);
    let untimed = [(-1i64).to_be_bytes(), (-1i64).to_be_bytes()].concat();
    let limits = BatchLimits { before_ms_max: 1000, ..LIMITS };
    assert!(check_produced(&changed(27, &untimed), &limits, NOW_MS).is_ok());
    assert!(check_produced(&changed(27, &0i64.to_be_bytes()), &limits, NOW_MS).is_err());
}

#[test]
fn a_stamped_batch_has_the_time_of_its_append_and_a_right_checksum() {
    let stamped = stamp(three(), NOW_MS + 500);
    let header = BatchHeader::read(&stamped).unwrap();
    assert_eq!(header.crc, crc32c::crc32c(&stamped[21..]));
    assert!(header.has_append_time());
    assert_eq!((header.base_timestamp_ms, header.max_timestamp_ms), (NOW_MS, NOW_MS + 500));
    assert_eq!(stamped[61..], three()[61..]);
}
