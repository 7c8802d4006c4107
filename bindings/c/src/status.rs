//! Status codes, their messages, and the guard against panics.

use std::cell::RefCell;
use std::ffi::{CString, c_char};
use std::panic::{AssertUnwindSafe, catch_unwind};

use thalweg::{AppendError, AttachError, ControlError, DeadlineError, FetchError, LockError, OpenError};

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
    /// Another process has the data directory open.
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
    /// The partition does not end at the expected offset. Nothing was stored.
    Conflict = -9,
    /// The append would miss its deadline. Nothing was stored.
    TooSlow = -10,
}

#[derive(Clone)]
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
        let message = CString::new(self.message.replace('\0', "\\0")).unwrap_or_default();
        // The thread may be exiting.
        let _ = MESSAGE.try_with(|last| last.replace(message));
        self.status
    }
}

thread_local! {
    static MESSAGE: RefCell<CString> = RefCell::default();
}

/// The message of this thread's last error. It is valid until the thread's next call.
#[unsafe(no_mangle)]
pub extern "C" fn thalweg_error_message() -> *const c_char {
    MESSAGE.try_with(|last| last.borrow().as_ptr()).unwrap_or(c"".as_ptr())
}

/// Runs the body of a function of the API.
pub(crate) fn guard(body: impl FnOnce() -> Result<Status, Failure>) -> Status {
    let result = catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        Err(Failure::new(Status::Internal, format!("internal error: {}", text.unwrap_or("a panic"))))
    });
    result.unwrap_or_else(Failure::report)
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
            FetchError::Ended(error) => error.status(),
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

impl Coded for AttachError {
    fn status(&self) -> Status {
        match self {
            AttachError::NotShared(_) | AttachError::NoSuchPartition(_) => Status::NotFound,
            AttachError::WriterStopped(_) => Status::Closed,
            AttachError::Open(error) => error.status(),
            AttachError::Fetch(error) => error.status(),
            _ => Status::Invalid,
        }
    }
}
