//! Looking after a log: listing, retention, trimming, deletion and metrics.

use std::ffi::{CString, c_char, c_int, c_void};
use std::mem::MaybeUninit;

use thalweg::PartitionInfo;
use thalweg::internal::block_on;

use crate::log::{ThalwegLog, ThalwegPartition};
use crate::pointers::{self, required};
use crate::status::{Failure, Status, guard};
use crate::{operations, settings};

/// A partition's offsets and size.
#[repr(C)]
pub struct ThalwegPartitionInfo {
    /// The first offset that is kept, on disk or in the object store.
    pub start_offset: u64,
    /// The offset after the last durable record.
    pub end_offset: u64,
    /// The bytes of its batches on disk.
    pub bytes: u64,
}

/// A partition's size, after and before compression.
#[repr(C)]
pub struct ThalwegSizeInfo {
    /// The bytes that its batches take on disk. Retention counts these.
    pub bytes: u64,
    /// The bytes of the same batches before compression.
    pub unpacked_bytes: u64,
    /// The bytes that its batches take in the object store.
    pub store_bytes: u64,
    /// The bytes of those before compression.
    pub store_unpacked_bytes: u64,
}

/// Receives a text, which is valid until it returns. It must not throw, jump or close the log.
pub type ThalwegTextCallback = Option<extern "C" fn(context: *mut c_void, text: *const c_char)>;

/// As `ThalwegTextCallback`, for a metric.
pub type ThalwegMetricCallback = Option<extern "C" fn(context: *mut c_void, name: *const c_char, value: u64)>;

fn c_string(text: &str) -> Result<CString, Failure> {
    CString::new(text).map_err(|error| Failure::new(Status::Internal, error))
}

/// 1 if another process owns this shared log, and otherwise 0. Once it is 0, it stays so.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_is_guest(log: Option<&ThalwegLog>) -> c_int {
    log.is_some_and(|log| log.0.handle.is_guest()).into()
}

/// Calls `callback` with the name of each partition, in order.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_list(
    log: Option<&ThalwegLog>,
    callback: ThalwegTextCallback,
    context: *mut c_void,
) -> Status {
    guard(|| {
        let (log, callback) = (required(log, "log")?, required(callback, "callback")?);
        for name in log.0.handle.partition_names()? {
            callback(context, c_string(&name)?.as_ptr());
        }
        Ok(Status::Ok)
    })
}

/// Durably deletes a partition with its records. Calls on its handles then fail.
///
/// # Safety
/// `name` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_delete(log: Option<&ThalwegLog>, name: *const c_char) -> Status {
    guard(|| {
        // SAFETY: as the caller promises.
        let name = unsafe { pointers::name(name) }?;
        required(log, "log")?.0.handle.writer()?.delete(name)?;
        Ok(Status::Ok)
    })
}

/// Gets the partition's offsets and size.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_describe(
    partition: Option<&ThalwegPartition>,
    info: Option<&mut MaybeUninit<ThalwegPartitionInfo>>,
) -> Status {
    guard(|| {
        let (partition, out) = (required(partition, "partition")?, required(info, "info")?);
        let info = block_on(partition.0.describe())?;
        let (start_offset, end_offset) = (info.log_start.0, info.flushed.0);
        out.write(ThalwegPartitionInfo { start_offset, end_offset, bytes: info.bytes });
        Ok(Status::Ok)
    })
}

/// Gets the partition's size after and before compression, on disk and in the object store.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_describe_size(
    partition: Option<&ThalwegPartition>,
    info: Option<&mut MaybeUninit<ThalwegSizeInfo>>,
) -> Status {
    guard(|| {
        let (partition, out) = (required(partition, "partition")?, required(info, "info")?);
        let PartitionInfo { bytes, unpacked_bytes, store_bytes, store_unpacked_bytes, .. } =
            block_on(partition.0.describe())?;
        out.write(ThalwegSizeInfo { bytes, unpacked_bytes, store_bytes, store_unpacked_bytes });
        Ok(Status::Ok)
    })
}

/// Durably changes some of a partition's settings: `"retention.bytes_max=1000000 retention.age_max_ms=null"`.
/// The others stay.
///
/// # Safety
/// `settings` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_configure(
    partition: Option<&ThalwegPartition>,
    settings: *const c_char,
) -> Status {
    guard(|| {
        // SAFETY: as the caller promises.
        let settings = unsafe { pointers::text(settings, "settings") }?;
        block_on(operations::configure(required(partition, "partition")?.0.writer()?, settings))
            .map(|()| Status::Ok)
    })
}

/// Calls `callback` with each of the partition's settings, as `thalweg_configure` takes it.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_settings(
    partition: Option<&ThalwegPartition>,
    callback: ThalwegTextCallback,
    context: *mut c_void,
) -> Status {
    guard(|| {
        let (partition, callback) = (required(partition, "partition")?, required(callback, "callback")?);
        for (name, value) in settings::flatten(&block_on(partition.0.describe())?.config)? {
            callback(context, c_string(&format!("{name}={value}"))?.as_ptr());
        }
        Ok(Status::Ok)
    })
}

/// Durably removes the records before `offset`. Their disk space is freed in the background.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_trim(partition: Option<&ThalwegPartition>, offset: u64) -> Status {
    guard(|| {
        block_on(operations::trim(required(partition, "partition")?.0.writer()?, offset)).map(|()| Status::Ok)
    })
}

/// The number of the log's shards; 0 for null.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_shards(log: Option<&ThalwegLog>) -> usize {
    log.map_or(0, |log| log.0.handle.shards())
}

/// The core that a shard is pinned to; -1 if it is not pinned, or if there is no such shard.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_core(log: Option<&ThalwegLog>, shard: usize) -> c_int {
    log.and_then(|log| c_int::try_from(*log.0.handle.cores().get(shard)?).ok()).unwrap_or(-1)
}

/// Calls `callback` with each metric of a shard, such as `records` and `device.p99_ns`.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_metrics(
    log: Option<&ThalwegLog>,
    shard: usize,
    callback: ThalwegMetricCallback,
    context: *mut c_void,
) -> Status {
    guard(|| {
        let (log, callback) = (required(log, "log")?, required(callback, "callback")?);
        for (name, value) in block_on(log.0.handle.metrics(shard))? {
            if let Some(value) = value.as_u64() {
                callback(context, c_string(&name)?.as_ptr(), value);
            }
        }
        Ok(Status::Ok)
    })
}
