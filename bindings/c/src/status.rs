//! Status codes, their messages, and the guard against panics.

use std::cell::Cell;
use std::ffi::CString;
use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use thalweg::detail::{EraseError, LockError, PrepareError};
use thalweg::prefix::PrefixError;
use thalweg::{
    AppendError, AttachError, BackupError, ControlError, DeadlineError, FetchError, OpenError, PositionError,
    RestoreError,
};
use thalweg_remote::tier::{RecoverError, StartError, TierError};
use thalweg_remote::{ArchiveError, store};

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
    /// The reader has reached its end, or `thalweg_get` has found no record.
    End = 2,
    /// An argument is wrong, and nothing was changed.
    Invalid = -1,
    /// There is no such partition, or no process shares the log.
    NotFound = -2,
    /// Another process has the data directory open, another reader has that name, the partition has an
    /// appender, or only the owner of a shared log can do this.
    Locked = -3,
    /// The disk, a queue or an appender's buffer is full. Nothing was stored, and a retry may succeed.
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
    /// the missing records: call `thalweg_resume_with_mark`, and append them again.
    Lost = -11,
    /// A read or the object store has failed for a reason that may pass, such as a lack of file descriptors,
    /// an outage or a revoked key. Retry a read with a new reader.
    Unavailable = -12,
    /// The log has refused an appender's record, as on a full disk, and stores none after it. The call's
    /// `offset` or `end` gets the first missing offset. Close the appender, and go on in a new one.
    Stopped = -13,
    /// The directory does not own its object store: it is a copy or a restored backup, or another directory
    /// has taken the store. Call `thalweg_take_over_store` or `thalweg_give_up_store`.
    NotOwner = -14,
    /// The owner of a shared log was killed, has stopped or does not respond. The call may or may not have
    /// taken effect. The log stays open, and later calls go to the next owner.
    OwnerLost = -15,
}

#[derive(Clone, Debug)]
pub struct Failure {
    pub status: Status,
    pub message: String,
    /// With [`Status::Stopped`], the offset of the first record that is not stored.
    pub missing_from: Option<u64>,
    /// With [`Status::Conflict`], the offset that the append would have got.
    pub actual_offset: Option<u64>,
    /// The name of the partition that has failed, if it is known.
    pub partition: Option<Arc<str>>,
}

impl Failure {
    pub fn new(status: Status, message: impl ToString) -> Failure {
        Failure {
            status,
            message: message.to_string(),
            missing_from: None,
            actual_offset: None,
            partition: None,
        }
    }

    /// Keeps the message for `thalweg_error_message`.
    #[cold]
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

/// The threads that have set `REFUSES_CALLS`. It spares an append the function call that a thread-local
/// costs in a shared library.
static REFUSING_THREADS: AtomicUsize = AtomicUsize::new(0);

/// Runs the warning callback. A call from it could wait for the shard on whose thread it runs.
pub(crate) fn refusing_calls(callback: impl FnOnce()) {
    REFUSING_THREADS.fetch_add(1, Ordering::Relaxed);
    REFUSES_CALLS.set(true);
    callback();
    REFUSES_CALLS.set(false);
    REFUSING_THREADS.fetch_sub(1, Ordering::Relaxed);
}

/// Runs the body of a function of the API.
#[inline]
pub(crate) fn guard(body: impl FnOnce() -> Result<Status, Failure>) -> Status {
    if REFUSING_THREADS.load(Ordering::Relaxed) > 0 && REFUSES_CALLS.get() {
        // It may own a handle, and dropping a log waits for its shards.
        std::mem::forget(body);
        return Failure::new(Status::Invalid, "the warning callback must not call Thalweg").report();
    }
    catch_panic(body).unwrap_or_else(Failure::report)
}

#[inline]
pub fn catch_panic<T>(body: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        Err(Failure::new(Status::Internal, format!("internal error: {}", text.unwrap_or("a panic"))))
    })
}

/// An error of the engine.
pub trait Coded: std::error::Error {
    fn status(&self) -> Status;

    /// See [`Failure::missing_from`].
    fn missing_from(&self) -> Option<u64> {
        None
    }

    /// See [`Failure::actual_offset`].
    fn actual_offset(&self) -> Option<u64> {
        None
    }

    /// See [`Failure::partition`].
    fn partition(&self) -> Option<Arc<str>> {
        None
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl<E: Coded> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure {
            missing_from: error.missing_from(),
            actual_offset: error.actual_offset(),
            partition: error.partition(),
            ..Failure::new(error.status(), error)
        }
    }
}

impl<E: Coded + 'static> Coded for thalweg::PartitionError<E> {
    fn status(&self) -> Status {
        self.source.status()
    }

    fn missing_from(&self) -> Option<u64> {
        self.source.missing_from()
    }

    fn actual_offset(&self) -> Option<u64> {
        self.source.actual_offset()
    }

    fn partition(&self) -> Option<Arc<str>> {
        Some(self.partition.clone())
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
            AppendError::BackgroundFailed { .. } | AppendError::UploadsStopped(_) => Status::Storage,
            AppendError::NotUploaded(_) => Status::Unavailable,
            AppendError::NotOwner(_) => Status::NotOwner,
            AppendError::HasAppender(_) | AppendError::OwnerOnly(_) => Status::Locked,
            AppendError::OwnerLost(_) => Status::OwnerLost,
            AppendError::AppenderStopped { .. } => Status::Stopped,
            AppendError::AppenderClosed(_) => Status::Closed,
            _ => Status::Invalid,
        }
    }

    fn missing_from(&self) -> Option<u64> {
        let AppendError::AppenderStopped { missing_from, .. } = self else { return None };
        Some(missing_from.0)
    }

    fn actual_offset(&self) -> Option<u64> {
        let AppendError::UnexpectedOffset { actual, .. } = self else { return None };
        Some(actual.0)
    }
}

impl Coded for ControlError {
    fn status(&self) -> Status {
        match self {
            ControlError::NoSuchPartition(_) => Status::NotFound,
            ControlError::BeyondEnd { .. } => Status::OutOfRange,
            ControlError::Append(error) => error.status(),
            ControlError::RemoteTrim { .. } => Status::Unavailable,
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
            FetchError::BelowLogStart { .. }
            | FetchError::BeyondEnd { .. }
            | FetchError::MissedTombstones { .. } => Status::OutOfRange,
            FetchError::TooManyWaiting(_) => Status::Full,
            FetchError::Replica(_) | FetchError::EndsAtTime(_) => Status::Invalid,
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
            OpenError::Lock(LockError::Held { .. }) | OpenError::Join { .. } => Status::Locked,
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

impl Coded for EraseError {
    fn status(&self) -> Status {
        match self {
            EraseError::NoSpace(_) => Status::Full,
            EraseError::NoTieredStorage => Status::Invalid,
            EraseError::Store(_) => Status::Unavailable,
            EraseError::Append(error) => error.status(),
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

impl Coded for PrefixError {
    fn status(&self) -> Status {
        match self {
            PrefixError::Overtaken { .. } | PrefixError::MissedTombstones { .. } => Status::OutOfRange,
            PrefixError::RolledBack { .. } | PrefixError::Mismatch { .. } => Status::Conflict,
            PrefixError::Position(error) => error.status(),
            PrefixError::Attach(error) => error.status(),
            PrefixError::Follow(error) => error.status(),
            _ => Status::Invalid,
        }
    }

    fn partition(&self) -> Option<Arc<str>> {
        PrefixError::partition(self).cloned()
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

impl Coded for thalweg_remote::OpenError {
    fn status(&self) -> Status {
        match self {
            Self::Engine(error) => error.status(),
            Self::Url(error) => error.status(),
            Self::Start(StartError::Tier(error)) | Self::Recover(RecoverError::Tier(error)) => error.status(),
            Self::Recover(RecoverError::Create { source, .. }) => source.status(),
            Self::Recover(RecoverError::WouldDrop(_)) => Status::NotOwner,
            Self::Start(StartError::Config(_))
            | Self::Refused(_)
            | Self::HasLog { .. }
            | Self::Recover(_) => Status::Invalid,
            Self::Io { source, .. } => status_of_io(source),
            _ => Status::Storage,
        }
    }
}

impl Coded for store::OpenError {
    fn status(&self) -> Status {
        if let Self::Folder { source, .. } = self { status_of_io(source) } else { Status::Invalid }
    }
}

impl Coded for TierError {
    fn status(&self) -> Status {
        match self {
            TierError::Stopped => Status::Closed,
            TierError::Undecided { .. } => Status::Invalid,
            TierError::NotOwner(_) | TierError::Fenced { .. } => Status::NotOwner,
            // The log retries these too: a key may be replaced, and a mount may return.
            TierError::Store(_) | TierError::Behind { .. } | TierError::StaleStore { .. } => {
                Status::Unavailable
            }
            error if error.is_retryable() => Status::Unavailable,
            _ => Status::Storage,
        }
    }
}

impl Coded for ArchiveError {
    fn status(&self) -> Status {
        match self {
            ArchiveError::Url(error) => error.status(),
            ArchiveError::Store(error) if error.is_retryable() => Status::Unavailable,
            ArchiveError::Empty(_) | ArchiveError::NoSuchPartition(_) => Status::NotFound,
            ArchiveError::Forked => Status::Closed,
            _ => Status::Storage,
        }
    }
}
