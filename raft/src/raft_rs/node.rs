//! A raft-rs node, and the driver that stores, sends and applies what it produces.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{self, Message, MessageType};
use raft::{ProgressState, RawNode, SnapshotStatus, StateRole};
use raft_proto::ConfChangeI;
use serde::{Deserialize, Serialize};

use crate::backlog::CATCH_UP_BYTES_MAX;
use crate::encoding::{decode, encode};
use crate::identity::Identity;
use crate::planted::{Planted, planted};
use crate::raft_rs::claims;
use crate::raft_rs::convert::to_stored;
use crate::raft_rs::envelope::{Envelope, Transport};
use crate::raft_rs::followers::Followers;
use crate::raft_rs::members::{CHANGE_BYTES_MAX, FOUNDED_AT, decode_change, decode_members, encode_members};
use crate::raft_rs::store::Store;
use crate::{Application, Entry, EntryType, Error, HardState, Result, Snapshot, Storage};

/// A read is given up if no leader has confirmed it within so many election timeouts.
const READ_ELECTIONS_MAX: usize = 30;

/// The settings of a [`Node`].
#[derive(Clone)]
#[non_exhaustive]
pub struct NodeConfig {
    /// raft-rs's own settings. The node sets `applied`.
    pub raft: raft::Config,
    /// The node takes a snapshot after this many entries. It does nothing else meanwhile. Default: 10,000.
    pub snapshot_entries: u64,
    /// The entries that compaction leaves for followers that are a little behind. Default: 1,000.
    pub entries_kept: u64,
    /// A leader also keeps the entries that a responding follower needs, until their sizes exceed this. It
    /// then warns, and sends that follower a snapshot. Default: 1 GiB.
    pub catch_up_bytes_max: u64,
    /// A leader sends a snapshot again if the follower has not answered after this many ticks. Default: 600.
    pub snapshot_timeout_ticks: u64,
    /// Tells this run's requests from those of the node's earlier runs. Default: random.
    pub incarnation: u64,
}

impl NodeConfig {
    /// Defaults for node `id`, which must not be 0: with pre-vote and quorum checks, a heartbeat each tick,
    /// and an election after 10 to 19 ticks of silence.
    #[must_use]
    pub fn new(id: u64) -> NodeConfig {
        let raft = raft::Config {
            id,
            election_tick: 10,
            heartbeat_tick: 1,
            pre_vote: true,
            check_quorum: true,
            max_size_per_msg: 1 << 20,
            max_committed_size_per_ready: 4 << 20,
            max_uncommitted_size: 256 << 20,
            ..raft::Config::default()
        };
        let incarnation = RandomState::new().hash_one(id);
        NodeConfig {
            raft,
            snapshot_entries: 10_000,
            entries_kept: 1000,
            catch_up_bytes_max: CATCH_UP_BYTES_MAX,
            snapshot_timeout_ticks: 600,
            incarnation,
        }
    }
}

/// Names a proposal or a read, uniquely in the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId {
    node: u64,
    incarnation: u64,
    sequence: u64,
}

/// The end of one of this node's requests. A request that the network loses has none: use a timeout.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A proposal was applied, with this response; an empty one for a change of members.
    Applied(RequestId, Bytes),
    /// A change of members was committed, but is impossible for this reason.
    Rejected(RequestId, String),
    /// The state machine now has every write that ended before the read began.
    Readable(RequestId),
}

impl Event {
    /// The request that has ended.
    #[must_use]
    pub fn request(&self) -> RequestId {
        let (Event::Applied(id, _) | Event::Rejected(id, _) | Event::Readable(id)) = self;
        *id
    }
}

/// A node at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// Its id.
    pub id: u64,
    /// Its term.
    pub term: u64,
    /// The leader of that term, if it knows one.
    pub leader: Option<u64>,
    /// The highest index that it knows to be committed.
    pub commit: u64,
    /// The highest index that it has applied.
    pub applied: u64,
    /// The voters, ascending; during a joint change those before and after.
    pub voters: Vec<u64>,
    /// The members without a vote, ascending.
    pub learners: Vec<u64>,
}

/// One member of a Raft group. Call [`ready`](Self::ready) after any of the methods that change it.
pub struct Node<A> {
    raw: RawNode<Store>,
    storage: Storage<A>,
    config: NodeConfig,
    last_request: RequestId,
    /// The snapshot that raft-rs has accepted, until the next `ready` installs it.
    received: Option<Snapshot>,
    /// The reads that have no index yet, and the ticks left for each.
    unconfirmed: Vec<(usize, RequestId)>,
    /// The other reads, and the index that each waits for.
    reads: Vec<(u64, RequestId)>,
    /// The ticks left for each follower that was sent a snapshot.
    snapshots_sent: BTreeMap<u64, u64>,
    followers: Followers,
    identity: Identity,
    /// After a failure, raft-rs is ahead of the storage.
    has_failed: bool,
}

fn refused(error: raft::Error) -> Error {
    match error {
        raft::Error::ProposalDropped => Error::Refused("there is no leader, or it is overloaded".to_owned()),
        error => Error::Refused(error.to_string()),
    }
}

impl<A: Application> Node<A> {
    /// Starts a node from its storage. A founding member's must be [bootstrapped](super::bootstrap); that of
    /// a node that joins is empty.
    ///
    /// # Errors
    /// [`Error::Refused`] for invalid settings; [`Error::InvalidIndex`] if the machine is ahead of the log;
    /// the storage's.
    pub fn new(mut config: NodeConfig, storage: Storage<A>) -> Result<Node<A>> {
        let applied = storage.applied().cloned().unwrap_or_default();
        if applied.index > storage.log().hard_state().commit {
            return Err(Error::invalid_index(
                applied.index,
                "the state machine has applied an entry that the log lacks",
            ));
        }
        config.raft.applied = applied.index;
        config.raft.validate().map_err(refused)?;
        let store = Store::new(storage.log().clone(), decode_members(&applied.membership)?);
        let raw = RawNode::new(&config.raft, store, &slog::Logger::root(slog::Discard, slog::o!()))
            .map_err(refused)?;
        let last_request = RequestId { node: config.raft.id, incarnation: config.incarnation, sequence: 0 };
        let (reads, snapshots_sent) = (Vec::new(), BTreeMap::new());
        let node = Node {
            identity: Identity::start(storage.log().clone(), FOUNDED_AT),
            raw,
            storage,
            config,
            last_request,
            received: None,
            unconfirmed: Vec::new(),
            reads,
            snapshots_sent,
            followers: Followers::default(),
            has_failed: false,
        };
        // Before any other write: the entries that it kept as a leader may have filled the disk.
        node.compact(false).map(|()| node)
    }

    /// The log and the state machine.
    pub fn storage(&self) -> &Storage<A> {
        &self.storage
    }

    /// The leader, if this node knows one.
    pub fn leader(&self) -> Option<u64> {
        Some(self.raw.raft.leader_id).filter(|id| *id != raft::INVALID_ID)
    }

    /// Its term, progress and members.
    pub fn status(&self) -> Status {
        let (raft, members) = (&self.raw.raft, self.raw.raft.prs().conf());
        let sorted = |ids: Vec<u64>| Vec::from_iter(std::collections::BTreeSet::from_iter(ids));
        Status {
            id: raft.id,
            term: raft.term,
            leader: self.leader(),
            commit: raft.raft_log.committed,
            applied: self.applied_index(),
            voters: sorted(members.voters().ids().iter().collect()),
            learners: sorted(members.learners().iter().copied().collect()),
        }
    }

    fn applied_index(&self) -> u64 {
        self.storage.applied().map_or(0, |applied| applied.index)
    }

    fn next_request(&mut self) -> (RequestId, Vec<u8>) {
        self.last_request.sequence += 1;
        (self.last_request, encode(&self.last_request).into())
    }

    fn own_request(&self, context: &[u8]) -> Option<RequestId> {
        let is_own = |id: &RequestId| RequestId { sequence: id.sequence, ..self.last_request } == *id;
        decode("a request id", context).ok().filter(is_own)
    }

    /// Proposes a command; a follower forwards it to the leader.
    ///
    /// # Errors
    /// [`Error::Refused`] without a leader; [`Error::TooLarge`].
    pub fn propose(&mut self, command: impl Into<Bytes>) -> Result<RequestId> {
        let (command, (id, context)) = (command.into(), self.next_request());
        let limit = self.storage.log().entry_bytes_max() - context.len() as u64;
        Error::check_size("a command", command.len() as u64, limit)?;
        self.raw.propose(context, command.into()).map_err(refused).map(|()| id)
    }

    /// Proposes a `ConfChange` or a `ConfChangeV2`. The leader drops it while another is not applied yet.
    ///
    /// # Errors
    /// As [`propose`](Self::propose).
    pub fn propose_conf_change(&mut self, change: impl ConfChangeI) -> Result<RequestId> {
        let bytes =
            change.as_v1().map_or_else(|| change.as_v2().compute_size(), |change| change.compute_size());
        Error::check_size("a change of members", bytes.into(), CHANGE_BYTES_MAX)?;
        let (id, context) = self.next_request();
        self.raw.propose_conf_change(context, change).map_err(refused).map(|()| id)
    }

    /// Starts a linearizable read, which writes nothing. It ends with [`Event::Readable`].
    ///
    /// # Errors
    /// [`Error::Refused`] without a leader.
    pub fn read(&mut self) -> Result<RequestId> {
        self.leader().ok_or_else(|| refused(raft::Error::ProposalDropped))?;
        let (id, context) = self.next_request();
        self.raw.read_index(context);
        self.unconfirmed.push((READ_ELECTIONS_MAX * self.config.raft.election_tick, id));
        Ok(id)
    }

    /// Takes a peer's message.
    ///
    /// # Errors
    /// [`Error::Refused`] for one of another group, or that does not fit this node. The node continues.
    pub fn step(&mut self, envelope: Envelope) -> Result<()> {
        let (Envelope { mut message, snapshot }, raft) = (envelope, &self.raw.raft);
        if message.to == raft.id && !claims::receive(&self.identity, raft, &mut message)? {
            return Ok(());
        }
        let named = match message.msg_type {
            MessageType::MsgHeartbeat => message.commit,
            MessageType::MsgAppendResponse if !message.reject => message.index,
            _ => 0,
        };
        if message.to != raft.id || named > raft.raft_log.last_index() {
            let (id, to) = (raft.id, message.to);
            return Err(Error::Refused(format!("node {id} is not node {to}, or lacks its entry {named}")));
        }
        let from = message.from;
        let is_response =
            matches!(message.msg_type, MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse);
        self.raw.step(message).map_err(refused)?;
        if self.raw.raft.state != StateRole::Leader {
            self.followers = Followers::default();
        } else if is_response {
            self.followers.responded(from);
        }
        let accepted = self.raw.snap().map(|accepted| accepted.get_metadata().index);
        if let Some(snapshot) = snapshot.filter(|snapshot| Some(snapshot.applied().index) == accepted) {
            self.received = Some(snapshot);
        }
        Ok(())
    }

    /// Advances its clock, which counts heartbeats and election timeouts.
    pub fn tick(&mut self) {
        self.raw.tick();
        self.repeat_reads();
        let caught_up = self.applied_index().saturating_sub(self.config.entries_kept);
        let timeouts = (self.config.raft.election_tick as u64, self.config.snapshot_timeout_ticks);
        self.followers.tick(self.raw.raft.prs(), caught_up, timeouts);
        self.snapshots_sent.values_mut().for_each(|ticks| *ticks = ticks.saturating_sub(1));
        for (peer, _) in self.snapshots_sent.extract_if(.., |_, ticks| *ticks == 0) {
            if self.raw.raft.prs().get(peer).is_some_and(|progress| progress.state == ProgressState::Snapshot)
            {
                self.raw.report_snapshot(peer, SnapshotStatus::Failure);
            }
        }
    }

    /// Asks for an index again, because raft-rs drops reads until a new leader has committed an entry. The id
    /// is new: late responses to the heartbeats of an old one could confirm a deposed leader's later reads.
    fn repeat_reads(&mut self) {
        self.unconfirmed.iter_mut().for_each(|(ticks, _)| *ticks -= 1);
        self.unconfirmed.retain(|(ticks, _)| *ticks > 0);
        if !self.unconfirmed.is_empty() {
            let (_, context) = self.next_request();
            self.raw.read_index(context);
        }
    }

    /// Replaces the timeout that raft-rs drew from the system, so that a seed decides it.
    pub(crate) fn set_election_timeout(&mut self, ticks: u64) {
        self.raw.raft.set_randomized_election_timeout(ticks as usize);
    }

    /// Carries out what is pending, in etcd's order: saves a snapshot, saves entries and hard state, sends
    /// messages, applies committed entries, and advances. Returns what became of this node's requests.
    ///
    /// # Errors
    /// The storage's. The node then does nothing any more, and returns [`Error::Stopped`].
    pub fn ready(&mut self, transport: &mut dyn Transport) -> Result<Vec<Event>> {
        if std::mem::replace(&mut self.has_failed, true) {
            return Err(Error::Stopped);
        }
        let mut events = Vec::new();
        while self.raw.has_ready() {
            self.drive(transport, &mut events)?;
        }
        self.check_reads_succeeded()?;
        claims::agree(&self.identity, &self.raw.raft);
        self.identity.start_save()?.wait()?;
        let applied = self.applied_index();
        events.extend(
            self.reads.extract_if(.., |(index, _)| *index <= applied).map(|(_, id)| Event::Readable(id)),
        );
        let behind = applied - self.snapshot_index();
        let is_wanted =
            self.raw.store().log.take_snapshot_request() || behind >= self.config.snapshot_entries;
        let takes_snapshot = is_wanted && behind > 0;
        if takes_snapshot {
            self.storage.start_snapshot()?.run()?;
        }
        self.compact(takes_snapshot)?;
        self.has_failed = false;
        Ok(events)
    }

    fn snapshot_index(&self) -> u64 {
        self.storage.log().snapshot().map_or(0, |snapshot| snapshot.applied().index)
    }

    /// Compacts the log, except for `entries_kept` and the entries that followers need. Compaction takes a
    /// sync, so while a follower is catching up it runs only if it `is_due`: once for each snapshot.
    fn compact(&self, mut is_due: bool) -> Result<()> {
        let (log, limit) = (self.storage.log(), self.config.catch_up_bytes_max);
        let compacted = log.first_index().saturating_sub(1);
        let wanted = self.snapshot_index().saturating_sub(self.config.entries_kept);
        let (mut last, positions) = (wanted, self.followers.positions(self.raw.raft.prs()));
        for (follower, index) in positions.filter(|(_, index)| (compacted..wanted).contains(index)) {
            if self.storage.backlog.bytes_after(index) <= limit {
                last = last.min(index);
            } else {
                is_due = true;
                tracing::warn!(
                    follower,
                    limit,
                    "a Raft follower is too far behind, and needs a new snapshot; if this repeats, raise \
                     NodeConfig::catch_up_bytes_max"
                );
            }
        }
        if last > compacted && (is_due || last == wanted) { log.compact(last) } else { Ok(()) }
    }

    fn check_reads_succeeded(&self) -> Result<()> {
        self.raw.store().failure.take().map_or(Ok(()), Err)
    }

    fn drive(&mut self, transport: &mut dyn Transport, events: &mut Vec<Event>) -> Result<()> {
        let mut ready = self.raw.ready();
        self.check_reads_succeeded()?;
        let mut messages = ready.take_messages();
        messages.append(&mut ready.take_persisted_messages());
        if planted(Planted::SendBeforePersist) {
            self.send(std::mem::take(&mut messages), transport);
        }
        if !ready.snapshot().is_empty() {
            let snapshot = self.received.take().expect("`step` keeps the snapshot that raft-rs accepts");
            self.storage.install_snapshot(&snapshot)?;
        }
        let state = ready.hs().map(|state| HardState::new(state.term, state.vote, state.commit));
        if ready.must_sync() {
            let entries: Vec<_> = ready.take_entries().into_iter().map(to_stored).collect();
            self.storage.log().save(state, &entries)?;
        } else if let Some(state) = state {
            self.storage.log().set_commit(state.commit)?;
        }
        self.identity.start_save()?.wait()?;
        let (number, committed, reads) =
            (ready.number(), ready.take_committed_entries(), ready.take_read_states());
        // Before applying, because raft-rs panics on this if a change has removed the leader.
        self.raw.advance_append_async(ready);
        self.raw.on_persist_ready(number);
        self.send(messages, transport);
        self.apply(committed, events)?;
        for read in reads {
            // The index also holds for the reads that began earlier.
            let Some(last) = self.own_request(&read.request_ctx) else { continue };
            let count = self.unconfirmed.partition_point(|(_, id)| *id <= last);
            self.reads.extend(self.unconfirmed.drain(..count).map(|(_, id)| (read.index, id)));
        }
        self.raw.advance_apply();
        Ok(())
    }

    fn send(&mut self, messages: Vec<Message>, transport: &mut dyn Transport) {
        for mut message in messages {
            claims::attach(&self.identity, &mut message);
            let mut snapshot = None;
            if message.msg_type == MessageType::MsgSnapshot {
                let (index, mut offered) =
                    (message.get_snapshot().get_metadata().index, self.raw.store().offered.borrow_mut());
                let at = offered.iter().position(|snapshot| snapshot.applied().index == index);
                snapshot = Some(offered.remove(at.expect("the store keeps each snapshot that it offers")));
                self.snapshots_sent.insert(message.to, self.config.snapshot_timeout_ticks);
                self.followers.sent_snapshot(message.to, index, self.storage.log().first_index());
            }
            transport.send(Envelope { message, snapshot });
        }
    }

    fn apply(&mut self, committed: Vec<eraftpb::Entry>, events: &mut Vec<Event>) -> Result<()> {
        let mut entries: Vec<Entry> = committed.into_iter().map(to_stored).collect();
        if planted(Planted::ApplyPastCommit) {
            let log = self.storage.log();
            entries = log.entries(self.applied_index() + 1..log.last_index() + 1, u64::MAX)?;
        }
        for run in entries.split_inclusive(|entry| entry.entry_type != EntryType::Normal) {
            let change = run.last().map(decode_change).transpose()?.flatten();
            if change.is_some() {
                // After a crash, the old members may be gone and unable to commit the change again.
                self.storage.log().sync()?;
            }
            let changed = change.map(|change| self.raw.apply_conf_change(&change));
            let members = changed.as_ref().and_then(|changed| changed.as_ref().ok()).map(encode_members);
            for (entry, response) in run.iter().zip(self.storage.apply(run, members)?) {
                events.extend(self.own_request(&entry.context).map(|id| match &changed {
                    Some(Err(error)) if entry.entry_type != EntryType::Normal => {
                        Event::Rejected(id, error.to_string())
                    }
                    _ => Event::Applied(id, response),
                }));
            }
            // raft-rs lets a leader that is no voter any more go on, and keep the others from electing one.
            let raft = &mut self.raw.raft;
            if raft.state == StateRole::Leader && !raft.promotable() {
                raft.become_follower(raft.term, raft::INVALID_ID);
            }
        }
        Ok(())
    }

    /// Syncs the storage and gives it back. What `ready` has not carried out is dropped.
    ///
    /// # Errors
    /// The storage's.
    pub fn stop(mut self) -> Result<Storage<A>> {
        self.storage.sync().map(|()| self.storage)
    }
}
