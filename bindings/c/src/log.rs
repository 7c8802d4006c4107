//! Opening and closing logs and partitions.

use std::ffi::{c_char, c_int};
use std::mem::MaybeUninit;
use std::time::Duration;

use thalweg::internal::block_on;

use crate::handles::{OpenLog, PartitionHandle};
use crate::pointers::{self, create, free, required};
use crate::status::{Status, guard};

/// An open data directory. Threads may share it.
pub struct ThalwegLog(pub(crate) OpenLog);

/// A partition. Threads may share it. After its log is closed, calls on it fail.
pub struct ThalwegPartition(pub(crate) PartitionHandle);

/// Opens a data directory, and creates it if necessary. `flags` is 0, or some of the flags above.
///
/// # Safety
/// `directory` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_open(
    directory: *const c_char,
    flags: u32,
    log: Option<&mut MaybeUninit<*mut ThalwegLog>>,
) -> Status {
    // SAFETY: as the caller promises.
    unsafe { thalweg_open_with(directory, flags, c"".as_ptr(), log) }
}

/// As `thalweg_open`, with settings such as `"shards=2 cores=[4,5] prefault_cache=true"`.
///
/// `store=URL` gives the log an object store or a directory to upload to, with settings such as
/// `tier.upload_age_max_ms=1000`. The log remembers the URL for later openings, and for its readers. With
/// `recover=true`, an empty directory resumes the log that is in the store, and takes the store over. It
/// returns `THALWEG_STATUS_UNAVAILABLE` if it cannot see the store. If the store's owner has not closed its
/// log, the call waits for it, by default for two minutes. Any other directory opens as usual.
///
/// # Safety
/// `directory` and `settings` are C strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_open_with(
    directory: *const c_char,
    flags: u32,
    settings: *const c_char,
    log: Option<&mut MaybeUninit<*mut ThalwegLog>>,
) -> Status {
    create(log, || {
        // SAFETY: as the caller promises.
        let directory = unsafe { pointers::path(directory, "directory") }?;
        // SAFETY: as the caller promises.
        let settings = unsafe { pointers::text(settings, "settings") }?;
        OpenLog::open(directory, flags, settings).map(ThalwegLog)
    })
}

/// Makes the first appends as fast as later ones, and waits for that: writes the WAL files that a steady load
/// uses, and faults in the cache. Call it after each opening. It does nothing for a read-only log.
///
/// After `THALWEG_STATUS_FULL` or `THALWEG_STATUS_STORAGE`, the log works as before.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_prepare(log: Option<&ThalwegLog>) -> Status {
    guard(|| block_on(required(log, "log")?.0.handle.prepare()).map(|()| Status::Ok))
}

/// Refuses further appends, stores and uploads the earlier ones, and finishes the maintenance that is due.
/// Maintenance gets 10 s, or longer for a rewrite that began within a minute of the opening.
///
/// It frees the log whatever the result, and ignores null. `THALWEG_STATUS_UNAVAILABLE` and
/// `THALWEG_STATUS_NOT_OWNER` mean that all records are on disk, but the object store lacks some.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_close(log: Option<Box<ThalwegLog>>) -> Status {
    thalweg_close_timeout(log, -1)
}

/// As `thalweg_close`, but maintenance and uploads get `timeout_ms`, unless that is negative. Queued appends
/// are stored on disk in any case.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_close_timeout(log: Option<Box<ThalwegLog>>, timeout_ms: c_int) -> Status {
    guard(|| {
        let Some(log) = log else { return Ok(Status::Ok) };
        if let Ok(timeout_ms) = u64::try_from(timeout_ms) {
            log.0.handle.limit_close(Duration::from_millis(timeout_ms));
        }
        log.0.close().map(|()| Status::Ok)
    })
}

/// Opens a partition, and creates it if it does not exist.
///
/// # Safety
/// `name` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_create(
    log: Option<&ThalwegLog>,
    name: *const c_char,
    partition: Option<&mut MaybeUninit<*mut ThalwegPartition>>,
) -> Status {
    create(partition, || {
        // SAFETY: as the caller promises.
        let name = unsafe { pointers::name(name) }?;
        Ok(ThalwegPartition(required(log, "log")?.0.handle.partition(name, true)?))
    })
}

/// As `thalweg_create`, with settings as `thalweg_configure` takes them. A new partition gets them all.
/// An existing one takes each value that differs from the one that the program last stated, and keeps
/// the omitted settings. `shard=N` chooses the shard of a new partition.
///
/// In a log with a store, a new partition is `tiered` unless it opts out, and must state `tiered` if it
/// states a `retention`. So must a first `retention` for an existing one, unless `tiered` was stated before.
///
/// # Safety
/// `name` and `settings` are C strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_create_with(
    log: Option<&ThalwegLog>,
    name: *const c_char,
    settings: *const c_char,
    partition: Option<&mut MaybeUninit<*mut ThalwegPartition>>,
) -> Status {
    create(partition, || {
        // SAFETY: as the caller promises.
        let (name, settings) = unsafe { (pointers::name(name)?, pointers::text(settings, "settings")?) };
        Ok(ThalwegPartition(required(log, "log")?.0.handle.create(name, settings)?))
    })
}

/// Opens an existing partition.
///
/// # Safety
/// `name` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_partition_open(
    log: Option<&ThalwegLog>,
    name: *const c_char,
    partition: Option<&mut MaybeUninit<*mut ThalwegPartition>>,
) -> Status {
    create(partition, || {
        // SAFETY: as the caller promises.
        let name = unsafe { pointers::name(name) }?;
        Ok(ThalwegPartition(required(log, "log")?.0.handle.partition(name, false)?))
    })
}

/// Frees the handle, and leaves the partition as it is. Null is ignored.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_partition_free(partition: Option<Box<ThalwegPartition>>) {
    free(partition);
}
