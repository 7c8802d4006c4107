//! The steps in which a shard closes.
//!
//! 1. It stores the appends that are queued, or in an appender's buffer, and admits no more. No timeout cuts
//!    this short, except that of a hung disk.
//! 2. Tiered storage, if there is any, uploads them. The background tasks go on meanwhile.
//! 3. It lets those tasks finish the work that is due, until the timeout. A task that fails or lacks space
//!    goes to sleep like one without work, and so delays nothing.
//! 4. It stops the tasks, gives back the WAL space that a small log does not need, and records where the
//!    log ends.

use thalweg_io::Nanos;

use crate::ids::GroupNumber;
use crate::mailbox::closing::{CLOSE_WORK_TIME, Phase};
use crate::maintain::shrink::plan_shrinking;
use crate::maintain::watch::check_before_close;
use crate::planted::{Planted, planted};
use crate::shard::turn::{Lifecycle, Shard};

/// The progress of step 3.
#[derive(Default)]
pub(crate) struct CatchUp {
    deadline: Option<Nanos>,
    /// The manifest's revision and the last durable group when the tasks were last told to look for work.
    woken_at: Option<(u64, GroupNumber)>,
}

impl Shard {
    /// Takes the next step of closing. Call it before each turn, once the mailbox is closing. Returns whether
    /// the shard can be dropped.
    pub(crate) fn wind_down(&mut self) -> bool {
        assert!(self.core.mailbox.is_closing(), "a shard winds down only after its mailbox has closed");
        if self.core.state().halted.is_some() {
            return true;
        }
        self.check_deadline();
        if !self.finish_appends() || self.core.mailbox.closing.phase() < Phase::Closed {
            return false;
        }
        // Queued requests may still need a WAL file, which maintenance prepares.
        if !self.is_quiet() && !planted(Planted::ClosedWhileWriting) {
            return false;
        }
        if self.lifecycle == Lifecycle::Writable {
            plan_shrinking(&self.core);
        }
        if self.core.state().ending.is_out_of_time {
            self.stop_maintenance();
        }
        if self.core.maintenance_tasks.get() > 0 {
            return false;
        }
        if self.committer.needs_marker() {
            self.committer.last_durable = Nanos(0);
            self.committer.mark_if_idle();
        }
        self.committer.in_flight.is_empty() && self.record_close()
    }

    fn check_deadline(&mut self) {
        let closing = &self.core.mailbox.closing;
        // Without a timeout, a long upload must leave retention the time to remove what was uploaded.
        let Some(time) = closing.timeout().or((closing.phase() == Phase::Closed).then_some(CLOSE_WORK_TIME))
        else {
            return;
        };
        let now = self.core.reactor.now();
        let from_now = now.plus_us(time.as_micros() as u64);
        let deadline = self.catch_up.deadline.map_or(from_now, |known| known.min(from_now));
        self.catch_up.deadline = Some(deadline);
        self.core.state_mut().ending.is_out_of_time = now >= deadline;
    }

    /// Returns whether every append is durable or refused.
    fn finish_appends(&mut self) -> bool {
        let mailbox = &self.core.mailbox;
        if mailbox.closing.is_drained() {
            return true;
        }
        self.core.state_mut().close_appenders(self.core.reactor.now());
        if (self.has_commits() || mailbox.has_queued_changes()) && !planted(Planted::ClosedWhileWriting) {
            if planted(Planted::MaintenanceStoppedEarly) {
                self.core.state_mut().ending.is_stopping = true;
            }
            return false;
        }
        assert!(self.core.state().appenders.is_empty(), "no appender outlives the last commit");
        mailbox.closing.set_drained();
        true
    }

    /// Call it after a turn without work, when no task is ready to run. If all are asleep, it has them look
    /// for work, since one may have made some for another. It stops them once that has changed nothing.
    /// Returns whether it did either.
    pub(super) fn catch_up(&mut self) -> bool {
        let core = &self.core;
        let is_waiting = self.catch_up.deadline.is_some() && core.mailbox.closing.phase() == Phase::Closed;
        if !is_waiting || core.is_stopping() {
            return false;
        }
        if core.idle_tasks.get() < core.maintenance_tasks.get() || !self.is_quiet() {
            return false;
        }
        let progress = (core.revision.get(), core.state().wal.durable);
        if self.catch_up.woken_at.replace(progress) == Some(progress) {
            self.stop_maintenance();
        } else {
            core.maintain.notify(usize::MAX);
        }
        true
    }

    fn stop_maintenance(&self) {
        if !std::mem::replace(&mut self.core.state_mut().ending.is_stopping, true) {
            self.core.maintain.notify(usize::MAX);
        }
    }

    /// Records the durable end of the log in the manifest, so that recovery does not mistake a later loss of
    /// that end for a torn write. Returns whether that is done.
    fn record_close(&mut self) -> bool {
        if self.lifecycle != Lifecycle::Writable {
            return true; // all maintenance tasks have ended, including this edit's
        }
        assert!(self.core.is_stopping(), "no task edits the manifest after the mark of a clean close");
        self.lifecycle = Lifecycle::CloseRecorded;
        check_before_close(&self.core);
        if self.core.state().halted.is_some() || planted(Planted::ClosedNoteSkipped) {
            return true;
        }
        self.committer.record_close();
        false
    }
}
