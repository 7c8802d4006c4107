//! The requests between nodes, and their responses.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thalweg::{LeaderEpoch, Offset};

use crate::controller::{Refusal, Request};
use crate::ids::Member;
use crate::image::NodeId;
use crate::records::Record;

/// The largest request or response.
pub(crate) const REQUEST_BYTES_MAX: usize = 16 << 20;

/// The replicator that a frame is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Metadata = 0,
    Data = 1,
}

/// A conditional change of the metadata. Any node can make one; the controller decides it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Proposal {
    /// Nothing changes unless these keys have these values.
    pub expected: Vec<(String, Option<Bytes>)>,
    /// Each is decided by itself.
    pub requests: Vec<Request>,
    /// They are written with the requests' changes, atomically, unless a request is refused.
    pub records: Vec<Record>,
    /// Every key that starts with one of these is deleted with the records.
    pub delete_prefixes: Vec<String>,
    /// Unused. It keeps its place in the frames that 0.1.4 reads.
    is_exclusive: bool,
}

impl Proposal {
    /// A proposal of these requests alone.
    #[must_use]
    pub(crate) fn of_requests(requests: Vec<Request>) -> Proposal {
        Proposal { requests, ..Proposal::default() }
    }

    /// A proposal of these records alone.
    #[must_use]
    pub fn of_records(records: Vec<Record>) -> Proposal {
        Proposal { records, ..Proposal::default() }
    }
}

/// What the controller made of a proposal.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Outcome {
    /// The metadata up to here is committed, and includes the proposal's changes.
    pub end: Offset,
    /// The requests that were refused, by their index.
    pub refusals: BTreeMap<usize, Refusal>,
    /// A key had another value than expected, so nothing changed.
    pub is_conflict: bool,
}

/// A command of the program on a node, on its way to the controller.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Submission {
    pub node: NodeId,
    pub incarnation: u64,
    pub session: usize,
    pub number: u64,
    /// An offset of the metadata log that the sender knew of when it sent this.
    pub sent_after: Offset,
    pub command: String,
}

/// What a cluster's first node starts the quorum with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seed {
    pub members: BTreeMap<NodeId, Member>,
    /// Above every epoch in the metadata log.
    pub epoch: LeaderEpoch,
}

/// An entry of the Raft log, in JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Command {
    /// Has no effect after the first.
    Found {
        node: NodeId,
        directory: u128,
        seed: Seed,
    },
    /// Adds a member, or changes its addresses.
    AddMember(NodeId, Member),
    RemoveMember(NodeId),
    /// Raft no longer counts on a removed member, so the other nodes may refuse it.
    Retire(NodeId),
    /// A request about the metadata log.
    Decide(Request),
    /// Nodes that do not support this feature level are refused from here on.
    RaiseFeatureLevel(u32),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    Heartbeat,
    /// To the controller.
    Propose(Proposal),
    /// To the Raft leader.
    Quorum(Command),
    /// Responds once the node has applied the metadata up to here, and leads what that gives it.
    Settle(Offset),
    Report,
    /// To the program on the node.
    Host(Bytes),
    /// To the controller.
    Execute(Submission),
    LastRaftEntry,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Heartbeat(Heartbeat),
    Decided(Outcome),
    Report(Report),
    Done,
    Refused(String),
    /// The node does not have the role, and has done nothing.
    Unavailable,
    /// The request may or may not have taken effect.
    Unknown,
    Host(Bytes),
    Executed(Outcome, String),
    LastRaftEntry {
        term: u64,
        index: u64,
    },
    /// To a heartbeat: another process responds at the caller's address in the member list.
    Replaced,
    /// To a heartbeat, from a starting node of 0.1.4 that has not learned the feature level yet.
    Vitals(Heartbeat, Vitals),
    /// To a heartbeat, with the time of the host in ms since the Unix epoch.
    Timed(Heartbeat, Option<Vitals>, i64),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    pub directory: u128,
    pub incarnation: u64,
    pub applied: Offset,
    /// It is shutting down, or its engine has halted.
    pub is_leaving: bool,
    /// Whether it knows that it is fenced, in the metadata and in the quorum. Only then is it unfenced, so
    /// that an old heartbeat can't undo a controlled shutdown.
    pub is_fenced: bool,
    pub is_fenced_in_quorum: bool,
    /// Whether its metadata has the caller as fenced, or another process under its id.
    pub has_fenced_caller: bool,
}

/// What can be wrong with a process that runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Problem {
    /// The disk has no room for records.
    DiskFull,
    /// The log can't make files for another reason.
    DiskFailing,
    /// The disk stores nothing, not even metadata.
    DiskStalled,
    /// The disk is far slower than those of the other nodes.
    DiskSlow,
    /// There are no file descriptors for new clients.
    Descriptors,
    /// The object store does not respond.
    Store,
    /// The link to a node that runs fails.
    Peer,
    /// The time of day differs from that of the other nodes, or has jumped.
    Clock,
}

impl Problem {
    /// Each with its name in metrics.
    pub const ALL: &[(Problem, &str)] = &[
        (Problem::DiskFull, "disk_full"),
        (Problem::DiskFailing, "disk_failing"),
        (Problem::DiskStalled, "disk_stalled"),
        (Problem::DiskSlow, "disk_slow"),
        (Problem::Descriptors, "descriptors"),
        (Problem::Store, "store"),
        (Problem::Peer, "peer"),
        (Problem::Clock, "clock"),
    ];
}

/// Whether a node makes progress.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Vitals {
    pub problems: BTreeMap<Problem, String>,
    /// The median latency of its disk's recent commits, µs.
    pub commit_us: Option<u64>,
    /// The members that do not respond to it, or to which one of its connections fails.
    pub unreachable: Vec<NodeId>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub applied: Offset,
    pub digest: u32,
    /// The records that each follower lacks of the partitions that the node leads.
    pub lag: BTreeMap<NodeId, u64>,
}
