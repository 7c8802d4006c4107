//! What a shard does when a turn found no work: poll again, or sleep.

use thalweg_io::Nanos;

use crate::append::committer::NextGroup;
use crate::append::formed::Formed;
use crate::shard::turn::{Lifecycle, Shard};

impl Shard {
    /// Whether the mailbox holds a request that the shard can take now.
    fn has_mail(&self) -> bool {
        let mailbox = &self.core.mailbox;
        mailbox.has_reads() || (mailbox.has_arrivals() && self.takes_arrivals())
    }

    /// Whether another thread has left work for the shard. If not, any later work wakes it.
    pub(crate) fn has_more(&self) -> bool {
        let committer = &self.committer;
        self.has_mail()
            || self.can_publish()
            || committer.has_vote_result()
            || committer.has_caller_result()
            || committer.watch_appenders()
    }

    /// Tells the polling heuristic that the shard has found work.
    pub(crate) fn awake(&self) {
        let mut polling = self.core.polling.borrow_mut();
        if polling.is_idle() {
            polling.worked(self.core.reactor.now());
        }
    }

    /// Whether polling again is better than sleeping. If so, this has yielded the core to other threads.
    fn polls_again(&self) -> bool {
        let (reactor, mut polling) = (&self.core.reactor, self.core.polling.borrow_mut());
        let before = reactor.now();
        let is_gathering = self.committer.gathers_until().is_some_and(|until| before < until);
        // An early reader waits for the next record, and not for the commit.
        let has_early_readers = !self.core.state().early.is_empty();
        let pays = (has_early_readers && polling.pays(before, false))
            || polling.pays(before, is_gathering || !self.committer.in_flight.is_empty());
        if !pays || !reactor.yield_core() {
            return false;
        }
        polling.yielded(before, reactor.now());
        true
    }

    /// Yields the core between the steps of a task that compresses or unpacks beside commits. A commit may
    /// complete in a kernel thread of this core, which would otherwise wait for the end of a time slice.
    pub(super) fn yield_between_long_steps(&self) {
        let (reactor, mut polling) = (&self.core.reactor, self.core.polling.borrow_mut());
        let before = reactor.now();
        if self.core.scheduler.commit_bytes() > 0 && polling.may_yield(before) && reactor.yield_core() {
            polling.yielded(before, reactor.now());
        }
    }

    /// The time at which a parked shard must wake, not counting its tasks' timers.
    pub(crate) fn deadline(&self) -> Option<Nanos> {
        let state = self.core.state();
        let device = self
            .committer
            .in_flight
            .front()
            .map(|oldest| self.committer.watchdog.next_check(oldest.formed.formed_at));
        if state.halted.is_some() {
            return device;
        }
        let device = device.or(self.committer.watchdog.next_operation_check());
        let linger = state.arrivals.front().filter(|_| self.committer.in_flight.is_empty());
        let linger = linger.map(|queued| queued.since.plus_us(self.committer.linger_us()));
        let held_until = self.committer.resume_at().max(self.committer.gathers_until().unwrap_or_default());
        let held_until = held_until.max(self.committer.starts_at.unwrap_or_default());
        let linger = linger.map(|until| until.max(held_until));
        // A group that waits for space needs no timer: the task that frees space wakes the shard.
        let linger = linger.filter(|_| self.committer.next_group == NextGroup::Ready);
        let has_group = !self.committer.in_flight.is_empty() || self.committer.has_open_group();
        let idle = self.committer.needs_marker() && !has_group && state.arrivals.is_empty();
        let marker = idle.then(|| {
            self.committer.last_durable.plus_us(u64::from(self.core.config.wal.idle_marker_delay_us))
        });
        linger.into_iter().chain(self.committer.starts_at).chain(marker).chain(device).min()
    }

    /// Sleeps until there may be work. Returns at once if the shard should poll instead, or if `woken`
    /// reports work. `woken` is called after the shard has announced that it sleeps, so any later work wakes
    /// it.
    pub(crate) fn park_unless(&self, woken: impl FnOnce() -> bool) {
        if self.polls_again() {
            return;
        }
        let wake = self.core.reactor.wake();
        wake.prepare();
        if !self.has_more() && !woken() {
            self.core.reactor.park(self.deadline());
        }
        wake.finish();
    }

    /// As [`park_unless`](Self::park_unless), and lets callers read and commit while the shard sleeps.
    pub(crate) fn lend_unless(&mut self, woken: impl FnOnce() -> bool) {
        // Callers cannot commit while the shard polls. While it writes, they can only admit appends.
        let (committer, mailbox) = (&self.committer, &self.core.mailbox);
        let is_useful = !committer.is_writing() || committer.admits_early();
        if self.lifecycle == Lifecycle::CloseRecorded || !is_useful || !committer.can_lend() {
            return self.park_unless(woken);
        }
        let has_callers = committer.waits_for_caller() || mailbox.callers.take_hint();
        if !has_callers && self.polls_again() {
            return;
        }
        let wake = self.core.reactor.wake();
        wake.prepare();
        if !self.has_more() && !woken() {
            let deadline = self.deadline();
            self.committer.park_lending(deadline);
        }
        wake.finish();
    }

    /// Runs `sleep`, and lets callers fetch from the memory of these read-only shards meanwhile.
    pub(crate) fn lend_all(shards: &mut [Shard], sleep: impl FnOnce()) {
        shards.iter_mut().for_each(|shard| shard.committer.lend_for_reads());
        sleep();
        shards.iter_mut().for_each(|shard| shard.committer.reclaim());
    }

    /// As [`park_unless`](Self::park_unless), inside the caller's executor. If there is more work, it only
    /// yields to the executor once.
    pub(crate) async fn idle_unless(&self, woken: impl FnOnce() -> bool) {
        let wake = self.core.reactor.wake();
        wake.prepare();
        let more = self.has_more() || woken();
        let deadline = if more { Some(Nanos(0)) } else { self.deadline() };
        self.core.reactor.idle(deadline).await;
        wake.finish();
    }

    /// Whether the oldest durable group can be published, because its atomic appends are settled.
    fn can_publish(&self) -> bool {
        let settled = |formed: &Formed| formed.atomics.iter().all(|(part, _)| part.atomic.is_settled());
        self.committer.durable.front().is_some_and(settled)
    }
}
