//! Online backup, and restore.

use std::ffi::{c_char, c_int, c_void};

use thalweg::BackupProgress;

use crate::log::ThalwegLog;
use crate::operations;
use crate::pointers::{self, required};
use crate::status::{Status, guard};

/// How far a backup has got. Once it is complete, the other fields add up to `total_bytes`.
#[repr(C)]
pub struct ThalwegBackupProgress {
    /// 0 until it is known.
    pub total_bytes: u64,
    /// Written to the target.
    pub copied_bytes: u64,
    /// Shared with the log through hard links.
    pub linked_bytes: u64,
    /// Kept from the previous backup.
    pub reused_bytes: u64,
}

/// Returns 0 to go on, or anything else to cancel the backup. It must not throw, jump or close the log.
pub type ThalwegBackupCallback =
    Option<extern "C" fn(context: *mut c_void, progress: &ThalwegBackupProgress) -> c_int>;

fn reporter(callback: ThalwegBackupCallback, context: *mut c_void) -> impl Fn(BackupProgress) -> bool {
    move |BackupProgress { total_bytes, copied_bytes, linked_bytes, reused_bytes, .. }| {
        let progress = ThalwegBackupProgress { total_bytes, copied_bytes, linked_bytes, reused_bytes };
        callback.is_none_or(|callback| callback(context, &progress) == 0)
    }
}

/// Backs the log up while appends continue, and waits until the backup is durable. `directory` must be
/// absent, empty or an earlier backup of this log, which stays intact until the new one is complete.
///
/// `callback` may be null. It runs on the calling thread: at the start, every 50 ms, and on success with the
/// totals. A backup that it cancels in time returns `THALWEG_STATUS_INVALID`.
///
/// # Safety
/// `directory` is a C string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_backup(
    log: Option<&ThalwegLog>,
    directory: *const c_char,
    callback: ThalwegBackupCallback,
    context: *mut c_void,
) -> Status {
    guard(|| {
        // SAFETY: as the caller promises.
        let directory = unsafe { pointers::path(directory, "directory") }?;
        let report = reporter(callback, context);
        operations::backup(required(log, "log")?.0.handle.writer()?, directory, report).map(|_| Status::Ok)
    })
}

/// Copies the backup in `backup` to `directory`, checks every checksum of the copy, and makes it durable.
/// `directory` must be absent or empty. After a crash it does not open until the call is repeated.
///
/// `callback` may be null, and works as that of `thalweg_backup`. A corrupt backup returns
/// `THALWEG_STATUS_STORAGE`.
///
/// # Safety
/// `backup` and `directory` are C strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn thalweg_restore(
    backup: *const c_char,
    directory: *const c_char,
    callback: ThalwegBackupCallback,
    context: *mut c_void,
) -> Status {
    guard(|| {
        // SAFETY: as the caller promises.
        let backup = unsafe { pointers::path(backup, "backup") }?;
        // SAFETY: as the caller promises.
        let directory = unsafe { pointers::path(directory, "directory") }?;
        operations::restore(backup, directory, reporter(callback, context)).map(|_| Status::Ok)
    })
}
