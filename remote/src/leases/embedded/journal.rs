//! Stores metadata changes as keyed records in one compacted partition. See `docs/internals/format.md`,
//! "Shared metadata".

use bytes::Bytes;
use thalweg::internal::LogExt;
use thalweg::{
    AppendError, Appended, ControlError, FetchError, Header, Log, Offset, Partition, PartitionConfig,
    ReadFrom, Record,
};

use super::table::Table;
use crate::leases::{Change, Entry, LeaseId, Listing, Revision};

/// Name of the engine's partition that holds it.
pub const PARTITION: &str = thalweg::internal::CURSORS_PARTITION;
/// The header that names the lease a key is bound to.
const LEASE_HEADER: &str = "lease";
/// The most attempts to read the table.
const LOADS_MAX: u32 = 5;

/// Why the engine's metadata could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The partition could not be made.
    #[error("cannot create the metadata partition {PARTITION}: {0}")]
    Create(#[from] ControlError),
    /// It could not be read.
    #[error("cannot read the metadata partition {PARTITION}: {0}")]
    Read(#[from] FetchError),
    /// A record that this version does not understand.
    #[error(
        "invalid record at offset {offset} of the metadata partition {PARTITION}: {reason}; was it written \
         by a newer version?"
    )]
    Malformed {
        /// Where it is.
        offset: Offset,
        /// What is wrong.
        reason: &'static str,
    },
    /// The engine was closed meanwhile, or the partition deleted.
    #[error("the metadata partition {PARTITION} was deleted")]
    Gone,
    /// There is no thread to be had.
    #[error("cannot start the metadata thread: {0}")]
    Thread(std::io::Error),
}

/// Reads all metadata in an engine's log, without creating any.
///
/// # Errors
/// [`OpenError`].
pub fn read(log: &Log) -> Result<Listing, OpenError> {
    let nothing = Listing { revision: Revision::default(), entries: Vec::new() };
    log.partition(PARTITION).map_or(Ok(nothing), |partition| Ok(load(&partition)?.list("")))
}

/// The partition, to be written by one thread.
pub(super) struct Journal {
    partition: Partition,
    /// Whether other processes write to it too.
    pub(super) is_shared: bool,
}

/// What other processes have written.
pub(super) enum News {
    Changes(Vec<Change>),
    /// Compaction may have dropped a deletion, so this replaces the table.
    Table(Table),
}

impl Journal {
    /// Opens the partition, making it if there is none, and reads all of it.
    pub(super) fn open(log: &Log) -> Result<(Journal, Table), OpenError> {
        // It must open and take writes without the store, which gets the cursors through its manifest.
        let config = PartitionConfig::default().with_compact(true).with_tiered(false);
        let partition = log.partition(PARTITION).or_else(|_| log.open_or_create(PARTITION, config))?;
        let table = load(&partition)?;
        Ok((Journal { partition, is_shared: log.is_shared() }, table))
    }

    /// Reads the changes after `revision`. It blocks.
    pub(super) fn read_after(&self, revision: Revision) -> Result<News, OpenError> {
        let mut changes = Vec::new();
        let describe = || self.partition.describe().wait().ok_or(OpenError::Gone);
        if self.partition.info().wait().map_err(|error| error.source)?.flushed == Offset(revision.0) {
            return Ok(News::Changes(changes));
        }
        for record in
            self.partition.read(ReadFrom::Offset(Offset(revision.0))).to_end().skip_trimmed().records()
        {
            let (offset, record) = record?;
            changes.push(change(offset, record)?);
        }
        let info = describe()?;
        let is_whole = info.tombstones_end.max(info.log_start) <= Offset(revision.0);
        Ok(if is_whole { News::Changes(changes) } else { News::Table(load(&self.partition)?) })
    }

    /// Appends changes, all of them or none. Their revisions say where they have to come.
    pub(super) async fn append(&self, changes: &[Change]) -> Result<Option<Appended>, AppendError> {
        let Some(first) = changes.first() else { return Ok(None) };
        let records: Vec<_> = changes.iter().map(record).collect();
        self.partition.prepare(records).at(offset(first.revision())).submit().await.map(Some)
    }
}

/// A revision is the offset behind the change: 0 is before the first.
fn offset(revision: Revision) -> Offset {
    Offset(revision.0 - 1)
}

/// Reads the table. It starts over if an erasure drops tombstones meanwhile.
fn load(partition: &Partition) -> Result<Table, OpenError> {
    for _ in 1..LOADS_MAX {
        match replay(partition) {
            Err(OpenError::Read(FetchError::MissedTombstones { .. })) => {}
            loaded => return loaded,
        }
    }
    replay(partition)
}

fn replay(partition: &Partition) -> Result<Table, OpenError> {
    let mut table = Table::default();
    let mut reader = partition.read(ReadFrom::Earliest).to_end();
    for batch in &mut reader {
        for record in batch?.records() {
            let unreadable =
                |_| OpenError::Malformed { offset: Offset(table.revision().0), reason: "it is cut off" };
            let record = record.map_err(unreadable)?;
            table.apply([change(record.offset, record.to_owned())?]);
        }
    }
    // What came last may have been compacted away.
    table.begin_at(Revision(reader.position().0));
    Ok(table)
}

fn record(change: &Change) -> Record {
    match change {
        Change::Deleted { key, .. } => Record::tombstone(key.clone()),
        Change::Put(entry) => {
            let lease = entry.lease.map(|lease| Header {
                name: Bytes::from_static(LEASE_HEADER.as_bytes()),
                value: Some(lease.0.to_string().into()),
            });
            Record {
                key: Some(entry.key.clone().into()),
                value: Some(entry.value.clone()),
                headers: Vec::from_iter(lease),
                ..Record::default()
            }
        }
    }
}

fn change(offset: Offset, record: Record) -> Result<Change, OpenError> {
    let malformed = |reason| OpenError::Malformed { offset, reason };
    let revision = Revision(offset.0 + 1);
    let key = record.key.and_then(|key| String::from_utf8(key.into()).ok());
    let key = key.ok_or_else(|| malformed("the key is not valid UTF-8"))?;
    let Some(value) = record.value else { return Ok(Change::Deleted { key, revision }) };
    let mut lease = None;
    for header in record.headers {
        let number = header.value.as_deref().and_then(|value| std::str::from_utf8(value).ok()?.parse().ok());
        match number {
            Some(number) if header.name == LEASE_HEADER => lease = Some(LeaseId(number)),
            _ => return Err(malformed("the record has an unknown header")),
        }
    }
    Ok(Change::Put(Entry { key, value, revision, lease }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_the_same_after_it_was_a_record() {
        let entry = |lease| Entry {
            key: "/a".to_owned(),
            value: Bytes::from_static(b"1"),
            revision: Revision(8),
            lease,
        };
        let gone = Change::Deleted { key: "/a".to_owned(), revision: Revision(8) };
        for want in [Change::Put(entry(None)), Change::Put(entry(Some(LeaseId(3)))), gone] {
            assert_eq!(change(offset(want.revision()), record(&want)).unwrap(), want);
        }
    }
}
