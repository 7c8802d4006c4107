//! Markers: the control batches that commit or abort a producer's transaction in a partition.

use bytes::{BufMut, Bytes};

use crate::batch::header::{BatchHeader, CONTROL, HEADER_BYTES, TRANSACTIONAL, seal, set_contents};
use crate::batch::records::Records;

/// A marker's only record up to its key: length, attributes, two deltas and the key's length, as varints.
const RECORD_START: [u8; 5] = [32, 0, 0, 0, 8];
/// The low byte of the type, which follows the version in the key. 0 aborts, and 1 commits.
const TYPE_AT: usize = HEADER_BYTES + RECORD_START.len() + 3;

/// The header of a batch of one offset, without its length and checksum.
fn header(attributes: i16, producer: (i64, i16), now_ms: i64) -> Vec<u8> {
    let mut batch = vec![0; 16]; // base offset, length, leader epoch
    batch.put_u8(2); // magic
    batch.put_u32(0); // checksum
    batch.put_i16(attributes);
    batch.put_i32(0); // last offset delta
    batch.put_i64(now_ms);
    batch.put_i64(now_ms);
    batch.put_i64(producer.0);
    batch.put_i16(producer.1);
    batch.put_i32(-1); // sequence
    batch.put_i32(0); // records
    batch
}

/// Moves a consumer past offsets at which it gets no records: the commit marker of a producer that does not
/// exist. An empty batch would not do. kafkajs advances only on records, and librdkafka doubles its fetch
/// size after each response without one, until it reports an error.
pub(crate) fn filler() -> Bytes {
    marker((-1, -1), true, 0, -1)
}

/// A marker in Kafka's format (KIP-98).
pub(crate) fn marker(producer: (i64, i16), is_commit: bool, coordinator_epoch: u32, now_ms: i64) -> Bytes {
    let mut batch = header(TRANSACTIONAL | CONTROL, producer, now_ms);
    batch.put_slice(&RECORD_START);
    batch.put_slice(&[0, 0, 0, is_commit.into()]);
    batch.put_slice(&[12, 0, 0]); // the value's length and version
    batch.put_u32(coordinator_epoch);
    batch.put_u8(0); // headers
    set_contents(&mut batch, 1, now_ms);
    seal(&mut batch);
    batch.into()
}

/// What a stored batch is in a transaction, if it is in one. Only [`marker`] makes control batches.
pub(crate) fn transaction_part(batch: &[u8]) -> Option<thalweg::internal::OpaqueTransaction> {
    let header = BatchHeader::read(batch).ok().filter(BatchHeader::is_transactional)?;
    let producer = header.producer_id;
    Some(match batch.get(TYPE_AT).filter(|_| header.is_control()) {
        None => thalweg::internal::OpaqueTransaction::Records { producer },
        Some(1) => thalweg::internal::OpaqueTransaction::Commit { producer },
        Some(_) => thalweg::internal::OpaqueTransaction::Abort { producer },
    })
}

/// Whether a batch from any broker is a marker that aborts a transaction.
#[must_use]
pub fn is_abort_marker(batch: &[u8]) -> bool {
    BatchHeader::read(batch).is_ok_and(|header| header.is_control())
        && Records::open(batch).is_ok_and(|records| {
            records.iter().flatten().any(|record| matches!(record.key, Some([_, _, 0, 0, ..])))
        })
}

#[cfg(test)]
mod tests {
    use kafka_protocol::records::RecordBatchDecoder;
    use thalweg::internal::OpaqueTransaction::{Abort, Commit};

    use super::*;

    #[test]
    fn another_decoder_reads_a_marker() {
        for (is_commit, part) in [(true, Commit { producer: 7 }), (false, Abort { producer: 7 })] {
            let mut bytes = marker((7, 3), is_commit, 9, 1000);
            assert_eq!(transaction_part(&bytes), Some(part));
            assert_eq!(is_abort_marker(&bytes), !is_commit);
            let [record] = &RecordBatchDecoder::decode(&mut bytes).unwrap().records[..] else { panic!() };
            assert!(record.control && record.transactional);
            assert_eq!((record.producer_id, record.producer_epoch, record.timestamp), (7, 3, 1000));
            assert_eq!(record.key.as_deref(), Some(&[0, 0, 0, is_commit.into()][..]));
            assert_eq!(record.value.as_deref(), Some(&[0, 0, 0, 0, 0, 9][..]));
        }
    }
}
