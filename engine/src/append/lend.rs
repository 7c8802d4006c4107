//! The shard's side of a commit on a caller's thread: when it lends its state, and how it takes it back.

use thalweg_io::{Backend, Nanos, SharedFile};

use crate::append::caller::{Host, Loan};
use crate::append::committer::{Committer, Proof};
use crate::append::formed::{InFlight, Writer};
use crate::read::fetch::serve_deferred;

impl Committer {
    /// Whether the oldest group in flight is a caller's.
    pub(crate) fn waits_for_caller(&self) -> bool {
        matches!(self.in_flight.front(), Some(InFlight { writer: Writer::Caller, .. }))
    }

    pub(crate) fn has_caller_result(&self) -> bool {
        self.waits_for_caller() && self.handover.has_result()
    }

    /// Whether the shard has a write of its own in flight.
    pub(crate) fn is_writing(&self) -> bool {
        self.in_flight.len() > usize::from(self.waits_for_caller())
    }

    /// Whether the shard has nothing queued, and would take the next append at once. A caller that writes
    /// must find its group in the loan, which has room for only one.
    pub(crate) fn can_lend(&self) -> bool {
        let is_idle = self.durable.is_empty() && self.core.state().arrivals.is_empty();
        let has_two_writers = self.waits_for_caller() && self.is_writing();
        let is_paced = self.resume_at() > Nanos(0) || (self.spaces_commits() && !self.admits_early());
        is_idle
            && !has_two_writers
            && !is_paced
            && self.takes_appends_at_once()
            && !self.core.mailbox.is_closing()
    }

    /// Sleeps as the reactor does, and lets callers read meanwhile, and commit if there is a file to share.
    pub(crate) fn park_lending(&mut self, deadline: Option<Nanos>) {
        let Some(file) = self.share_file() else {
            self.lend_for_reads();
            self.core.reactor.park(deadline);
            return self.reclaim();
        };
        let now = self.core.reactor.now();
        // A caller does not wake the shard before its write, which may hang.
        let mut wakes_at = self.watchdog.next_check(now).min(deadline.unwrap_or(Nanos(u64::MAX)));
        if self.waits_for_caller() {
            // Otherwise the caller would wake the shard for the idle marker, after each of its commits.
            wakes_at = wakes_at.min(now.plus_us(self.core.config.wal.idle_marker_delay_us.into()));
        }
        self.core.mailbox.callers.note_shard_priority();
        self.lend(Host::Real(file), wakes_at);
        self.core.reactor.park(Some(wakes_at));
        self.reclaim();
    }

    /// Lets callers fetch from memory until [`reclaim`](Self::reclaim).
    pub(crate) fn lend_for_reads(&mut self) {
        self.core.mailbox.callers.note_shard_priority();
        self.lend(Host::NoFile, Nanos(u64::MAX));
    }

    /// The active WAL file, for callers.
    fn share_file(&mut self) -> Option<SharedFile> {
        if self.core.is_read_only {
            return None;
        }
        let (sequence, id) = self.core.state().wal.active.as_ref().map(|file| (file.sequence, file.id))?;
        if self.shared_file.as_ref().is_none_or(|(shared, _)| *shared != sequence) {
            let file = self.core.reactor.with_backend(|backend| backend.share(id));
            self.shared_file = file.map(|file| (sequence, file));
        }
        self.shared_file.as_ref().map(|(_, file)| file.clone())
    }

    /// Waits for a caller's write in progress, and fails a write that has not started. No write may reach the
    /// disk after the directory is unlocked.
    pub(crate) fn unshare_file(&mut self) {
        if let Some((_, file)) = self.shared_file.take() {
            file.close();
        }
    }

    fn lend(&mut self, host: Host, wakes_at: Nanos) {
        let is_shard_writing = self.is_writing();
        debug_assert!(!(is_shard_writing && self.waits_for_caller()));
        self.handover.lend(Loan {
            pipeline: self.pipeline.take(),
            host,
            stamp: self.stamp(),
            wakes_at,
            has_gatherer: false,
            is_shard_writing,
            in_flight: self.in_flight.pop_front_if(|_| !is_shard_writing).map(|flight| flight.formed),
            submitted: Vec::new(),
            published: Vec::new(),
            state: self.core.state.lend(),
        });
    }

    pub(crate) fn reclaim(&mut self) {
        let reclaimed = self.handover.reclaim();
        let has_panicked = reclaimed.is_err();
        let (Ok(loan) | Err(loan)) = reclaimed;
        let core = self.core.clone();
        core.state.restore(loan.state);
        self.pipeline = loan.pipeline;
        self.in_flight.extend(loan.in_flight.map(|formed| InFlight { writer: Writer::Caller, formed }));
        if !loan.submitted.is_empty() {
            self.note_wal_growth();
            loan.submitted.iter().for_each(|submission| self.record_submission(submission));
            core.metrics.borrow_mut().groups_by_callers += loan.submitted.len() as u64;
            self.proof = Proof::Missing;
        }
        for group in &loan.published {
            core.metrics.borrow_mut().group_published(group);
            self.record_completion(group.is_unwritten, group.submitted..group.durable, group.bytes);
            self.last_durable = group.durable;
        }
        serve_deferred(&core);
        if has_panicked {
            // The caller that panicked will never deliver a result for its group.
            let formed = self.in_flight.pop_front().map(|flight| flight.formed);
            self.stop(formed.unwrap_or_default(), "a caller's thread panicked during a commit");
        }
    }

    /// Plays the part of waiting callers on a simulated disk, which no other thread can use. Their steps run
    /// between the shard's, and one in four finds the shard awake.
    #[cfg(feature = "planted")]
    pub(crate) fn simulate_caller(&mut self) -> bool {
        use crate::append::handover::{Role, Step};

        let core = self.core.clone();
        let completion = self.simulated_write.as_mut().and_then(thalweg_io::Pending::try_take);
        if completion.is_some() {
            self.simulated_write = None;
        }
        let may_begin = self.simulated_write.is_none() && core.mailbox.has_arrivals();
        if !crate::planted::has_simulated_callers() || !(may_begin || completion.is_some()) {
            return false;
        }
        let is_lent = self.can_lend() && !core.reactor.random().is_multiple_of(4);
        if is_lent {
            let (now, wall_ms) = (core.reactor.now(), core.reactor.wall_ms());
            self.lend(Host::Simulated { now, wall_ms }, now);
        }
        let (step, _) = match completion {
            Some(completion) => (Step::Done, self.handover.finish(completion.result.map(drop))),
            None => self.handover.begin(if core.reactor.random().is_multiple_of(3) {
                Role::Admit
            } else {
                Role::Write
            }),
        };
        if let Step::Write((_, write)) = step {
            self.simulated_write = Some(core.reactor.start(write.into_op()));
        }
        if is_lent {
            self.reclaim();
        }
        is_lent
    }
}
