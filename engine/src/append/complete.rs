//! Step 5: handle the end of a commit group's write: success, failure or timeout.

use std::ops::Range;

use thalweg_io::Nanos;

use crate::append::committer::{Committer, NextGroup};
use crate::append::formed::{Formed, InFlight, Writer};
use crate::append::pipeline::Pipeline;
use crate::append::planted;
use crate::append::watchdog::{IoStatus, Watched};
use crate::planted::{Planted, planted};
use crate::scheduler::{Completed, Origin};
use crate::state::State;

impl Pipeline {
    /// Records that the write of the oldest group in flight succeeded at `now`.
    pub(super) fn mark_durable(&mut self, state: &mut State, formed: &Formed, now: Nanos) {
        let last = state.wal.durable;
        assert!((last..=last.next()).contains(&formed.number), "groups become durable in order, with no gap");
        state.wal.durable = formed.number;
        self.mailbox.progress.committed(now.since(formed.formed_at), formed.bytes);
        let queued = state.arrivals.len() + self.mailbox.arrival_count();
        let has_appended = || state.appenders.have_records(&self.mailbox.appenders.doorbell.0);
        self.spacing.commit_ended(queued > 0 || self.open.is_some() || has_appended());
        self.gathering.release(formed.callers(), queued, now.since(formed.formed_at), now);
        if let Some(active) = &mut state.wal.active
            && formed.bytes >= state.wal.large_bytes
        {
            active.large_writes_ns += now.since(formed.formed_at);
        }
    }
}

impl Committer {
    /// Takes completed writes, in order, and publishes what they made durable.
    pub(crate) fn reap(&mut self) -> bool {
        let mut busy = false;
        if planted(Planted::GroupsAckedOutOfOrder) {
            self.in_flight.rotate_left(usize::from(self.in_flight.len() > 1));
        }
        while let Some(flight) = self.in_flight.front_mut() {
            let result = match &mut flight.writer {
                Writer::Shard(pending) => pending.try_take().map(|completion| completion.result.map(drop)),
                Writer::Caller => self.handover.take_result(),
            };
            let Some(result) = result else { break };
            let Some(InFlight { formed, .. }) = self.in_flight.pop_front() else { break };
            busy = true;
            if let Err(error) = result {
                let Some(formed) = planted::ignore_failed_write(self, formed) else { continue };
                let reason = format!("writing commit group {} failed: {error}", formed.number);
                self.stop(formed, &reason);
                return true;
            }
            self.flushed(formed);
        }
        busy | self.publish_decided()
    }

    /// Marks a group as durable, and queues it for publishing.
    pub(crate) fn flushed(&mut self, mut formed: Formed) {
        self.last_durable = self.core.reactor.now();
        self.pipeline.mark_durable(&mut self.core.state_mut(), &formed, self.last_durable);
        let took_ns = self.last_durable.since(formed.formed_at);
        self.core.polling.borrow_mut().committed(took_ns);
        if formed.is_overlapped {
            self.overlap.record(took_ns, self.core.scheduler.budget().estimate.latency_ns, self.last_durable);
        }
        self.record_completion(formed.is_unwritten, formed.formed_at..self.last_durable, formed.bytes);
        if planted(Planted::PartAnnouncedEarly) {
            formed.announce();
        }
        self.durable.push_back(formed);
    }

    /// Tells the I/O scheduler how long a commit took.
    pub(super) fn record_completion(&self, is_unwritten: bool, time: Range<Nanos>, bytes: u64) {
        let origin = if is_unwritten { Origin::UnwrittenCommit } else { Origin::Commit };
        self.core.scheduler.completed(&Completed { origin, start: time.start, end: time.end, bytes });
    }

    /// Stops the shard if appends have waited for the same I/O for `commit.io_timeout_ms`. The groups in
    /// flight may or may not be stored. Their callers get an error that says so, instead of waiting forever.
    pub(crate) fn check_io_timeout(&mut self, now: Nanos) -> bool {
        let watched = self.watched();
        let (shard, ms) = (self.core.shard.0, self.watchdog.slow_ms());
        match (self.watchdog.check(watched, now), watched) {
            (IoStatus::Pending, _) | (_, None) => {}
            (IoStatus::Slow, Some(Watched::Group(group))) => {
                self.core.metrics.borrow_mut().groups_overdue += 1;
                tracing::warn!(
                    shard,
                    %group,
                    ms,
                    "a commit is slow to complete; check the device's health and load"
                );
            }
            (IoStatus::Slow, Some(Watched::Operation(_))) => {
                tracing::warn!(shard, ms, "appends wait for slow I/O; check the device's health and load");
            }
            (IoStatus::TimedOut, Some(watched)) => {
                let what = match watched {
                    Watched::Group(group) => format!("commit group {group}"),
                    Watched::Operation(_) => "background work that appends wait for".to_owned(),
                };
                let formed = self.in_flight.pop_front().map(|flight| flight.formed).unwrap_or_default();
                let ms = self.core.config.commit.io_timeout_ms;
                self.stop(formed, &format!("{what}: I/O timed out after {ms} ms (commit.io_timeout_ms)"));
                return true;
            }
        }
        false
    }

    /// The I/O that appends are waiting for.
    fn watched(&self) -> Option<Watched> {
        if let Some(oldest) = self.in_flight.front() {
            return Some(Watched::Group(oldest.formed.number));
        }
        let is_held_up = self.next_group == NextGroup::Blocked || self.extending.is_some();
        let are_waiting = is_held_up && !self.core.state().arrivals.is_empty();
        are_waiting.then(|| self.core.reactor.oldest_in_flight()).flatten().map(Watched::Operation)
    }

    /// Halts the shard, and fails `formed` and all other unpublished groups.
    pub(crate) fn stop(&mut self, formed: Formed, reason: &str) {
        self.core.halt(reason);
        let Some(error) = self.core.state().halt_error() else { return };
        let mut budget = 0;
        let in_flight = self.in_flight.drain(..).map(|flight| flight.formed);
        for formed in std::iter::once(formed).chain(self.durable.drain(..)).chain(in_flight) {
            budget += formed.budget;
            formed.fail(&error);
        }
        self.core.mailbox.release(budget);
        self.fail_open();
    }
}
