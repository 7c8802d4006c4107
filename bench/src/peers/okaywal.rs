//! okaywal: a write-ahead log and nothing more. What it holds is dropped at each checkpoint.

use std::path::Path;

use okaywal::{Configuration, LogVoid, WriteAheadLog};

use super::{About, Peer, Result};

/// A file has this much room for the records that arrive while a checkpoint starts.
const SLACK_BYTES: u32 = 32 << 20;
/// Holds a large batch, which the default of 16 KiB splits into many system calls.
const BUFFER_BYTES: usize = 1 << 20;

/// `commit()`: page cache, then `fdatasync` by one caller for all that wait, into zero-filled and
/// recycled files; it keeps nothing: a full file is emptied, where the others keep all records.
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
