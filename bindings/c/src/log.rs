//! Logs, partitions and the blocking append.

use std::ffi::c_char;
use std::mem::MaybeUninit;

use thalweg::{Config, Engine, Partition, PartitionConfig};

use crate::pointers::{self, create, free, required};
use crate::record::{ThalwegRecord, copy_batch};
use crate::status::{Failure, Status, guard};

/// Settings for tests: a few MiB of memory and disk.
pub const THALWEG_SMALL: u32 = 1;
/// Opens an existing log for reading, while no writer has it open.
pub const THALWEG_READ_ONLY: u32 = 2;
/// Lets other processes read the log with `thalweg_attach`.
pub const THALWEG_SHARE_TAIL: u32 = 4;

/// An open data directory. Threads may share it.
pub struct ThalwegLog(Engine);

/// A partition. Threads may share it. After its log is closed, calls on it fail.
pub struct ThalwegPartition(pub(crate) Partition);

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
    create(log, || {
        // SAFETY: as the caller promises.
        let directory = unsafe { pointers::path(directory, "directory") }?;
        if flags & !(THALWEG_SMALL | THALWEG_READ_ONLY | THALWEG_SHARE_TAIL) != 0 {
            return Err(Failure::new(Status::Invalid, format!("unknown flags in {flags:#x}")));
        }
        let has = |flag| flags & flag != 0;
        let config = if has(THALWEG_SMALL) { Config::small(directory) } else { Config::new(directory) };
        let shared_bytes = config.cache.bytes / 4;
        let engine =
            if has(THALWEG_READ_ONLY) { Engine::open_read_only(config) } else { Engine::open(config) }?;
        if has(THALWEG_SHARE_TAIL) {
            engine.share_tail(shared_bytes).map_err(|error| Failure::new(Status::Storage, error))?;
        }
        Ok(ThalwegLog(engine))
    })
}

/// Finishes the queued appends, and frees the log whatever the result. Null is ignored.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_close(log: Option<Box<ThalwegLog>>) -> Status {
    guard(|| Ok(log.map_or(Ok(()), |log| log.0.close()).map(|()| Status::Ok)?))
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
        Ok(ThalwegPartition(required(log, "log")?.0.open_or_create(name, PartitionConfig::default())?))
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
        Ok(ThalwegPartition(required(log, "log")?.0.partition(name)?))
    })
}

/// Frees the handle, and leaves the partition as it is. Null is ignored.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_partition_free(partition: Option<Box<ThalwegPartition>>) {
    free(partition);
}

/// Appends records, all or none, and waits until they are durable. `offset` gets that of the first, and may
/// be null. The calling thread may make the write itself, so it waits as long as the device hangs.
///
/// # Safety
/// `records` points to `count` records, whose pointers are valid during the call.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_append(
    partition: Option<&ThalwegPartition>,
    records: *const ThalwegRecord,
    count: usize,
    offset: Option<&mut MaybeUninit<u64>>,
) -> Status {
    guard(|| {
        let partition = &required(partition, "partition")?.0;
        // SAFETY: as the caller promises.
        let batch = unsafe { copy_batch(records, count) }?;
        let appended = partition.append_blocking(batch).map_err(|error| partition.named(error))?;
        if let Some(offset) = offset {
            offset.write(appended.base_offset.0);
        }
        Ok(Status::Ok)
    })
}
