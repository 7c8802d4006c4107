//! okaywal: a write-ahead log and nothing more. What it holds is dropped at each checkpoint.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use okaywal::{Configuration, Entry, EntryId, LogManager, LogVoid, SegmentReader, WriteAheadLog};

use super::{About, Peer, Result};

/// A file has this much room for the records that arrive while a checkpoint starts.
const SLACK_BYTES: u32 = 32 << 20;
/// Holds a large batch, which the default of 16 KiB splits into many system calls.
const BUFFER_BYTES: usize = 1 << 20;
/// Holds the default checkpoint of 768 KiB and the largest batch.
const KEEPING_FILE_BYTES: u32 = 2 << 20;
const ARCHIVE: &str = "okaywal-archive";

/// `commit()`: page cache, then `fdatasync` by one caller for all that wait, into zero-filled and
/// recycled files; a checkpoint hands a full file to the application, and then empties it.
pub(super) const ABOUT: About = About { name: "okaywal", package: Some("okaywal") };

pub(super) struct OkayWal(WriteAheadLog);

impl OkayWal {
    /// Discards its records whenever it holds `bytes`: it can't discard only the oldest.
    pub(super) fn retaining(dir: &Path, bytes: u64) -> Result<OkayWal> {
        let config = Configuration::default_for(dir.join("okaywal"))
            .preallocate_bytes(u32::try_from(bytes)? + SLACK_BYTES)
            .checkpoint_after_bytes(bytes)
            .buffer_bytes(BUFFER_BYTES);
        Ok(OkayWal(config.open(LogVoid)?))
    }

    /// Keeps its records in an [`Archive`]. The checkpoints have their default size: the copy of a large one
    /// would occupy the disk for long, and stall the commits.
    pub(super) fn keeping(dir: &Path) -> Result<OkayWal> {
        let config = Configuration::default_for(dir.join("okaywal-keeping"))
            .preallocate_bytes(KEEPING_FILE_BYTES)
            .buffer_bytes(BUFFER_BYTES);
        Ok(OkayWal(config.open(Archive(File::create_new(dir.join(ARCHIVE))?))?))
    }
}

/// The least that an application must do to keep its records: okaywal's checkpoint thread appends them to a
/// file, each after its length, and syncs that.
#[derive(Debug)]
struct Archive(File);

impl LogManager for Archive {
    fn recover(&mut self, _: &mut Entry<'_>) -> io::Result<()> {
        Err(io::Error::other("the benchmark's log must be new"))
    }

    fn checkpoint_to(
        &mut self,
        last: EntryId,
        entries: &mut SegmentReader,
        _: &WriteAheadLog,
    ) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(KEEPING_FILE_BYTES as usize);
        while let Some(mut entry) = entries.read_entry()? {
            for record in entry.read_all_chunks()?.unwrap_or_default() {
                bytes.extend_from_slice(&(record.len() as u32).to_le_bytes());
                bytes.extend_from_slice(&record);
            }
            // What follows in a recycled file is stale, and may look like an entry.
            if entry.id() == last {
                break;
            }
        }
        self.0.write_all(&bytes)?;
        self.0.sync_data()
    }
}

impl Peer for OkayWal {
    fn about(&self) -> About {
        ABOUT
    }

    fn append(&self, writer: usize, record: &[u8]) -> Result<()> {
        self.append_batch(writer, &[record])
    }

    fn append_batch(&self, _: usize, records: &[&[u8]]) -> Result<()> {
        let mut entry = self.0.begin_entry()?;
        for record in records {
            entry.write_chunk(record)?;
        }
        entry.commit()?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_archive_has_each_record_once_across_checkpoints() {
        let dir = tempfile::tempdir().unwrap();
        let (wal, mut expected) = (OkayWal::keeping(dir.path()).unwrap(), Vec::new());
        for nth in 0..50 {
            let record = vec![nth; 100_000];
            wal.append(0, &record).unwrap();
            expected.extend(100_000u32.to_le_bytes().into_iter().chain(record));
        }
        wal.0.checkpoint_active().unwrap();
        wal.0.shutdown().unwrap();
        assert!(std::fs::read(dir.path().join(ARCHIVE)).unwrap() == expected);
    }
}
