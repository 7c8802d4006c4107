//! A log and a state machine together.

use std::io::{Read, Write};

use bytes::Bytes;

#[cfg(any(feature = "openraft", feature = "raft-rs"))]
use crate::backlog::Backlog;
use crate::planted::{Planted, planted};
use crate::{Applied, Entry, EntryType, Error, GroupLog, Result, Snapshot};

/// Entries that recovery applies at a time, bytes.
const RECOVERY_BYTES: u64 = 1 << 20;

/// Writes the state of a machine as it was when this was made, on any thread.
pub type SnapshotSource = Box<dyn FnOnce(&mut dyn Write) -> Result<()> + Send>;

/// A replicated state machine.
///
/// It stores its [`Applied`] position atomically with its state. It need not sync either: after a crash,
/// [`Storage`] brings it from wherever it is to the commit index. One that keeps nothing starts from the
/// snapshot.
pub trait Application: Send + 'static {
    /// How far it has come; none before the first entry.
    ///
    /// # Errors
    /// Its own.
    fn applied(&self) -> Result<Option<Applied>>;

    /// Applies commands in order, and moves to `applied`, all or nothing. Returns one response for each.
    /// There may be no commands, when only the position moves.
    ///
    /// # Errors
    /// Its own, which stop the node. A command that it rejects gets a response that says so, the same on
    /// every node.
    fn apply(&mut self, commands: &[Entry], applied: &Applied) -> Result<Vec<Bytes>>;

    /// Captures its present state. Entries may be applied while the source is written.
    ///
    /// # Errors
    /// Its own.
    fn snapshot(&self) -> Result<SnapshotSource>;

    /// Replaces its state by a snapshot's, all or nothing. It reads `data` to its end, where the checksum is
    /// verified.
    ///
    /// # Errors
    /// Its own, and those of `data`.
    fn restore(&mut self, data: &mut dyn Read, applied: &Applied) -> Result<()>;

    /// Checks that [`restore`](Self::restore) could read another node's snapshot, before that replaces the
    /// log. Without this check, a snapshot that it can't read also fails every later opening.
    ///
    /// # Errors
    /// As [`restore`](Self::restore).
    fn check_snapshot(&self, _data: &mut dyn Read) -> Result<()> {
        Ok(())
    }

    /// Makes its state durable, if it keeps any.
    ///
    /// # Errors
    /// Its own.
    fn sync(&mut self) -> Result<()> {
        Ok(())
    }
}

impl Application for Box<dyn Application> {
    fn applied(&self) -> Result<Option<Applied>> {
        (**self).applied()
    }

    fn apply(&mut self, commands: &[Entry], applied: &Applied) -> Result<Vec<Bytes>> {
        (**self).apply(commands, applied)
    }

    fn snapshot(&self) -> Result<SnapshotSource> {
        (**self).snapshot()
    }

    fn restore(&mut self, data: &mut dyn Read, applied: &Applied) -> Result<()> {
        (**self).restore(data, applied)
    }

    fn check_snapshot(&self, data: &mut dyn Read) -> Result<()> {
        (**self).check_snapshot(data)
    }

    fn sync(&mut self) -> Result<()> {
        (**self).sync()
    }
}

/// A group's log and its state machine. Each committed entry is applied exactly once, and no other.
pub struct Storage<A> {
    log: GroupLog,
    application: A,
    applied: Option<Applied>,
    #[cfg(any(feature = "openraft", feature = "raft-rs"))]
    pub(crate) backlog: Backlog,
}

impl<A: Application> Storage<A> {
    /// Recovers: restores the snapshot if the machine is behind it, and
    /// [applies what is committed](Self::apply_committed).
    ///
    /// # Errors
    /// The log's and the machine's; [`Error::Compacted`] if entries that the machine needs are gone.
    pub fn open(log: GroupLog, application: A) -> Result<Storage<A>> {
        let mut storage = Storage {
            applied: application.applied()?,
            log,
            application,
            #[cfg(any(feature = "openraft", feature = "raft-rs"))]
            backlog: Backlog::default(),
        };
        if let Some(snapshot) = storage.log.snapshot().filter(|it| !storage.has_applied(it.applied().index)) {
            storage.restore(&snapshot)?;
        }
        // The commit index is stored lazily, so the machine may know more.
        if let Some(applied) = &storage.applied
            && storage.log.term(applied.index).is_ok_and(|term| term == applied.term)
        {
            storage.log.set_commit(applied.index)?;
        }
        storage.apply_committed()?;
        Ok(storage)
    }

    /// The log.
    pub fn log(&self) -> &GroupLog {
        &self.log
    }

    /// The state machine, for queries.
    pub fn application(&self) -> &A {
        &self.application
    }

    /// How far the state machine has come.
    pub fn applied(&self) -> Option<&Applied> {
        self.applied.as_ref()
    }

    pub(crate) fn has_applied(&self, index: u64) -> bool {
        self.applied.as_ref().is_some_and(|applied| applied.index >= index)
    }

    fn next_index(&self) -> u64 {
        // A log that starts later was compacted.
        self.applied.as_ref().map_or(self.log.first_index().min(1), |applied| applied.index + 1)
    }

    /// Applies the committed entries that are not applied yet, up to the first change of members, which only
    /// the consensus library can interpret.
    ///
    /// # Errors
    /// The log's and the machine's.
    pub fn apply_committed(&mut self) -> Result<()> {
        let commit = self.log.hard_state().commit;
        while commit > 0 && self.next_index() <= commit {
            let entries = self.log.entries(self.next_index()..commit + 1, RECOVERY_BYTES)?;
            let normal = entries.iter().take_while(|entry| entry.entry_type == EntryType::Normal).count();
            self.apply(&entries[..normal], None)?;
            if normal < entries.len() {
                break;
            }
        }
        Ok(())
    }

    /// Applies consecutive committed entries, and skips those that are applied already. `membership` gives
    /// the members after them, if they change. Returns a response for each entry, empty if it ran no command.
    ///
    /// # Errors
    /// [`Error::InvalidIndex`] for a gap, or an entry beyond the commit index; the machine's.
    pub fn apply(&mut self, entries: &[Entry], membership: Option<Bytes>) -> Result<Vec<Bytes>> {
        let commit = self.log.hard_state().commit;
        let new = entries.iter().skip_while(|entry| self.has_applied(entry.index));
        for (expected, entry) in (self.next_index()..).zip(new) {
            if entry.index != expected {
                return Err(Error::invalid_index(
                    entry.index,
                    format!("entry {expected} must be applied next"),
                ));
            }
            if entry.index > commit && !planted(Planted::ApplyPastCommit) {
                return Err(Error::invalid_index(entry.index, format!("the commit index is only {commit}")));
            }
        }
        self.apply_unchecked(entries, membership)
    }

    /// As [`apply`](Self::apply), for a library that may commit entries before this log has them.
    pub(crate) fn apply_unchecked(
        &mut self,
        entries: &[Entry],
        membership: Option<Bytes>,
    ) -> Result<Vec<Bytes>> {
        let mut responses = vec![Bytes::new(); entries.len()];
        let Some(last) = entries.last().filter(|last| !self.has_applied(last.index)) else {
            return Ok(responses);
        };
        let runs = |entry: &Entry| entry.is_command() && !self.has_applied(entry.index);
        let (places, commands): (Vec<_>, Vec<_>) =
            entries.iter().cloned().enumerate().filter(|(_, entry)| runs(entry)).unzip();
        let membership =
            membership.or_else(|| self.applied.as_ref().map(|applied| applied.membership.clone()));
        let applied = Applied::new(last.term, last.index, membership.unwrap_or_default());
        let given = self.application.apply(&commands, &applied)?;
        self.applied = Some(applied);
        #[cfg(any(feature = "openraft", feature = "raft-rs"))]
        self.backlog.extend(entries, self.log.first_index());
        if given.len() != commands.len() {
            return Err(Error::application(format!(
                "{} responses to {} commands",
                given.len(),
                commands.len()
            )));
        }
        places.into_iter().zip(given).for_each(|(place, response)| responses[place] = response);
        Ok(responses)
    }

    /// Syncs the machine and captures its state. The task writes the snapshot, while entries are applied.
    ///
    /// # Errors
    /// [`Error::Refused`] before the first entry; the machine's.
    pub fn start_snapshot(&mut self) -> Result<SnapshotTask> {
        let applied =
            self.applied.clone().ok_or_else(|| Error::Refused("nothing is applied yet".to_owned()))?;
        self.application.sync()?;
        Ok(SnapshotTask { log: self.log.clone(), applied, source: self.application.snapshot()? })
    }

    /// Takes a snapshot, and compacts the log except for the last `entries_kept` entries that it includes.
    ///
    /// # Errors
    /// The log's and the machine's.
    pub fn take_snapshot(&mut self, entries_kept: u64) -> Result<Snapshot> {
        let snapshot = self.start_snapshot()?.run()?;
        if let Some(index) = snapshot.applied().index.checked_sub(entries_kept) {
            self.log.compact(index)?;
        }
        Ok(snapshot)
    }

    /// Takes another node's snapshot: checks and saves it, then restores the machine unless that is further.
    ///
    /// # Errors
    /// The log's and the machine's.
    pub fn install_snapshot(&mut self, snapshot: &Snapshot) -> Result<()> {
        self.application.check_snapshot(&mut snapshot.reader())?;
        self.log.save_snapshot(snapshot)?;
        if self.has_applied(snapshot.applied().index) { Ok(()) } else { self.restore(snapshot) }
    }

    fn restore(&mut self, snapshot: &Snapshot) -> Result<()> {
        let mut reader = snapshot.reader();
        self.application.restore(&mut reader, snapshot.applied())?;
        self.applied = Some(snapshot.applied().clone());
        // A machine that stopped reading early has not seen the checksum.
        Ok(std::io::copy(&mut reader, &mut std::io::sink()).map(drop)?)
    }

    /// Makes the log and the machine durable, so that the next opening has nothing to apply.
    ///
    /// # Errors
    /// The log's and the machine's.
    pub fn sync(&mut self) -> Result<()> {
        self.log.sync()?;
        self.application.sync()
    }

    /// The log and the machine.
    pub fn into_parts(self) -> (GroupLog, A) {
        (self.log, self.application)
    }

    #[cfg(feature = "openraft")]
    pub(crate) fn boxed(self) -> Storage<Box<dyn Application>> {
        let Storage { log, application, applied, backlog } = self;
        Storage { log, application: Box::new(application), applied, backlog }
    }
}

/// A snapshot that is captured and not written yet.
#[must_use = "the snapshot is written by `run`"]
pub struct SnapshotTask {
    log: GroupLog,
    applied: Applied,
    source: SnapshotSource,
}

impl SnapshotTask {
    /// Writes and saves the snapshot. Returns the group's snapshot, which may be a newer one by then.
    ///
    /// # Errors
    /// The log's and the machine's.
    pub fn run(self) -> Result<Snapshot> {
        let mut writer = self.log.snapshot_writer()?;
        (self.source)(&mut writer)?;
        let snapshot = writer.finish(self.applied)?;
        match self.log.save_snapshot(&snapshot) {
            Ok(()) => Ok(snapshot),
            Err(error) => {
                self.log.snapshot().filter(|it| it.applied().index > snapshot.applied().index).ok_or(error)
            }
        }
    }
}
