//! Erases removed records now.

use std::mem::MaybeUninit;

use thalweg::detail::{EraseOptions, Remains};

use crate::log::ThalwegLog;
use crate::operations;
use crate::pointers::required;
use crate::status::{Failure, Status, guard};

/// Compacts first, regardless of `compact_lag_ms`, and drops tombstones regardless of their age.
pub const THALWEG_ERASE_COMPACT: u32 = 1;
/// Leaves tombstones for their `tombstone_age_ms`, so that slow readers see them.
pub const THALWEG_ERASE_KEEP_TOMBSTONES: u32 = 2;

/// Backups and exports may keep copies. It is always set.
pub const THALWEG_REMAINS_BACKUPS: u32 = 1;
/// Readers' memory and position files. It is always set.
pub const THALWEG_REMAINS_READERS: u32 = 2;
/// Blocks that the file system has freed. It is always set.
pub const THALWEG_REMAINS_FREED_BLOCKS: u32 = 4;
/// Files in a shard's quarantine, such as those that a repair has set aside.
pub const THALWEG_REMAINS_QUARANTINE: u32 = 8;
/// Corrupt segments or objects.
pub const THALWEG_REMAINS_CORRUPT: u32 = 16;
/// Opaque batches that are partly trimmed.
pub const THALWEG_REMAINS_OPAQUE_BATCHES: u32 = 32;
/// Overwritten values and tombstones that are not compacted yet.
pub const THALWEG_REMAINS_UNCOMPACTED: u32 = 64;
/// Versioned or held objects in the store.
pub const THALWEG_REMAINS_STORE_VERSIONS: u32 = 128;
/// The other copies of the log's replicas.
pub const THALWEG_REMAINS_REPLICAS: u32 = 256;

fn flag_of(kind: Remains) -> u32 {
    match kind {
        Remains::Backups => THALWEG_REMAINS_BACKUPS,
        Remains::Readers => THALWEG_REMAINS_READERS,
        Remains::FreedBlocks => THALWEG_REMAINS_FREED_BLOCKS,
        Remains::Quarantine => THALWEG_REMAINS_QUARANTINE,
        Remains::Corrupt => THALWEG_REMAINS_CORRUPT,
        Remains::OpaqueBatches => THALWEG_REMAINS_OPAQUE_BATCHES,
        Remains::StoreVersions => THALWEG_REMAINS_STORE_VERSIONS,
        Remains::Replicas => THALWEG_REMAINS_REPLICAS,
        _ => THALWEG_REMAINS_UNCOMPACTED,
    }
}

/// Waits until all records that were trimmed, deleted, expired or compacted away have left the log's files,
/// its shared tail and its store. `flags` is 0, or some `THALWEG_ERASE_` flags. `remains` may be null, or
/// gets the `THALWEG_REMAINS_` flags of the kinds of copy that may remain.
///
/// It returns `THALWEG_STATUS_FULL` on a full disk, and `THALWEG_STATUS_UNAVAILABLE` if the store fails. No
/// live record is lost then, and the call can be repeated.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_erase(
    log: Option<&ThalwegLog>,
    flags: u32,
    remains: Option<&mut MaybeUninit<u32>>,
) -> Status {
    guard(|| {
        if flags & !(THALWEG_ERASE_COMPACT | THALWEG_ERASE_KEEP_TOMBSTONES) != 0 {
            return Err(Failure::new(Status::Invalid, format!("unknown flags: {flags:#x}")));
        }
        let compact = flags & THALWEG_ERASE_COMPACT != 0;
        let options = EraseOptions { compact, keep_tombstones: flags & THALWEG_ERASE_KEEP_TOMBSTONES != 0 };
        let erased = operations::erase(required(log, "log")?.0.handle.writer()?, options)?;
        if let Some(remains) = remains {
            remains.write(erased.remains.into_iter().fold(0, |all, kind| all | flag_of(kind)));
        }
        Ok(Status::Ok)
    })
}
