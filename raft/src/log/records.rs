//! The bytes of entries and of state records. `docs/internals/format.md` describes them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thalweg::{BatchView, PartitionId, Record};

use crate::encoding::{decode, encode};
use crate::{Applied, Entry, EntryType, Error, Result};

/// The most bytes that an entry or a state record takes in a write, besides its own.
pub(super) const FRAMING_BYTES: u64 = 192;

/// What a state record says about a group. The last record of each kind counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Kind {
    HardState,
    Terms,
    Metadata,
    Snapshot,
    Identity,
}

/// A group is named by its partition, whose id is never reused, so removing it needs no tombstone.
pub(super) type Key = (PartitionId, Kind);

/// Where a snapshot's chunks are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pointer {
    pub applied: Applied,
    pub slot: u64,
    pub start: u64,
    pub end: u64,
    pub bytes: u64,
    pub crc: u32,
}

pub(super) fn state_record(key: Key, value: Bytes) -> Record {
    Record::new(value).with_key(encode(&key))
}

/// The data is the record's value, so that the store passes it to the engine without a copy.
pub(super) fn entry_record(entry: &Entry) -> Record {
    Record::new(entry.data.clone()).with_key(encode(&(entry.term, entry.entry_type, &entry.context)))
}

/// The offset, key and value of each record of a batch.
pub(super) fn fields(batch: &BatchView) -> impl Iterator<Item = Result<(u64, &[u8], &[u8])>> {
    batch.records().map(|record| {
        let corrupt = |reason: &dyn std::fmt::Display| {
            let (partition, offset) = (batch.header().partition, batch.base_offset());
            Error::CorruptRecord(format!("partition {partition}, offset {offset}: {reason}"))
        };
        let record = record.map_err(|error| corrupt(&error))?;
        let value = record.value().ok_or_else(|| corrupt(&"the record has no value"))?;
        Ok((record.offset.0, record.key().unwrap_or_default(), value))
    })
}

/// Copies the data, so that the entry does not keep the engine's cache from being reused.
pub(super) fn read_entry(index: u64, key: &[u8], value: &[u8]) -> Result<Entry> {
    let (term, entry_type, context): (u64, EntryType, Bytes) = decode("an entry's header", key)?;
    Ok(Entry { term, index, entry_type, data: Bytes::copy_from_slice(value), context })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HardState;
    use crate::log::terms::{EntryId, Terms};

    /// These bytes are stored: they never change.
    #[test]
    fn records_have_the_documented_bytes() {
        let entry =
            Entry { context: "id".into(), ..Entry::new(300, 9, "data").with_type(EntryType::ConfChangeV2) };
        let record = entry_record(&entry);
        assert_eq!(record.key.as_deref(), Some(&b"\xac\x02\x02\x02id"[..]));
        assert_eq!(read_entry(9, &record.key.unwrap(), &record.value.unwrap()).unwrap(), entry);
        let kinds = [Kind::HardState, Kind::Terms, Kind::Metadata, Kind::Snapshot, Kind::Identity];
        assert_eq!(
            kinds.map(|kind| encode(&(PartitionId(5), kind))),
            [[5, 0], [5, 1], [5, 2], [5, 3], [5, 4]].map(Vec::from)
        );
        assert_eq!(encode(&HardState::new(1, 2, 3)), [1, 2, 3][..]);
        let mut terms = Terms::default();
        terms.push(EntryId { index: 4, term: 2 });
        terms.compact(EntryId { index: 6, term: 2 });
        assert_eq!(encode(&terms), [1, 6, 2, 1, 4, 2][..]);
        let pointer =
            Pointer { applied: Applied::new(2, 6, "m"), slot: 1, start: 3, end: 4, bytes: 7, crc: 8 };
        assert_eq!(encode(&pointer), [6, 2, 1, b'm', 1, 3, 4, 7, 8][..]);
    }
}
