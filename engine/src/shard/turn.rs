//! One turn of a shard: the whole of its life is this, in a loop.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use thalweg_io::{Backend, Nanos};

use crate::append::group::Assigned;
use crate::append::persist::{Formed, InFlight};
use crate::mailbox::append::{AppendError, Appended};
use crate::mailbox::fetch::ReadFrom;
use crate::mailbox::request::{Arrival, Queued};
use crate::mailbox::{Mailbox, Request};
use crate::planted::{Planted, planted};
use crate::shard::polling::Polling;
use crate::shard::watchdog::{Look, Patience};
use crate::state::Core;

/// Requests taken from the mailbox in one turn.
const DRAIN_MAX: usize = 1024;
/// Steps of background tasks in one turn; a step is at most a few tens of microseconds.
const TASK_STEPS_MAX: usize = 4;
/// Bytes waiting that are worth a second group in flight.
const PIPELINE_BYTES_MIN: u64 = 64 << 10;

/// A shard, owned by whoever calls [`turn`](Shard::turn).
pub(crate) struct Shard<B: Backend> {
    pub(crate) core: Rc<Core<B>>,
    pub(crate) in_flight: VecDeque<InFlight<B>>,
    /// Durable, and waiting for the other parts of joint appends.
    pub(crate) durable: VecDeque<Formed>,
    /// When the last group became durable.
    pub(crate) last_durable: Nanos,
    /// Whether the last group is an idle marker, so that all before it is provably durable.
    pub(crate) witnessed: bool,
    /// Whether a group waits for a WAL file, and maintenance has been told.
    pub(crate) starved: bool,
    /// Whether the next group waits for room.
    pub(crate) held_up: bool,
    /// Whether there was none, and appends are refused.
    pub(crate) full: bool,
    /// Whether the log was opened read-only: appends and changes of the catalog are refused.
    pub(crate) read_only: bool,
    /// Whether the manifest has been told, or is being told, that the log is closed.
    pub(crate) closed_noted: bool,
    pub(crate) polling: RefCell<Polling>,
    pub(crate) patience: Patience,
    /// Kept to be used again.
    pub(crate) assigned: Vec<Assigned>,
    pub(crate) formed_pool: Vec<Formed>,
}

impl<B: Backend> Shard<B> {
    pub(crate) fn new(core: Rc<Core<B>>) -> Shard<B> {
        let last_durable = core.reactor.now();
        let polling = RefCell::new(Polling::new(core.config.threads.poll_us));
        let patience = Patience::new(core.config.commit.stuck_ms);
        Shard {
            core,
            in_flight: VecDeque::new(),
            durable: VecDeque::new(),
            last_durable,
            witnessed: true,
            starved: false,
            held_up: false,
            full: false,
            read_only: false,
            closed_noted: false,
            polling,
            patience,
            assigned: Vec::new(),
            formed_pool: Vec::new(),
        }
    }

    /// Takes what has arrived, moves everything one step on, hands the kernel what is new. Never
    /// blocks. Returns whether there was anything to do.
    pub(crate) fn turn(&mut self) -> bool {
        let mut busy = self.core.reactor.poll_io();
        let now = self.core.reactor.now();
        let (reaped, drained, ended) = (self.reap(), self.drain(now), self.wait_for_the_device(now));
        if reaped || ended {
            self.awake();
        }
        busy |= reaped || drained || ended;
        if self.start_group() {
            self.polling.borrow_mut().sent();
            busy = true;
        }
        busy |= self.core.reactor.run_tasks(TASK_STEPS_MAX) > 0;
        busy |= self.core.reactor.poll_io();
        busy
    }

    /// Moves requests from the mailbox to where they wait.
    fn drain(&mut self, now: Nanos) -> bool {
        let core = self.core.clone();
        let (mut drained, mut pressing) = (0, false);
        while drained < DRAIN_MAX && self.takes_arrivals() {
            let Some(request) = core.mailbox.receive() else { break };
            drained += 1;
            pressing |= self.take(request, now);
        }
        for _ in 0..DRAIN_MAX {
            let Some(request) = core.mailbox.receive_read() else { break };
            drained += 1;
            pressing |= self.take(request, now);
        }
        if drained > 0 {
            core.mailbox.release(0);
        }
        if pressing {
            self.awake();
        }
        drained > 0
    }

    /// Stops the shard if the device has not answered for `commit.stuck_ms`. What is on its way may be
    /// stored or not: its callers are told so, instead of waiting for ever.
    fn wait_for_the_device(&mut self, now: Nanos) -> bool {
        let Some(oldest) = self.in_flight.front() else { return false };
        let group = oldest.formed.number;
        match self.patience.look(group, now) {
            Look::Waits => false,
            Look::Overdue => {
                self.core.metrics.borrow_mut().groups_overdue += 1;
                let (shard, ms) = (self.core.shard.0, self.patience.overdue_ms());
                tracing::warn!(shard, %group, ms, "the device has not answered for a group");
                false
            }
            Look::Stuck => {
                let Some(InFlight { formed, .. }) = self.in_flight.pop_front() else { return false };
                let ms = self.core.config.commit.stuck_ms;
                self.stop(
                    formed,
                    &format!("group {group}: no answer from the device for {ms} ms (commit.stuck_ms)"),
                );
                true
            }
        }
    }

    /// What has arrived waits in the mailbox, whose bound its senders feel, rather than in here.
    pub(crate) fn takes_arrivals(&self) -> bool {
        // Without room they are refused at once, but for those that make some.
        self.full || self.core.state().arrival_bytes < u64::from(self.core.config.group.bytes_max) * 2
    }

    /// Returns whether somebody waits for it who counts microseconds: a shard stays awake for the next of
    /// those only, not for what goes to the history or comes from there.
    fn take(&mut self, request: Request, now: Nanos) -> bool {
        match request {
            Request::Append(request) => self.arrive(Arrival::Append(request), now),
            Request::Control(request) => self.arrive(Arrival::Control(request), now),
            Request::Fetch(request) if request.from == ReadFrom::Latest => {
                let is_next = self.core.state().arrivals.is_empty();
                match is_next {
                    true => self.core.answer_latest(&request),
                    false => self.arrive(Arrival::Latest(request), now),
                }
            }
            Request::Fetch(request) => {
                let for_history = request.for_history;
                return self.core.fetch(request) && !for_history;
            }
            Request::Query(request) => self.core.answer(request),
        }
        true
    }

    /// Queues something for the next group.
    pub(crate) fn arrive(&mut self, arrival: Arrival, now: Nanos) {
        let mut state = self.core.state_mut();
        if let Some(error) = state.halt_error() {
            drop(state);
            let budget = arrival.refuse(error);
            self.core.mailbox.release(budget);
            return;
        }
        if self.read_only {
            drop(state);
            let budget = arrival.reject(AppendError::ReadOnly, self.core.mailbox.losses());
            self.core.mailbox.release(budget);
            return;
        }
        state.arrival_bytes += arrival.bytes_max();
        state.arrivals.push_back(Queued { arrival, since: now });
    }

    /// Forms and sends the next group, if it is time.
    fn start_group(&mut self) -> bool {
        let core = self.core.clone();
        let config = &core.config.group;
        let (waiting, oldest, halted) = {
            let state = core.state();
            (state.arrival_bytes, state.arrivals.front().map(|queued| queued.since), state.halted.is_some())
        };
        if halted {
            return false;
        }
        if core.state().roll_wanted && self.in_flight.is_empty() && self.durable.is_empty() {
            self.roll_by_age();
        }
        let Some(oldest) = oldest else {
            if self.full && core.state().no_room().is_none() {
                self.set_full(None);
            }
            return self.witness();
        };
        if self.in_flight.len() >= config.in_flight_max as usize {
            return false;
        }
        if let Some(last) = self.in_flight.back() {
            // The file's header travels with its first group; nothing may overtake it.
            if last.formed.opens_file || waiting < PIPELINE_BYTES_MIN {
                return false;
            }
        }
        let lingering = core.reactor.now().since(oldest) < u64::from(config.linger_us) * 1000;
        if lingering && waiting < u64::from(config.bytes_max) {
            self.held_up = false;
            return false;
        }
        let (first, has_reserve, is_joint) = {
            let state = core.state();
            let front = state.arrivals.front().map(|queued| &queued.arrival);
            let is = |what: fn(&Arrival) -> bool| front.is_some_and(what);
            (front.map_or(0, Arrival::bytes_max), is(Arrival::has_reserve), is(Arrival::is_joint))
        };
        if is_joint && let Some(error) = self.follows_a_loss() {
            // Other shards may have stored their parts: only stopping takes those back. Earlier groups first.
            if self.in_flight.is_empty() {
                core.halt(&format!("an atomic append over several shards can't be stored: {error}"));
            }
            return self.in_flight.is_empty();
        }
        let room = self.make_room(first, waiting, has_reserve);
        self.held_up = !matches!(room, Room::Yes);
        match room {
            Room::Yes => {
                // The next one might find the reserve used up.
                let lacking = core.state().no_room().filter(|_| is_joint);
                if lacking.is_some() || (self.full && !has_reserve) {
                    self.set_full(lacking);
                }
                self.form_and_send()
            }
            Room::Later => false,
            Room::None(error) => self.refuse_for_room(&error),
        }
    }

    /// Leaves the active WAL file, so that what is in it can be sealed.
    fn roll_by_age(&self) {
        let (salt, now_ms) = (self.core.reactor.random(), self.core.reactor.wall_ms());
        let mut state = self.core.state_mut();
        state.roll_wanted = false;
        // A file that nothing was written to since is not worth a new life.
        let due = state.wal.active.as_ref().is_some_and(|active| active.batch_bytes > 0);
        // Without a spare that is ready it is asked for again: nobody is woken to ask at once.
        if due && state.wal.roll(salt, now_ms) {
            self.core.maintain.notify(usize::MAX);
        }
    }

    /// Steps 1 to 4 for as much of what waits as one group takes.
    fn form_and_send(&mut self) -> bool {
        let core = self.core.clone();
        let mut formed = self.formed_pool.pop().unwrap_or_default();
        formed.started_at = core.reactor.now();
        let mut assigned = std::mem::take(&mut self.assigned);
        let reserve = core.state().control_reserve();
        let [room, reserved_room] = [reserve, 0].map(|reserve| self.group_room(reserve));
        let mut refused_budget = 0;
        let mut taken = 0u32;
        loop {
            let mut state = core.state_mut();
            let Some(queued) = state.arrivals.front() else { break };
            let bytes = queued.arrival.bytes_max();
            // A group that is cut for one joint append would take another with it.
            let second =
                queued.arrival.is_joint() && formed.spans_shards() && !planted(Planted::PartsShareGroup);
            let room = if queued.arrival.has_reserve() { reserved_room } else { room };
            let fenced =
                taken > 0 && queued.arrival.is_joint() && self.loss_before(&queued.arrival).is_some();
            if second || fenced || (taken > 0 && formed.bytes_max + bytes > room) {
                break;
            }
            let Some(queued) = state.arrivals.pop_front() else { break };
            state.arrival_bytes -= bytes;
            drop(state);
            taken += 1;
            formed.oldest.get_or_insert(queued.since);
            match queued.arrival {
                Arrival::Control(request) => {
                    formed.bytes_max += bytes;
                    self.take_control(request, &mut formed);
                }
                Arrival::Append(request) => match self.admit(&request) {
                    Ok(()) => {
                        formed.bytes_max += bytes;
                        self.take_append(request, &mut assigned, &mut formed);
                    }
                    Err(refusal) => {
                        refused_budget += request.budget;
                        request.refuse_with(refusal);
                    }
                },
                Arrival::Latest(request) => core.answer_latest(&request),
            }
        }
        if refused_budget > 0 {
            core.mailbox.release(refused_budget);
        }
        if formed.is_empty() {
            self.formed_pool.push(formed.recycle());
        } else {
            self.group_and_send(&mut assigned, formed);
        }
        assigned.clear();
        self.assigned = assigned;
        taken > 0
    }

    /// Ends background work at its next step, and proves the last group durable. Returns whether
    /// the shard can be dropped without leaving anything undone.
    pub(crate) fn wind_down(&mut self) -> bool {
        if self.core.state().halted.is_some() {
            return true;
        }
        // What is queued may still need a WAL file, which maintenance prepares.
        if !self.is_quiet() && !planted(Planted::ClosedWhileWriting) {
            return false;
        }
        if !self.core.state().closing {
            self.core.state_mut().closing = true;
            self.core.maintain.notify(usize::MAX);
        }
        if self.core.maintenance_tasks.get() > 0 {
            return false;
        }
        if self.unproven() {
            self.last_durable = Nanos(0);
            self.witness();
        }
        self.in_flight.is_empty() && self.note_closed()
    }

    /// Notes in the manifest how far the log was durable, so that losing its end later is no torn
    /// write. Returns whether that is done.
    fn note_closed(&mut self) -> bool {
        if std::mem::replace(&mut self.closed_noted, true) || self.read_only {
            return true; // no maintenance task is left, this one included
        }
        self.core.check_before_close();
        if self.core.state().halted.is_some() || planted(Planted::ClosedNoteSkipped) {
            return true;
        }
        self.note_durable();
        false
    }

    /// Has the manifest say how far the log is durable now.
    pub(crate) fn note_durable(&self) {
        let core = self.core.clone();
        let durable = core.state().wal.durable;
        core.maintenance_tasks.set(core.maintenance_tasks.get() + 1);
        self.core.reactor.spawn(async move {
            core.note_durable(durable).await;
            core.task_ended();
        });
    }

    /// The shard's mailbox.
    pub(crate) fn mailbox(&self) -> &Arc<Mailbox> {
        &self.core.mailbox
    }

    /// Whether nothing is on its way to the disk.
    pub(crate) fn is_quiet(&self) -> bool {
        self.in_flight.is_empty()
            && self.durable.is_empty()
            && self.core.state().arrivals.is_empty()
            && self.core.mailbox.is_empty()
    }
}

impl<B: Backend> Drop for Shard<B> {
    fn drop(&mut self) {
        let error = match std::thread::panicking() {
            true => AppendError::Halted { shard: self.core.shard, reason: "its thread panicked".into() },
            false => AppendError::Closed,
        };
        let unqueued = self.core.mailbox.has_arrivals();
        self.core.mailbox.end(error.clone());
        for formed in self.in_flight.drain(..).map(|flight| flight.formed).chain(self.durable.drain(..)) {
            formed.fail(&error);
        }
        let mut state = self.core.state_mut();
        let arrivals = std::mem::take(&mut state.arrivals);
        let waiting = std::mem::take(&mut state.waiting);
        let queued = std::mem::take(&mut state.disk_queue);
        drop(state);
        if arrivals.iter().any(|queued| matches!(queued.arrival, Arrival::Append(_))) || unqueued {
            tracing::warn!(
                shard = self.core.shard.0,
                "dropped without `close`: queued requests are not stored"
            );
        }
        for queued in arrivals {
            queued.arrival.refuse(error.clone());
        }
        waiting.into_values().flatten().chain(queued).for_each(|fetch| fetch.refuse(&error));
        // Tasks hold the core, which holds the reactor that holds the tasks.
        self.core.reactor.shutdown();
    }
}

/// Whether the next group has a place in the WAL and in the tail cache.
pub(crate) enum Room {
    Yes,
    /// A file is being prepared or sealed, or readers let go of a chunk soon.
    Later,
    /// No WAL file is free, and none will be for a while.
    None(AppendError),
}

/// The offsets of one request's parts.
pub(crate) type AppendedParts = smallvec::SmallVec<[Appended; 1]>;
