//! The one writer of a partition, whose calls do not allocate, lock or enter the kernel.

mod durability;
mod open;

use std::sync::Arc;

use thalweg_io::fork::Origin;
use thalweg_io::parker::Parker;
use thalweg_io::spsc::Producer;

pub use durability::Durability;
use open::Registration;

use crate::api::memory::BufferAllotment;
use crate::ids::Offset;
use crate::mailbox::Mailbox;
use crate::mailbox::append::AppendError;
use crate::mailbox::appender::AppenderStatus;
use crate::mailbox::slot::block_with;
use crate::record::BorrowedRecord;
use crate::record::entries::{EntrySize, OpenEntry};

/// The one writer of a partition, for many small records from a thread that must not be delayed.
///
/// A call copies its record into a preallocated buffer, and returns its offset at once. It never allocates,
/// takes a lock or reads a clock, and only the first record after idleness makes a system call, to wake the
/// shard. The shard commits the buffer's contents without being asked. The offset is provisional until
/// [`durable_end`](Self::durable_end) has passed it: a crash may lose the record and all after it.
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// # let engine = thalweg::Engine::open(thalweg::Config::small(dir.path()))?;
/// # let ticks = engine.create("ticks", Default::default())?;
/// let mut appender = ticks.appender()?;
/// for price in 0..1000u64 {
///     appender.append(&price.to_le_bytes())?;
/// }
/// assert_eq!(appender.flush()?.0, 1000); // all are durable
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// It leaves no gaps. If the shard refuses a record, as on a full disk, it stores no later one, and all calls
/// return [`AppendError::AppenderStopped`] with the first missing offset. To go on, drop it and open another.
///
/// Dropping it does not wait, and the records in its buffer are still stored, before any later append. If it
/// is dropped without having returned a refusal, that is a loss, which
/// [`Partition::flush`](crate::Partition::flush) and closing the log report.
pub struct Appender {
    buffer: Producer,
    end: Offset,
    /// The limit on a record's [`EntrySize::batch_len_max`].
    len_max: usize,
    /// The record that the caller is serialising in place.
    claim: Option<OpenEntry>,
    status: Arc<AppenderStatus>,
    mailbox: Arc<Mailbox>,
    /// A copy of the mailbox's, whose cache line other threads write to.
    origin: Origin,
    /// A thread's own would be allocated in its first wait.
    parker: Arc<Parker>,
    registration: Registration,
    _memory: BufferAllotment,
}

/// What a call does when the buffer is full.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WhenFull {
    Wait,
    Fail,
}

impl Appender {
    /// Appends bytes, a [`BorrowedRecord`] or a `&Record`, and returns its offset. If the buffer is full, it
    /// waits for a commit.
    ///
    /// # Errors
    /// [`AppendError::BatchTooLarge`] and [`AppendError::KeyRequired`] take no offset, and the appender goes
    /// on. So does [`AppendError::WouldWaitForItself`]. After any other error, it stores nothing more.
    #[inline]
    pub fn append<'a>(&mut self, record: impl Into<BorrowedRecord<'a>>) -> Result<Offset, AppendError> {
        self.write(&record.into(), WhenFull::Wait)
    }

    /// As [`append`](Self::append), but never waits.
    ///
    /// # Errors
    /// Also [`AppendError::BufferFull`], which takes no offset.
    #[inline]
    pub fn try_append<'a>(&mut self, record: impl Into<BorrowedRecord<'a>>) -> Result<Offset, AppendError> {
        self.write(&record.into(), WhenFull::Fail)
    }

    /// Returns `len` bytes of the buffer, into which you serialise a value before you
    /// [`publish`](Self::publish) it. They are not zeroed. The key, the headers and the timestamp are those
    /// of `record`. Another append or claim cancels this one.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let engine = thalweg::Engine::open(thalweg::Config::small(dir.path()))?;
    /// # let mut appender = engine.create("ticks", Default::default())?.appender()?;
    /// let value = appender.claim(Default::default(), 64)?;
    /// value[..8].copy_from_slice(&101.25f64.to_le_bytes());
    /// let offset = appender.publish(8)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`append`](Self::append).
    pub fn claim(&mut self, record: BorrowedRecord<'_>, len: usize) -> Result<&mut [u8], AppendError> {
        self.begin(&record, len, WhenFull::Wait)
    }

    /// As [`claim`](Self::claim), but never waits.
    ///
    /// # Errors
    /// As [`try_append`](Self::try_append).
    pub fn try_claim(&mut self, record: BorrowedRecord<'_>, len: usize) -> Result<&mut [u8], AppendError> {
        self.begin(&record, len, WhenFull::Fail)
    }

    /// Appends the claimed record, with the first `len` of the claimed bytes as its value, and returns its
    /// offset.
    ///
    /// # Errors
    /// [`AppendError::AppenderRefused`] if fewer bytes are claimed, or the error that has stopped the
    /// appender.
    pub fn publish(&mut self, len: usize) -> Result<Offset, AppendError> {
        self.check_running()?;
        let Some(claim) = self.claim.take().filter(|claim| len <= claim.value_len) else {
            let reason = format!("`publish` needs a claim of at least {len} B").into();
            return Err(AppendError::AppenderRefused { partition: self.status.partition, reason });
        };
        let len = claim.finish(self.buffer.claimed(), len);
        self.hand_over(len)
    }

    /// The offset that the next record gets.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The offset after the last durable record. It costs one atomic load.
    #[must_use]
    pub fn durable_end(&self) -> Offset {
        self.status.durable_end()
    }

    /// A handle through which any thread or task waits for records to become durable.
    #[must_use]
    pub fn durability(&self) -> Durability {
        self.registration.durability.clone()
    }

    /// Waits until all appended records are durable, and returns the offset after them. It ends the wait of
    /// `group.linger_us`.
    ///
    /// # Errors
    /// As [`Durability::wait`].
    pub fn flush(&self) -> Result<Offset, AppendError> {
        self.mailbox.check_process()?;
        let _flushing = self.mailbox.begin_flush();
        self.registration.durability.wait_before(self.end)
    }

    /// Flushes, and leaves the partition to other writers.
    ///
    /// # Errors
    /// As [`flush`](Self::flush).
    pub fn close(self) -> Result<Offset, AppendError> {
        self.flush()
    }

    #[inline]
    fn write(&mut self, record: &BorrowedRecord<'_>, when_full: WhenFull) -> Result<Offset, AppendError> {
        let size = EntrySize::of(record);
        self.reserve(record, size, when_full)?;
        size.write(self.buffer.claimed(), record);
        self.hand_over(size.entry_len())
    }

    fn begin(
        &mut self,
        record: &BorrowedRecord<'_>,
        len: usize,
        when_full: WhenFull,
    ) -> Result<&mut [u8], AppendError> {
        let size = EntrySize::with_value(record, len);
        self.reserve(record, size, when_full)?;
        let entry = self.buffer.claimed();
        let claim = self.claim.insert(size.begin(entry, record, len));
        Ok(&mut entry[claim.value()])
    }

    #[inline]
    fn check_running(&self) -> Result<(), AppendError> {
        if self.origin.is_inherited() {
            return Err(AppendError::Forked);
        }
        if self.status.is_stopped() { Err(self.status.receive_error()) } else { Ok(()) }
    }

    /// Checks a record, and claims its place in the buffer.
    #[inline]
    fn reserve(
        &mut self,
        record: &BorrowedRecord<'_>,
        size: EntrySize,
        when_full: WhenFull,
    ) -> Result<(), AppendError> {
        self.claim = None;
        self.check_running()?;
        let partition = self.status.partition;
        if size.batch_len_max() > self.len_max {
            let (size, limit) = (size.batch_len_max() as u64, self.len_max as u32);
            return Err(AppendError::BatchTooLarge { partition, size, limit });
        }
        if record.key.is_none() && self.status.needs_keys() {
            return Err(AppendError::KeyRequired(partition));
        }
        match (claim_or_commit(&mut self.buffer, size.entry_len(), &self.mailbox), when_full) {
            (true, _) => Ok(()),
            (false, WhenFull::Fail) => Err(AppendError::BufferFull(partition)),
            (false, WhenFull::Wait) => self.wait_for_room(size.entry_len()),
        }
    }

    #[cold]
    fn wait_for_room(&mut self, len: usize) -> Result<(), AppendError> {
        let (status, buffer) = (&self.status, &mut self.buffer);
        let has_room = || (status.is_stopped() || claim_or_commit(buffer, len, &self.mailbox)).then_some(());
        block_with(&self.parker, status.wait_for(self.mailbox.driver.get().copied(), has_room))?;
        self.check_running()
    }

    /// Passes the claimed entry to the shard, and returns its offset.
    #[inline]
    fn hand_over(&mut self, len: usize) -> Result<Offset, AppendError> {
        let offset = self.end;
        self.end = offset.plus(1);
        // First, so that the end is never below the durable end.
        self.status.set_end(self.end);
        self.buffer.publish(len);
        if self.mailbox.appenders.doorbell.0.ring(&self.status.bell, self.status.partition.0) {
            self.mailbox.wake();
        }
        if self.status.is_stopped() { self.check_taken(offset) } else { Ok(offset) }
    }

    /// Takes the offset back if the shard has stopped the appender without this record.
    #[cold]
    fn check_taken(&mut self, offset: Offset) -> Result<Offset, AppendError> {
        // A refused record keeps its offset, or a later flush would succeed. The next call reports it.
        if self.status.is_refused() || self.status.missing_from().is_some_and(|from| offset < from) {
            return Ok(offset);
        }
        self.end = offset;
        self.status.set_end(offset);
        Err(self.status.receive_error())
    }
}

/// Claims `len` bytes of the buffer. If it is full, a linger would gather nothing more, and so it ends.
#[inline]
fn claim_or_commit(buffer: &mut Producer, len: usize, mailbox: &Mailbox) -> bool {
    let is_claimed = buffer.claim(len);
    if !is_claimed {
        std::hint::cold_path();
        mailbox.end_linger();
    }
    is_claimed
}

impl std::fmt::Debug for Appender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Appender({}, end {})", self.status.partition, self.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ShardId;
    use crate::{Config, Engine};

    #[test]
    fn a_flush_fails_if_the_shard_refused_a_record_before_its_append_returned() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(Config::small(dir.path())).unwrap();
        let mut appender = engine.create("ticks", Default::default()).unwrap().appender().unwrap();
        // The steps of `hand_over`, with the refusal before its last check.
        let offset = appender.end;
        appender.end = offset.plus(1);
        appender.status.set_end(appender.end);
        appender.status.refuse(offset, &AppendError::OutOfSpace { shard: ShardId(0), backlog: None });
        assert_eq!(appender.check_taken(offset), Ok(offset));

        let error = appender.close().unwrap_err();
        assert!(matches!(error, AppendError::AppenderStopped { missing_from, .. } if missing_from == offset));
        engine.close().unwrap();
    }
}
