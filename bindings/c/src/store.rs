//! A log's object store: uploads, their status, its ownership, and reading the store alone.

use std::ffi::{c_char, c_void};
use std::mem::MaybeUninit;

use thalweg::Log;
use thalweg::internal::block_on;
use thalweg_remote::tier::Held;

use crate::handles::OpenLog;
use crate::log::{ThalwegLog, ThalwegPartition};
use crate::manage::ThalwegTextCallback;
use crate::operations;
use crate::pointers::{self, create, required};
use crate::status::{Failure, Status, guard, to_c_string};

/// Where the records of a tiered partition are.
#[repr(C)]
pub struct ThalwegStoreInfo {
    /// The first offset on disk. Older records are only in the store.
    pub local_start: u64,
    /// The offset after the last uploaded record, or 0.
    pub uploaded_end: u64,
    /// The bytes of its batches in the store.
    pub bytes: u64,
}

/// Receives the lost offsets of a partition, from `start` up to but excluding `end`. The name is valid until
/// it returns. It must not throw, jump or close the log.
pub type ThalwegLossCallback =
    Option<extern "C" fn(context: *mut c_void, partition: *const c_char, start: u64, end: u64)>;

/// Opens the records that a log has uploaded to the store at `url` as a read-only log, on any machine.
///
/// # Safety
/// `url` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_open_archive(
    url: *const c_char,
    log: Option<&mut MaybeUninit<*mut ThalwegLog>>,
) -> Status {
    // SAFETY: as the caller promises.
    create(log, || OpenLog::archive(unsafe { pointers::text(url, "url") }?).map(ThalwegLog))
}

/// Uploads the tiered partitions now, with their settings, and waits for that. It returns
/// `THALWEG_STATUS_UNAVAILABLE` if the store refuses, or if no byte has moved for 10 s.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_upload(log: Option<&ThalwegLog>) -> Status {
    guard(|| operations::upload(required(log, "log")?.0.handle.writer()?).map(|()| Status::Ok))
}

/// Applies `store_retention`, deletions and compaction to the store now, and waits for that. Otherwise this
/// happens every `tier.check_interval_ms`, or at a close if the program ends sooner.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_maintain_store(log: Option<&ThalwegLog>) -> Status {
    guard(|| operations::maintain_store(required(log, "log")?.0.handle.writer()?).map(|()| Status::Ok))
}

/// Calls `callback` with each field of the uploads' status as `NAME=JSON`, such as `backlog_bytes=0` and
/// `is_owner=true`. `last_failure` says why uploads wait. It sends no request, and the backlog is up to 2 s
/// old.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_store_status(
    log: Option<&ThalwegLog>,
    callback: ThalwegTextCallback,
    context: *mut c_void,
) -> Status {
    guard(|| {
        let (log, callback) = (required(log, "log")?, required(callback, "callback")?);
        for (name, value) in operations::store_status(log.0.handle.writer()?)? {
            callback(context, to_c_string(&format!("{name}={value}")).as_ptr());
        }
        Ok(Status::Ok)
    })
}

/// Makes this directory the owner of its store, and waits for that. The previous owner can no longer upload.
/// The store decides the partitions, their settings and their starts, and the directory adds the records
/// after the store's end. If that would drop records which only the disk has, it returns
/// `THALWEG_STATUS_NOT_OWNER`, and the message names them. `callback` gets each range that is lost. Open the
/// partitions again afterwards: an old handle may return `THALWEG_STATUS_NOT_FOUND`.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_take_over_store(
    log: Option<&ThalwegLog>,
    callback: ThalwegLossCallback,
    context: *mut c_void,
) -> Status {
    report_loss(operations::take_over_store, log, callback, context)
}

/// As `thalweg_take_over_store`, but it drops the records that only the disk has, and that the store's
/// replace. `callback` gets those too.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_take_over_store_accepting_loss(
    log: Option<&ThalwegLog>,
    callback: ThalwegLossCallback,
    context: *mut c_void,
) -> Status {
    report_loss(operations::take_over_store_accepting_loss, log, callback, context)
}

/// Goes on without the store, and sends it no request. `callback` gets each range that is only in the store.
/// The partitions become local, with their `store_retention` as their `retention`. This is final: later
/// openings ignore this store. One with the URL of an empty store makes the partitions tiered again.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_give_up_store(
    log: Option<&ThalwegLog>,
    callback: ThalwegLossCallback,
    context: *mut c_void,
) -> Status {
    report_loss(operations::give_up_store, log, callback, context)
}

fn report_loss(
    operation: fn(&Log) -> Result<Vec<Held>, Failure>,
    log: Option<&ThalwegLog>,
    callback: ThalwegLossCallback,
    context: *mut c_void,
) -> Status {
    guard(|| {
        let (log, callback) = (required(log, "log")?, required(callback, "callback")?);
        for lost in operation(log.0.handle.writer()?)? {
            callback(context, to_c_string(&lost.partition).as_ptr(), lost.from.0, lost.to.0);
        }
        Ok(Status::Ok)
    })
}

/// Gets which of the partition's records are on disk, and which in the store.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_describe_store(
    partition: Option<&ThalwegPartition>,
    info: Option<&mut MaybeUninit<ThalwegStoreInfo>>,
) -> Status {
    guard(|| {
        let (partition, out) = (required(partition, "partition")?, required(info, "info")?);
        let info = block_on(partition.0.describe())?;
        let (local_start, uploaded_end) = (info.local_start.0, info.store_end.map_or(0, |end| end.0));
        out.write(ThalwegStoreInfo { local_start, uploaded_end, bytes: info.store_bytes });
        Ok(Status::Ok)
    })
}
