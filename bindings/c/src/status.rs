//! Status codes, their messages, and the guard against panics.

use std::cell::Cell;
use std::ffi::CString;
use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};

use thalweg::{
    AppendError, AttachError, BackupError, ControlError, DeadlineError, FetchError, LockError, OpenError,
    PositionError, PrepareError, RestoreError,
};

use crate::last_error;
pub use crate::last_error::thalweg_error_message;

/// The outcome of a call. Errors are negative, and `thalweg_error_message` describes them.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// It succeeded.
    Ok = 0,
    /// Nothing is there yet.
    Again = 1,
    /// The reader has reached its end.
    End = 2,
    /// An argument is wrong, and nothing was changed.
    Invalid = -1,
    /// There is no such partition, or no process shares the log.
    NotFound = -2,
    /// Another process has the data directory open, or another reader has that name.
    Locked = -3,
    /// The disk or a queue is full. Nothing was stored, and a retry may succeed.
    Full = -4,
    /// The offset was trimmed, or lies beyond the end.
    OutOfRange = -5,
    /// The log is closed, has stopped, or was inherited through `fork`. An append may or may not be stored.
    Closed = -6,
    /// A file cannot be read or written, or is corrupt.
    Storage = -7,
    /// A bug in Thalweg. Free the handle.
    Internal = -8,
    /// The partition does not end at the expected offset, or a position is not its own. Nothing was stored.
    Conflict = -9,
    /// The append would miss its deadline. Nothing was stored.
    TooSlow = -10,
    /// An earlier append was refused, and the program has not taken its completion. A retry does not store
    /// the missing records: call `thalweg_resume`, and append them again.
    Lost = -11,
    /// A read has failed for a reason that may pass, such as a lack of file descriptors. Retry it with a new
    /// reader.
    Unavailable = -12,
}

#[derive(Clone, Debug)]
pub struct Failure {
    pub status: Status,
    pub message: String,
}

impl Failure {
    pub fn new(status: Status, message: impl ToString) -> Failure {
        Failure { status, message: message.to_string() }
    }

    /// Keeps the message for `thalweg_error_message`.
    pub(crate) fn report(self) -> Status {
        last_error::set(&to_c_string(&self.message));
        self.status
    }
}

pub fn to_c_string(message: &str) -> CString {
    CString::new(message.replace('\0', "\\0")).unwrap_or_default()
}

thread_local! {
    /// It has no destructor, so it also works while its thread exits.
    static REFUSES_CALLS: Cell<bool> = const { Cell::new(false) };
}

/// Runs the warning callback. A call from it could wait for the shard on whose thread it runs.
pub(crate) fn refusing_calls(callback: impl FnOnce()) {
    REFUSES_CALLS.set(true);
    callback();
    REFUSES_CALLS.set(false);
}

/// Runs the body of a function of the API.
pub(crate) fn guard(body: impl FnOnce() -> Result<Status, Failure>) -> Status {
    if REFUSES_CALLS.get() {
        // It may own a handle, and dropping a log waits for its shards.
        std::mem::forget(body);
        return Failure::new(Status::Invalid, "the warning callback must not call Thalweg").report();
    }
    catch_panic(body).unwrap_or_else(Failure::report)
}

pub fn catch_panic<T>(body: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        Err(Failure::new(Status::Internal, format!("internal error: {}", text.unwrap_or("a panic"))))
    })
}

/// An error of the engine.
pub trait Coded: std::error::Error {
    fn status(&self) -> Status;
}

impl<E: Coded> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure::new(error.status(), error)
    }
}

impl<E: Coded + 'static> Coded for thalweg::PartitionError<E> {
    fn status(&self) -> Status {
        self.source.status()
    }
}

impl Coded for AppendError {
    fn status(&self) -> Status {
        match self {
            error if error.is_retryable() => Status::Full,
            error if error.needs_reopen() => Status::Closed,
            AppendError::EarlierAppendLost { .. } => Status::Lost,
            AppendError::NoSuchPartition(_) => Status::NotFound,
            AppendError::UnexpectedOffset { .. } => Status::Conflict,
            AppendError::BackgroundFailed { .. } => Status::Storage,
            _ => Status::Invalid,
        }
    }
}

impl Coded for ControlError {
    fn status(&self) -> Status {
        match self {
            ControlError::NoSuchPartition(_) => Status::NotFound,
            ControlError::BeyondEnd { .. } => Status::OutOfRange,
            ControlError::Append(error) => error.status(),
            _ => Status::Invalid,
        }
    }
}

impl Coded for DeadlineError {
    fn status(&self) -> Status {
        match self {
            DeadlineError::Append(error) => error.status(),
            _ => Status::TooSlow,
        }
    }
}

impl Coded for FetchError {
    fn status(&self) -> Status {
        match self {
            FetchError::NoSuchPartition(_) => Status::NotFound,
            FetchError::BelowLogStart { .. } | FetchError::BeyondEnd { .. } => Status::OutOfRange,
            FetchError::TooManyWaiting(_) => Status::Full,
            FetchError::Replica(_) => Status::Invalid,
            FetchError::Ended(error) => error.status(),
            error if error.is_retryable() => Status::Unavailable,
            _ => Status::Storage,
        }
    }
}

impl Coded for OpenError {
    fn status(&self) -> Status {
        match self {
            OpenError::Config(_) | OpenError::Shards { .. } | OpenError::WalFileBytes { .. } => {
                Status::Invalid
            }
            OpenError::Lock(LockError::Held { .. }) => Status::Locked,
            OpenError::NoSpace { .. } => Status::Full,
            _ => Status::Storage,
        }
    }
}

impl Coded for PrepareError {
    fn status(&self) -> Status {
        match self {
            PrepareError::NoSpace { .. } => Status::Full,
            PrepareError::Append(error) => error.status(),
            _ => Status::Storage,
        }
    }
}

impl Coded for BackupError {
    fn status(&self) -> Status {
        match self {
            BackupError::Target { .. } | BackupError::Unsupported | BackupError::Cancelled => Status::Invalid,
            BackupError::Lock(LockError::Held { .. }) => Status::Locked,
            BackupError::Log(error) => error.status(),
            BackupError::Io { source, .. } => status_of_io(source),
            _ => Status::Storage,
        }
    }
}

impl Coded for RestoreError {
    fn status(&self) -> Status {
        match self {
            RestoreError::Refused { .. } | RestoreError::Cancelled => Status::Invalid,
            RestoreError::Lock(LockError::Held { .. }) => Status::Locked,
            RestoreError::Io { source, .. } => status_of_io(source),
            _ => Status::Storage,
        }
    }
}

fn status_of_io(error: &std::io::Error) -> Status {
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Status::Full,
        _ => Status::Storage,
    }
}

impl Coded for AttachError {
    fn status(&self) -> Status {
        match self {
            AttachError::NotShared(_) | AttachError::NoSuchPartition(_) => Status::NotFound,
            AttachError::WriterStopped(_) => Status::Closed,
            AttachError::Replaced(_) => Status::Storage,
            AttachError::Open(error) => error.status(),
            AttachError::Fetch(error) => error.status(),
            _ => Status::Invalid,
        }
    }
}

impl Coded for PositionError {
    fn status(&self) -> Status {
        match self {
            PositionError::InvalidName(_) | PositionError::Unread { .. } => Status::Invalid,
            PositionError::InUse(_) => Status::Locked,
            PositionError::Mismatch { .. } => Status::Conflict,
            PositionError::Overtaken { .. } | PositionError::MissedTombstones { .. } => Status::OutOfRange,
            PositionError::Forked(_) => Status::Closed,
            PositionError::Io { source, .. } => status_of_io(source),
            PositionError::Attach(error) => error.status(),
            _ => Status::Storage,
        }
    }
}
