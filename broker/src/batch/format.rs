//! Kafka's batches as the engine sees them, which compacts topics without knowing what is in them.

use thalweg::BatchView;
use thalweg::internal::record::BatchKind;
use thalweg::internal::{OpaqueBatch, OpaqueRecord, OpaqueRecords, OpaqueTransaction};

use crate::batch::compact::{retain, visit};
use crate::batch::{BatchHeader, transaction_part};

/// What the engine's names of topics' partitions begin with: `topics/orders/0`.
pub(crate) const TOPICS_PREFIX: &str = "topics/";

/// Whether a stored batch is in Kafka's format. Any program can append to a stopped broker's partitions.
#[must_use]
pub fn is_kafka_batch(stored: &BatchView) -> bool {
    stored.header().kind == BatchKind::Opaque
        && BatchHeader::read(stored.body()).is_ok_and(|header| header.len == stored.body().len())
}

/// The format of what producers send; for [`thalweg::Config::opaque`].
#[derive(Clone, Copy, Debug)]
pub struct KafkaRecords;

impl OpaqueRecords for KafkaRecords {
    fn visit(&self, batch: &OpaqueBatch<'_>, each: &mut dyn FnMut(OpaqueRecord<'_>)) -> Result<(), String> {
        let shown = visit(batch.body, &mut |record| {
            each(OpaqueRecord {
                offset_delta: record.offset_delta.unsigned_abs(),
                timestamp_ms: record.timestamp_ms,
                key: record.key,
                tombstone: record.value.is_none(),
            });
        });
        shown.map_err(|error| error.to_string())
    }

    fn retain(&self, batch: &OpaqueBatch<'_>, keep: &dyn Fn(u32) -> bool) -> Result<Option<Vec<u8>>, String> {
        retain(batch.body, keep).map_err(|error| error.to_string())
    }

    fn transaction(&self, batch: &OpaqueBatch<'_>) -> Option<OpaqueTransaction> {
        transaction_part(batch.body)
    }

    /// The broker stamps markers and batches with `LogAppendTime`. It also dates records without a timestamp,
    /// but leaves their batch unchanged.
    fn is_stamped(&self, body: &[u8], max_timestamp_ms: i64) -> bool {
        BatchHeader::read(body).is_ok_and(|header| {
            header.is_control() || header.has_append_time() || header.max_timestamp_ms < max_timestamp_ms
        })
    }
}
