//! The messages between leaders and followers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thalweg::{BatchView, LeaderEpoch, Offset};

use crate::image::{NodeId, PartitionKey};
use crate::replication::position::{Position, Shape};

/// All that one node has to tell another at one moment, about any number of partitions. Frames may be lost,
/// late or repeated; the protocol is fastest if they arrive in order. Drop a frame once it is sent:
/// until then, a large one counts against its peer's window.
#[derive(Clone, Debug)]
pub struct Frame {
    pub(super) from: Address,
    pub(super) to: Address,
    pub(super) messages: Vec<Message>,
    /// Shows the sender of a large frame that it is still queued.
    pub(super) token: Option<Arc<()>>,
    /// Known only to the sender.
    is_copy: bool,
}

impl Frame {
    pub(super) fn new(from: Address, to: Address, messages: Vec<Message>) -> Frame {
        Frame { from, to, messages, token: None, is_copy: false }
    }

    /// Whether it belongs to a bulk copy, which no producer waits for. Other frames may overtake it.
    pub(crate) fn is_copy(&self) -> bool {
        self.is_copy
    }

    /// The node that it is for.
    #[must_use]
    pub fn to(&self) -> NodeId {
        self.to.node
    }

    /// The node that sent it.
    #[must_use]
    pub fn from(&self) -> NodeId {
        self.from.node
    }

    /// Divides the messages by the owners of their partitions, keeping their order.
    pub(crate) fn split<T: Ord>(self, owner: impl Fn(PartitionKey) -> T) -> BTreeMap<T, Frame> {
        let (Frame { from, to, messages, .. }, mut parts) = (self, BTreeMap::new());
        for message in messages {
            let empty = Frame::new(from, to, Vec::new());
            parts.entry(owner(message.key)).or_insert(empty).messages.push(message);
        }
        parts
    }
}

/// One run of a node. A frame from or to an earlier run is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Address {
    pub node: NodeId,
    pub incarnation: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Message {
    pub key: PartitionKey,
    pub epoch: LeaderEpoch,
    pub body: Body,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Body {
    /// The leader starts or restarts its stream.
    Handshake(Handshake),
    Batch(#[serde(with = "super::encoding::batch")] BatchView),
    /// Compaction has removed these offsets from the leader.
    Gap {
        start: Offset,
        end: Offset,
        epoch: LeaderEpoch,
    },
    /// The leader has nothing before this offset.
    Reset(Offset),
    /// The high watermark.
    Commit(Offset),
    /// The follower's log equals the leader's up to `flushed`. `handshake` is the last one that it received.
    Ack {
        handshake: u64,
        flushed: Offset,
    },
    /// A candidate asks what a replica holds.
    Probe,
    Position(Position),
    /// The follower has committed records that the leader lacks, and keeps them.
    Refuse,
    /// The follower will delete its replica if the leader can read all of its own.
    Verify,
    /// The response to `Verify`: whether the leader could read its whole log.
    Verified(bool),
    /// The leader keeps every tombstone from this offset until the follower is in sync.
    TombstonesFrom(Offset),
}

impl Body {
    /// The offsets that the message covers, if compaction has removed any of their records.
    pub(super) fn compacted_offsets(&self) -> Option<Range<Offset>> {
        match self {
            Body::Gap { start, end, .. } => Some(*start..*end),
            Body::Batch(batch) if batch.header().record_count < batch.header().offset_span => {
                Some(batch.base_offset()..batch.end_offset())
            }
            _ => None,
        }
    }

    /// The bytes that the message counts against its peer's window.
    pub(super) fn batch_bytes(&self) -> u64 {
        if let Body::Batch(batch) = self { batch.bytes().len() as u64 } else { 0 }
    }
}

/// The shape of a leader's log, from which a follower finds where its own diverges.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Handshake {
    /// Grows with each handshake to one follower in one epoch.
    pub number: u64,
    pub log_start: Offset,
    pub log_end: Offset,
    /// Each epoch with its first offset, ascending. The last is the leader's own.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

impl From<Handshake> for Shape {
    fn from(Handshake { log_start, log_end, epochs, .. }: Handshake) -> Shape {
        Shape { log_start, log_end, epochs }
    }
}

/// Messages that wait for the next frame to each peer.
#[derive(Default)]
pub(super) struct Outbox {
    messages: BTreeMap<Address, Vec<Message>>,
    copies: BTreeMap<Address, Vec<Message>>,
    /// High watermarks are not worth a frame of their own at once, and only the latest counts.
    commits: BTreeMap<Address, BTreeMap<PartitionKey, Message>>,
}

impl Outbox {
    pub(super) fn push(&mut self, to: Address, message: Message) {
        match message.body {
            Body::Commit(_) => drop(self.commits.entry(to).or_default().insert(message.key, message)),
            _ => self.messages.entry(to).or_default().push(message),
        }
    }

    pub(super) fn push_copy(&mut self, to: Address, message: Message) {
        self.copies.entry(to).or_default().push(message);
    }

    pub(super) fn has_commits(&self) -> bool {
        !self.commits.is_empty()
    }

    /// One frame for each peer with messages, and if `with_all_commits` for each with a high watermark.
    /// Copies have frames of their own.
    pub(super) fn take(
        &mut self,
        from: Address,
        with_all_commits: bool,
    ) -> impl Iterator<Item = Frame> + use<> {
        let mut frames = std::mem::take(&mut self.messages);
        let due: Vec<_> =
            self.commits.extract_if(.., |to, _| with_all_commits || frames.contains_key(to)).collect();
        due.into_iter().for_each(|(to, commits)| frames.entry(to).or_default().extend(commits.into_values()));
        let frame = move |(to, messages)| Frame::new(from, to, messages);
        let copies = std::mem::take(&mut self.copies).into_iter().map(frame);
        frames.into_iter().map(frame).chain(copies.map(|copy| Frame { is_copy: true, ..copy }))
    }
}
