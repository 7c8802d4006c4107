//! Batches with fewer records: what compaction by key makes of them.

use crate::batch::header::{HEADER_BYTES, seal, set_contents};
use crate::batch::records::{RecordRef, Records, RecordsError};

/// Shows every record of a stored batch, in offset order. One that ends a transaction has none to show.
///
/// # Errors
/// [`RecordsError`]; what was shown until then counts for nothing.
pub(crate) fn visit(batch: &[u8], each: &mut dyn FnMut(&RecordRef<'_>)) -> Result<(), RecordsError> {
    let records = Records::open(batch)?;
    if records.header().is_control() {
        return Ok(());
    }
    records.iter().try_for_each(|record| record.map(|record| each(&record)))
}

/// A stored batch with only those records whose offset delta `keep` wants; none if it wants none.
///
/// All keep their offsets and timestamps, and the batch its place: base offset, last offset delta, producer,
/// epoch and sequence are as before. Its largest timestamp is that of the records left, as in Kafka.
///
/// # Errors
/// [`RecordsError`].
pub(crate) fn retain(batch: &[u8], keep: &dyn Fn(u32) -> bool) -> Result<Option<Vec<u8>>, RecordsError> {
    let records = Records::open(batch)?;
    let mut kept = Vec::new();
    let mut count = 0;
    let mut max_timestamp_ms = i64::MIN;
    for record in records.iter() {
        let record = record?;
        if keep(record.offset_delta.unsigned_abs()) {
            kept.extend_from_slice(record.encoded);
            count += 1;
            max_timestamp_ms = max_timestamp_ms.max(record.timestamp_ms);
        }
    }
    if count == 0 {
        return Ok(None);
    }
    let (header, before) = batch.split_at(HEADER_BYTES);
    let codec = records.header().compression()?;
    let kept = codec.compress(kept, before).map_err(|source| RecordsError::Compress { codec, source })?;
    let mut smaller = [header, &kept].concat();
    set_contents(&mut smaller, count, max_timestamp_ms);
    seal(&mut smaller);
    Ok(Some(smaller))
}
