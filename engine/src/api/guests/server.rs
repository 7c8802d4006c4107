//! The owner's side: reads its guests' calls, and sends the replies. It never waits for a guest.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use rustc_hash::{FxHashMap, FxHashSet};
use thalweg_io::socket::{Directory, Listener, Ready};
use thalweg_io::spin::SpinWait;
use thalweg_io::{Nanos, monotonic};

use crate::api::guests::backup::ServedBackup;
use crate::api::guests::channel::{Channel, malformed};
use crate::api::guests::execute::{Replying, execute, execute_append, execute_atomic, unnamed};
use crate::api::guests::member::{Member, Phase};
use crate::api::guests::protocol::{Call, Reply, VERSION};
use crate::api::log::Log;
use crate::ids::PartitionId;
use crate::mailbox::append::Ack;
use crate::mailbox::burst::{burst, burst_blocking};
use crate::mailbox::chain::{Chain, Place};
use crate::mailbox::fetch::{FetchError, ReadLevel};
use crate::mailbox::slot::{poll_for, sleep};

const LISTENER_KEY: u64 = 0;
/// While a guest has left this many bytes unread, it gets no records. They would take memory without bound.
const UNSENT_BYTES_MAX: usize = 4 << 20;
/// The pause after `accept` has failed, for example for a lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long the last replies wait for a guest that does not read them.
const FAREWELL_TIME: Duration = Duration::from_secs(1);
/// After a guest has made this many appends in a row, the server's thread commits them itself.
const STREAK_MIN: u32 = 4;

struct Connection {
    channel: Channel,
    chain: Arc<Chain>,
    is_heir: bool,
    /// The calls in progress that change nothing.
    reads: FxHashMap<u64, Reading>,
    directory: Option<Directory>,
    backup: ServedBackup,
}

/// Dropping it cancels a call.
struct Reading(AbortHandle);

impl Drop for Reading {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A reply, with the key of its connection and the number of its call.
type Addressed = BoxFuture<'static, Option<(u64, u64, Reply)>>;

pub(super) struct Server<'a> {
    log: &'a Log,
    member: &'a Arc<Member>,
    connections: FxHashMap<u64, Connection>,
    last_key: u64,
    /// The calls in progress. A close waits for the changes.
    changes: FuturesUnordered<Addressed>,
    reads: FuturesUnordered<Addressed>,
    /// The connections that may have bytes to send.
    unflushed: Vec<u64>,
    /// The partitions with records that were acknowledged or read before they were durable.
    accepted: FxHashSet<PartitionId>,
    /// The connection of the last calls, and in how many rounds it was the only one.
    streak: (u64, u32),
}

impl<'a> Server<'a> {
    pub(super) fn new(log: &'a Log, member: &'a Arc<Member>) -> Server<'a> {
        Server {
            log,
            member,
            connections: FxHashMap::default(),
            last_key: LISTENER_KEY,
            changes: FuturesUnordered::new(),
            reads: FuturesUnordered::new(),
            unflushed: Vec::new(),
            accepted: FxHashSet::default(),
            streak: (LISTENER_KEY, 0),
        }
    }

    pub(super) fn has_heirs(&self) -> bool {
        self.connections.values().any(|connection| connection.is_heir)
    }

    /// Serves until the process closes the log or exits. A log that has halted is left to an heir.
    pub(super) fn run(&mut self, listener: &Listener, poll_us: u32) {
        let (member, spin, mut ready) = (self.member, SpinWait::new(poll_us), Ready::default());
        let (waker, mut accepts_at) = (Waker::from(member.clone()), Some(Nanos(0)));
        while member.phase() == Phase::Open && !(self.log.ended().is_some() && self.has_heirs()) {
            if accepts_at.is_some_and(|at| at <= monotonic()) {
                accepts_at = member.poller.add(listener, LISTENER_KEY).err().map(|_| pause());
            }
            member.wait(&mut ready, &spin, accepts_at.map(|_| ACCEPT_PAUSE));
            if ready.keys().any(|key| key == LISTENER_KEY)
                && let Err(error) = self.accept(listener)
            {
                tracing::warn!(%error, "cannot accept a guest of the shared log");
                member.poller.remove(listener);
                accepts_at = Some(pause());
            }
            self.receive(&ready);
            self.reply(&mut Context::from_waker(&waker));
        }
        member.poller.remove(listener);
    }

    fn accept(&mut self, listener: &Listener) -> io::Result<()> {
        while let Some(stream) = listener.accept()? {
            self.last_key += 1;
            let mut channel = Channel::new(stream, &self.member.poller, self.last_key)?;
            channel.push(0, &Reply::Welcome { version: VERSION, identity: self.log.identity() });
            let (chain, reads) = (Chain::new(self.log.shards()), FxHashMap::default());
            let backup = ServedBackup::default();
            let connection = Connection { channel, chain, is_heir: false, reads, directory: None, backup };
            self.connections.insert(self.last_key, connection);
            self.unflushed.push(self.last_key);
        }
        Ok(())
    }

    /// Starts the calls that have arrived. Their appends share a commit.
    fn receive(&mut self, ready: &Ready) {
        for key in ready.keys() {
            self.streak = (key, if self.streak.0 == key { self.streak.1.saturating_add(1) } else { 0 });
        }
        // A lone guest saves two wake-ups. With others, this thread must go on reading during the commit.
        let commits_here = self.streak.1 >= STREAK_MIN && self.changes.is_empty();
        let receive_all = || {
            for key in ready.keys() {
                let Some(mut connection) = self.connections.remove(&key) else { continue };
                match self.receive_from(key, &mut connection) {
                    Ok(()) => _ = self.connections.insert(key, connection),
                    Err(error) => tracing::debug!(%error, "a guest has left the shared log"),
                }
                self.unflushed.push(key);
            }
        };
        if commits_here { burst_blocking(receive_all) } else { burst(receive_all) }
    }

    fn receive_from(&mut self, key: u64, from: &mut Connection) -> io::Result<()> {
        from.channel.receive(&mut from.directory)?;
        while let Some((number, call)) = from.channel.take()? {
            let (log, place) = (self.log, Place { chain: from.chain.clone(), call: number });
            let addressed = |replying: Replying| replying.map(move |reply| Some((key, number, reply)));
            let change =
                |replying: Option<Replying>| replying.map(|it| addressed(it).boxed()).ok_or_else(malformed);
            match call {
                Call::Heir => from.is_heir = true,
                Call::Restart => from.chain = Chain::new(log.shards()),
                Call::Cancel => drop(from.reads.remove(&number)),
                Call::EndLinger => log.links().iter().for_each(|link| link.mailbox.end_linger()),
                Call::Ping => from.channel.push(0, &Reply::Done(None)),
                Call::Backup(name) => {
                    let state = from.backup.start(log, &from.channel.stream, from.directory.take(), name);
                    from.channel.push(number, &Reply::Backup(state));
                }
                Call::PollBackup { cancels } => {
                    from.channel.push(number, &Reply::Backup(from.backup.poll(cancels)))
                }
                Call::Append(ack, part) => {
                    self.accepted.extend((ack == Ack::Accepted).then_some(part.partition));
                    self.changes.push(change(execute_append(log, ack, part, place))?);
                }
                Call::AppendAtomic(parts) => self.changes.push(change(execute_atomic(log, parts, place))?),
                call if call.is_change() => self.changes.push(change(Some(execute(log, call, None)))?),
                call => {
                    if let Call::Fetch(fetch) = &call {
                        self.accepted.extend((fetch.level == ReadLevel::Accepted).then_some(fetch.partition));
                    }
                    let (replying, handle) = abortable(addressed(execute(log, call, Some(place))));
                    from.reads.insert(number, Reading(handle));
                    self.reads.push(replying.map(|replied| replied.ok().flatten()).boxed());
                }
            }
        }
        Ok(())
    }

    /// Sends the replies that are ready.
    fn reply(&mut self, context: &mut Context<'_>) {
        // Changes first: a guest must learn of an append before the reply to a later flush.
        for calls in [&mut self.changes, &mut self.reads] {
            while let Poll::Ready(Some(replied)) = calls.poll_next_unpin(context) {
                let Some((key, number, reply)) = replied else { continue };
                let Some(to) = self.connections.get_mut(&key) else { continue };
                to.reads.remove(&number);
                let is_excess = reply.has_records() && to.channel.unsent_bytes() > UNSENT_BYTES_MAX;
                to.channel.push(number, if is_excess { &Reply::Again } else { &reply });
                self.unflushed.push(key);
            }
        }
        self.member.poll_spawned(context);
        self.unflushed.dedup();
        for key in self.unflushed.drain(..) {
            let Some(Connection { channel, .. }) = self.connections.get_mut(&key) else { continue };
            channel.flush();
            channel.watch(&self.member.poller, channel.unsent_bytes() < 2 * UNSENT_BYTES_MAX);
        }
    }

    /// Takes no more calls, completes the changes in progress, and says goodbye. Returns the connections that
    /// have not taken all their replies yet. After `timeout`, the changes are left to the engine's close: on
    /// a full disk, only that ends a cross-shard append.
    pub(super) fn leave(mut self, timeout: Duration) -> Vec<Channel> {
        let log = self.log;
        log.release_held_appends();
        let _flushing = Vec::from_iter(log.links().iter().map(|link| link.mailbox.begin_flush()));
        self.reads.clear();
        let is_durable = async |id: PartitionId| {
            matches!(unnamed(log, id).earlier_appends().await, Ok(_) | Err(FetchError::NoSuchPartition(_)))
        };
        let mut durable = pin!(stream::iter(std::mem::take(&mut self.accepted)).all(is_durable));
        let stored = poll_for(timeout, |context| {
            self.reply(context);
            if self.changes.is_empty() { durable.poll_unpin(context) } else { Poll::Pending }
        });
        // Without a goodbye, a guest counts what it has not seen confirmed as lost.
        let is_clean = stored == Poll::Ready(true) && log.ended().is_none();
        let channels = self.connections.into_values().map(|Connection { mut channel, .. }| {
            self.member.poller.remove(&*channel.stream);
            if is_clean {
                channel.push(0, &Reply::Goodbye);
            }
            channel.flush();
            channel
        });
        channels.filter(|channel| channel.unsent_bytes() > 0).collect()
    }
}

fn pause() -> Nanos {
    monotonic().plus_us(ACCEPT_PAUSE.as_micros() as u64)
}

/// Gives slow guests a moment to take their last replies.
pub(super) fn bid_farewell(mut channels: Vec<Channel>) {
    let start = monotonic();
    while !channels.is_empty() && Duration::from_nanos(monotonic().since(start)) < FAREWELL_TIME {
        sleep(Duration::from_millis(1));
        channels.iter_mut().for_each(Channel::flush);
        channels.retain(|channel| channel.unsent_bytes() > 0);
    }
}
