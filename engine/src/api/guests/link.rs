//! A guest's connection to its owner: what it has sent, and what becomes of that when the owner ends.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustc_hash::FxHashMap;
use thalweg_io::mutex::lock;
use thalweg_io::socket::Stream;
use thalweg_io::{Nanos, monotonic};

use crate::api::guests::channel::{Channel, malformed};
use crate::api::guests::guest::Guest;
use crate::api::guests::protocol::{Call, Reply, SentPart};
use crate::api::guests::task::{Task, of_owner};
use crate::config::Config;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::Mailbox;
use crate::mailbox::append::{Ack, AppendError, Appended};
use crate::mailbox::fetch::FetchError;
use crate::mailbox::refusal::{Destination, Refusal};
use crate::metrics::PublishedGroup;

/// The most bytes of appends in flight, apart from the last. It bounds the owner's memory for a guest.
const IN_FLIGHT_BYTES_MAX: u64 = 16 << 20;
/// Consecutive appends travel as one up to this size, as they would share a batch in a shard.
const RUN_BYTES_MAX: u64 = 16 << 10;
/// A silent owner is pinged after the I/O timeout divided by this number.
const PING_DIVISOR: u64 = 8;
/// Cancelled reads are swept when this many calls are in flight, and then whenever the number has doubled.
const SWEEP_AT_MIN: usize = 64;
const SPARE_TASKS_MAX: usize = 8192;

/// The tasks of one call. Only appends that travel as one are several.
type Run = Vec<Task>;

pub(super) struct Link {
    mailboxes: Vec<Arc<Mailbox>>,
    timeout_ns: u64,
    run_bytes_max: u64,
    channel: Option<Channel>,
    next_number: u64,
    /// The tasks to send, in two lanes, so that reads go on while appends wait.
    changes: VecDeque<Task>,
    reads: VecDeque<Task>,
    /// An empty list to swap with the queue's.
    spare: Vec<Task>,
    sent: BTreeMap<u64, Run>,
    /// The chained calls that must be sent again. No change is sent until the others have their replies.
    returned: BTreeMap<u64, Run>,
    /// The chained tasks in `sent`, and their bytes.
    in_flight: (usize, u64),
    /// The most chained tasks in flight. It starts again at 1 after a refusal, or a series of refusals would
    /// return all later appends each time.
    window: usize,
    /// The end of the acknowledged records that are not known to be durable.
    unconfirmed: FxHashMap<PartitionId, Offset>,
    sweep_at: usize,
    /// Since when tasks have waited without a word from the owner.
    quiet_since: Option<Nanos>,
    pinged_at: Option<Nanos>,
    /// Set from a timeout until the owner speaks again. Nothing more is sent meanwhile.
    is_silent: bool,
    /// Whether a caller waits on the socket, in place of the thread.
    has_reader: bool,
}

impl Link {
    pub(super) fn new(mailboxes: Vec<Arc<Mailbox>>, config: &Config) -> Link {
        Link {
            mailboxes,
            timeout_ns: u64::from(config.commit.io_timeout_ms) * 1_000_000,
            run_bytes_max: RUN_BYTES_MAX.min(config.limits.batch_bytes_max.into()),
            channel: None,
            next_number: 1,
            changes: VecDeque::new(),
            reads: VecDeque::new(),
            spare: Vec::new(),
            sent: BTreeMap::new(),
            returned: BTreeMap::new(),
            in_flight: (0, 0),
            window: usize::MAX,
            unconfirmed: FxHashMap::default(),
            sweep_at: SWEEP_AT_MIN,
            quiet_since: None,
            pinged_at: None,
            is_silent: false,
            has_reader: false,
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.channel.is_some()
    }

    /// Goes on with an owner that has sent its welcome.
    pub(super) fn connect(&mut self, guest: &Guest, channel: Channel) {
        (self.channel, self.quiet_since, self.pinged_at, self.is_silent) = (Some(channel), None, None, false);
        self.reads.extend(guest.tail_bytes.get().map(|bytes| Task::unanswered(Call::ShareTail(*bytes))));
        self.take_replies(guest, Ok(()));
    }

    /// Sends a call that gets no reply.
    pub(super) fn tell(&mut self, call: &Call) {
        self.channel.iter_mut().for_each(|channel| channel.push(0, call));
    }

    fn mailbox(&self, partition: PartitionId) -> &Arc<Mailbox> {
        &self.mailboxes[partition.0 as usize % self.mailboxes.len()]
    }

    fn mailbox_of(&self, task: &Task) -> &Mailbox {
        self.mailbox(task.parts().first().map_or(PartitionId(0), |part| part.partition))
    }

    fn fail(&self, guest: &Guest, tasks: Run, error: &AppendError) {
        guest.backlog.remove(&tasks);
        for task in tasks {
            let mailbox = self.mailbox_of(&task);
            task.fail(error.clone(), Some(mailbox));
        }
    }

    fn is_idle(&self) -> bool {
        self.sent.is_empty() && self.returned.is_empty() && self.changes.is_empty() && self.reads.is_empty()
    }

    /// Whether any change has yet to become durable or to fail.
    pub(super) fn has_changes(&self) -> bool {
        let in_flight = self.sent.values().chain(self.returned.values()).flatten();
        !self.unconfirmed.is_empty() || self.changes.iter().chain(in_flight).any(Task::is_change)
    }

    /// Takes the queued tasks, and sends those that may go now.
    pub(super) fn send(&mut self, guest: &Guest) {
        let mut queued = std::mem::take(&mut self.spare);
        std::mem::swap(&mut queued, &mut lock(&guest.queue).tasks);
        queued.drain(..).for_each(|task| self.lane(&task).push_back(task));
        queued.shrink_to(SPARE_TASKS_MAX);
        self.spare = queued;
        self.send_taken(guest);
    }

    fn lane(&mut self, task: &Task) -> &mut VecDeque<Task> {
        if task.is_chained() || task.is_change() { &mut self.changes } else { &mut self.reads }
    }

    fn send_taken(&mut self, guest: &Guest) {
        if self.channel.is_some() && !self.is_silent {
            while let Some(task) = self.reads.pop_front() {
                self.send_run(vec![task]);
            }
            if !self.returned.is_empty() && self.in_flight.0 == 0 {
                let returned = std::mem::take(&mut self.returned);
                returned.into_values().flatten().rev().for_each(|task| self.changes.push_front(task));
                self.window = 1;
                self.tell(&Call::Restart);
            }
            while let Some(run) = self.next_run(guest) {
                self.send_run(run);
            }
            if self.sent.len() >= self.sweep_at {
                self.sweep();
            }
        }
        self.channel.iter_mut().for_each(Channel::flush);
    }

    /// The next change, with the appends that can travel with it.
    fn next_run(&mut self, guest: &Guest) -> Option<Run> {
        let first = loop {
            let (count, bytes) = self.in_flight;
            let has_room = self.returned.is_empty() && count < self.window && bytes < IN_FLIGHT_BYTES_MAX;
            let task = self.changes.pop_front_if(|_| has_room)?;
            match task.check_losses(self.mailbox_of(&task)) {
                Ok(()) => break task,
                Err(error) => self.fail(guest, vec![task], &error),
            }
        };
        let Some(key) = run_key(&first) else { return Some(vec![first]) };
        let (mut bytes, mailbox) = (first.bytes(), self.mailbox(key.0));
        let joining = self.changes.iter().take(self.window - self.in_flight.0 - 1).take_while(|task| {
            bytes += task.bytes();
            bytes <= self.run_bytes_max && run_key(task) == Some(key) && task.check_losses(mailbox).is_ok()
        });
        let count = joining.count();
        Some(std::iter::once(first).chain(self.changes.drain(..count)).collect())
    }

    fn send_run(&mut self, mut run: Run) {
        let (channel, number) = (self.channel.as_mut().expect("the link is connected"), self.next_number);
        let (first, others) = run.split_first_mut().expect("a run has a task");
        match first {
            Task::Append(request) => {
                let mut part = SentPart::of(&request.parts[0]);
                others.iter().for_each(|task| part.add(&task.parts()[0].batch));
                channel.push(number, &Call::Append(request.ack, part));
            }
            Task::Atomic(request) => {
                channel.push(number, &Call::AppendAtomic(request.parts.iter().map(SentPart::of).collect()));
            }
            Task::Call(asked) => {
                channel.directory = asked.directory.take().or(channel.directory.take());
                channel.push(number, &asked.call);
            }
        }
        if let Some(part) = first.parts().first() {
            self.mailbox(part.partition).forecast.set_busy(true, monotonic());
        }
        if run[0].is_chained() {
            self.in_flight.0 += run.len();
            self.in_flight.1 += run.iter().map(Task::bytes).sum::<u64>();
        }
        self.next_number += 1;
        self.sent.insert(number, run);
    }

    /// Cancels the waiting fetches whose readers have gone.
    fn sweep(&mut self) {
        let channel = self.channel.as_mut().expect("the link is connected");
        let unwanted = self.sent.extract_if(.., |_, run| !run[0].is_wanted() && !run[0].is_chained());
        unwanted.for_each(|(number, _)| channel.push(number, &Call::Cancel));
        self.sweep_at = SWEEP_AT_MIN.max(2 * self.sent.len());
    }

    /// Reads from the socket once, and responds to the callers.
    pub(super) fn receive(&mut self, guest: &Guest) {
        match self.channel.as_mut().map(|channel| channel.receive(&mut None)) {
            None | Some(Ok(false)) => {}
            Some(received) => self.take_replies(guest, received.map(drop)),
        }
    }

    fn take_replies(&mut self, guest: &Guest, mut result: io::Result<()>) {
        (self.quiet_since, self.pinged_at, self.is_silent) = (None, None, false);
        let before = self.in_flight.1;
        while let (Ok(()), Some(channel)) = (&result, &mut self.channel) {
            result = match channel.take() {
                Ok(None) => break,
                Ok(Some((_, Reply::Goodbye))) => return self.disconnect(guest),
                Ok(Some((number, reply))) => self.take_reply(guest, number, reply),
                Err(error) => Err(error),
            };
        }
        self.measure(before - self.in_flight.1);
        if let Err(error) = result {
            tracing::warn!(%error, "the owner of the shared log has ended without closing it");
            guest.owners_lost.fetch_add(1, Ordering::Relaxed);
            let changes = self.sent.extract_if(.., |_, run| run[0].is_change()).collect();
            self.give_up(
                guest,
                changes,
                &AppendError::OwnerLost("it has ended without closing the log".into()),
            );
            self.disconnect(guest);
        }
    }

    /// Shows the forecast of [`within`](crate::PreparedAppend::within) a commit of `bytes`.
    fn measure(&self, bytes: u64) {
        let now = monotonic();
        for forecast in self.mailboxes.iter().map(|mailbox| &mailbox.forecast) {
            if let Some(since) = forecast.busy_since().filter(|_| bytes > 0) {
                forecast.published(&PublishedGroup::round_trip(bytes, since, now));
            }
            forecast.set_busy(forecast.is_busy() && self.in_flight.1 > 0, now);
        }
    }

    fn take_reply(&mut self, guest: &Guest, number: u64, reply: Reply) -> io::Result<()> {
        let Some(sent) = self.sent.get(&number) else { return Ok(()) }; // It was cancelled, or has timed out.
        let is_valid = match &reply {
            Reply::Appended(Ok(appended)) => appended.len() == sent[0].parts().len() && !appended.is_empty(),
            Reply::Appended(Err(_)) | Reply::Again => true,
            _ => sent[0].as_call().is_some(),
        };
        let mut run = is_valid.then(|| self.sent.remove(&number)).flatten().ok_or_else(malformed)?;
        if run[0].is_chained() {
            self.in_flight.0 -= run.len();
            self.in_flight.1 -= run.iter().map(Task::bytes).sum::<u64>();
        }
        match reply {
            Reply::Again if !run[0].is_chained() => self.reads.extend(run),
            Reply::Again => _ = self.returned.insert(number, run),
            Reply::Appended(Ok(appended)) => self.acknowledge(guest, run, &appended),
            Reply::Appended(Err(error)) => match of_owner(error) {
                // The error may be for any of the appends, so each is tried alone.
                error if run.len() > 1 && !matches!(error, AppendError::OwnerLost(_)) => {
                    self.returned.insert(number, run);
                }
                error => self.fail(guest, run, &error),
            },
            reply => {
                let Some(Task::Call(asked)) = run.pop() else { unreachable!("the reply is valid") };
                self.note(&asked.call, &reply);
                asked.responder.into_iter().zip([reply]).for_each(|(to, reply)| to.respond(Ok(reply)));
            }
        }
        Ok(())
    }

    fn acknowledge(&mut self, guest: &Guest, run: Run, appended: &[Appended]) {
        guest.backlog.remove(&run);
        self.window = self.window.saturating_add(run.len());
        let Task::Append(request) = &run[0] else {
            return run.into_iter().for_each(|it| it.acknowledge(appended));
        };
        let partition = request.parts[0].partition;
        if request.ack == Ack::Accepted
            && self.unconfirmed.insert(partition, appended[0].end_offset()).is_none()
        {
            self.reads.push_back(Task::unanswered(Call::Confirm(partition)));
        }
        let mut base_offset = appended[0].base_offset;
        for task in run {
            let count = task.parts()[0].batch.count();
            task.acknowledge(&[Appended { base_offset, count }]);
            base_offset += u64::from(count);
        }
    }

    /// Learns from a reply which records are durable, and which partitions are gone.
    fn note(&mut self, call: &Call, reply: &Reply) {
        let (partition, durable_end) = match (call, reply) {
            (Call::Fetch(fetch), Reply::Found(found)) => {
                (fetch.partition, found.as_ref().map(|found| found.durable_end).map_err(Clone::clone))
            }
            (Call::Confirm(id), Reply::Durable(end)) => (*id, end.clone()),
            (Call::Delete(..), Reply::Changed(Ok(id))) => (*id, Err(FetchError::NoSuchPartition(*id))),
            _ => return,
        };
        let (awaited, is_confirmation) = (self.unconfirmed.get(&partition), matches!(call, Call::Confirm(_)));
        match durable_end {
            Err(FetchError::NoSuchPartition(_)) => self.mailbox(partition).losses().forget(&partition),
            Ok(end) if awaited.is_none_or(|awaited| *awaited <= end) => {}
            _ if !is_confirmation || awaited.is_none() => return,
            Ok(_) => return self.reads.push_back(Task::unanswered(Call::Confirm(partition))),
            Err(error) => self.lose(partition, &AppendError::OwnerLost(error.to_string().into())),
        }
        self.unconfirmed.remove(&partition);
    }

    /// Records that acknowledged records of the partition may be missing.
    fn lose(&self, partition: PartitionId, error: &AppendError) {
        let (shard, losses) = (self.mailbox(partition).shard(), self.mailbox(partition).losses().clone());
        drop(Refusal::by_shard(error, &[Destination { epoch: losses.epoch(), losses, shard, partition }]));
    }

    /// Fails `calls`, and loses the records that are not known to be durable.
    fn give_up(&mut self, guest: &Guest, calls: BTreeMap<u64, Run>, error: &AppendError) {
        std::mem::take(&mut self.unconfirmed).into_keys().for_each(|partition| self.lose(partition, error));
        calls.into_values().for_each(|run| self.fail(guest, run, error));
    }

    /// Leaves the calls in flight to the next owner, in their order.
    fn disconnect(&mut self, guest: &Guest) {
        self.returned.append(&mut self.sent);
        let tasks = std::mem::take(&mut self.returned).into_values().flatten().rev();
        tasks.for_each(|task| self.lane(&task).push_front(task));
        if let Some(channel) = self.channel.take() {
            // A caller may still hold the socket.
            guest.member.poller.remove(&*channel.stream);
        }
        self.unconfirmed.clear();
        self.in_flight = (0, 0);
        self.measure(0);
    }

    /// Fails all tasks that the link has taken.
    pub(super) fn fail_all(&mut self, guest: &Guest, error: &AppendError) {
        let mut calls = std::mem::take(&mut self.sent);
        calls.append(&mut self.returned);
        calls.insert(u64::MAX, self.take_unsent());
        self.give_up(guest, calls, error);
        (self.in_flight, self.quiet_since, self.pinged_at) = ((0, 0), None, None);
        self.measure(0);
    }

    /// Fails the tasks that are left when the log has closed.
    pub(super) fn close(mut self, guest: &Guest) {
        self.channel = None;
        self.send(guest);
        self.fail_all(guest, &AppendError::Closed);
    }

    pub(super) fn take_unsent(&mut self) -> Run {
        self.reads.drain(..).chain(self.changes.drain(..)).collect()
    }

    /// Pings a quiet owner, and fails all tasks if it stays quiet. Returns when to call this again.
    pub(super) fn check_owner(&mut self, guest: &Guest) -> Option<Duration> {
        let (now, patience) = (monotonic(), self.timeout_ns / PING_DIVISOR);
        if self.is_idle() {
            (self.quiet_since, self.pinged_at) = (None, None);
            return None;
        }
        let quiet_ns = now.since(*self.quiet_since.get_or_insert(now));
        if quiet_ns < patience {
            return Some(Duration::from_nanos(patience - quiet_ns));
        }
        if self.pinged_at.is_none() && self.channel.is_some() && !self.is_silent {
            self.sweep();
            self.tell(&Call::Ping);
            // The owner may hold this guest's appends for uploads, and a trim or a deletion can end that.
            let (appends, controls): (VecDeque<_>, _) = self.changes.drain(..).partition(Task::is_chained);
            self.changes = appends;
            controls.into_iter().for_each(|task| self.send_run(vec![task]));
        }
        // Count from the ping, because this process may have been stopped itself.
        let left = (self.timeout_ns - patience).saturating_sub(now.since(*self.pinged_at.get_or_insert(now)));
        if left == 0 {
            let what =
                if self.channel.is_some() { "it has not responded" } else { "no process has taken over" };
            let reason = format!("{what} for {} ms (commit.io_timeout_ms)", self.timeout_ns / 1_000_000);
            self.fail_all(guest, &AppendError::OwnerLost(reason.into()));
            self.is_silent = true;
        }
        Some(Duration::from_nanos(left))
    }

    /// Prepares the thread's wait. While nothing is in flight, it leaves the socket to blocking callers.
    pub(super) fn watch(&mut self, guest: &Guest) {
        let needs_replies = !self.sent.is_empty() || self.is_silent;
        if let Some(channel) = &mut self.channel {
            channel.flush();
            channel.watch(&guest.member.poller, !self.has_reader && (needs_replies || channel.is_watched()));
        }
    }

    pub(super) fn has_reader(&self) -> bool {
        self.has_reader
    }

    /// Gives a caller the socket to wait on, and the number of its call. None if others wait too, or if the
    /// call has not been sent whole.
    pub(super) fn begin_reading(&mut self, guest: &Guest) -> Option<(Arc<Stream>, u64)> {
        let (last, run) = self.sent.last_key_value()?;
        let is_alone = !self.has_reader && run[0].is_chained() && self.in_flight.0 == run.len();
        let channel = self.channel.as_mut().filter(|channel| is_alone && channel.unsent_bytes() == 0)?;
        channel.watch(&guest.member.poller, false);
        self.has_reader = true;
        Some((channel.stream.clone(), *last))
    }

    pub(super) fn awaits(&self, number: u64) -> bool {
        self.sent.contains_key(&number)
    }

    /// Returns whether the link needs its thread.
    pub(super) fn end_reading(&mut self) -> bool {
        self.has_reader = false;
        !self.is_idle() || self.channel.is_none() || self.is_silent
    }
}

/// Appends with the same key can travel as one.
fn run_key(task: &Task) -> Option<(PartitionId, Ack)> {
    let Task::Append(request) = task else { return None };
    let part = &request.parts[0];
    (part.expected.is_none() && part.batch.can_share()).then_some((part.partition, request.ack))
}
