//! A commit group, from when it is formed until it is published.

use std::ops::Range;
use std::sync::Arc;

use thalweg_io::{Nanos, Pending};

use crate::ids::{GroupNumber, Offset, PartitionId};
use crate::mailbox::append::{AppendError, Appended};
use crate::mailbox::appender::AppenderStatus;
use crate::mailbox::atomic::AtomicPart;
use crate::mailbox::request::{AppendSlot, ControlReply};
use crate::mailbox::write::WriteSlot;
use crate::manifest::ReplicaChange;
use crate::wal::control::Control;
use crate::wal::group::Placed;
use crate::wal::replica::ReplicaControl;

/// The offsets of one request's parts.
pub(crate) type AppendedParts = smallvec::SmallVec<Appended, 1>;

#[derive(Default)]
pub(crate) struct Formed {
    pub number: GroupNumber,
    /// Whether its write includes the WAL file's header, so that no later write may overtake it.
    pub opens_file: bool,
    /// Whether its blocks are only reserved, so that its write changes file system metadata.
    pub is_unwritten: bool,
    /// Whether the group is small, and started while another group was in flight.
    pub is_overlapped: bool,
    pub placed: Vec<Placed>,
    pub controls: Vec<(Control, Option<ControlReply>)>,
    pub acks: Vec<(AppendSlot, Appended)>,
    /// For each batch of an appender, its end.
    pub appenders: Vec<(Arc<AppenderStatus>, Offset)>,
    pub atomics: Vec<(AtomicPart, AppendedParts)>,
    pub writes: Vec<(WriteSlot, Vec<Range<Offset>>)>,
    pub replica_controls: Vec<ReplicaControl>,
    /// For the manifest, once the group is durable.
    pub replica_changes: Vec<ReplicaChange>,
    /// Replicas whose high watermark a write has raised.
    pub committed: Vec<PartitionId>,
    /// Whether the shard has told the other shards that its part of an atomic append is durable.
    pub announced: bool,
    /// Bytes of mailbox budget to release.
    pub budget: u64,
    /// The most bytes the group can take.
    pub bytes_max: u64,
    /// When its first arrival was taken from the mailbox.
    pub oldest: Option<Nanos>,
    pub started_at: Nanos,
    pub formed_at: Nanos,
    pub records: u64,
    /// Bytes written, padding included.
    pub bytes: u64,
    pub marker: bool,
    /// Whether this was an open group, whose batches were shown to their derived states one by one.
    pub is_admitted_early: bool,
    /// Whether its batches go to the shared ring as they are admitted.
    pub is_shared_early: bool,
    /// Where it ends in the shared ring, if the ring has all groups from here on.
    pub shared_end: Option<u64>,
}

impl Formed {
    pub(crate) fn is_empty(&self) -> bool {
        self.callers() == 0 && self.controls.is_empty() && self.records == 0
    }

    /// The appends and writes that wait until it is durable.
    pub(crate) fn callers(&self) -> usize {
        self.acks.len() + self.atomics.len() + self.writes.len()
    }

    /// Tells the other shards, once, that the group's part of an atomic append is durable.
    pub(crate) fn announce(&mut self) {
        if !std::mem::replace(&mut self.announced, true) {
            for (part, places) in &self.atomics {
                part.durable(places.iter().copied());
            }
        }
    }

    /// Fails every request in the group.
    pub(crate) fn fail(self, error: &AppendError) {
        self.acks.into_iter().for_each(|(slot, _)| slot.fill(Err(error.clone())));
        self.appenders.into_iter().for_each(|(status, _)| status.fail(error.clone()));
        self.atomics.into_iter().for_each(|(part, _)| part.fail(error.clone()));
        self.writes.into_iter().for_each(|(slot, _)| slot.fill(Err(error.clone().into())));
        for reply in self.controls.into_iter().filter_map(|(_, reply)| reply) {
            reply.respond_unknown(error.clone());
        }
    }

    /// Empties it for the next group, keeping its memory.
    pub(crate) fn recycle(mut self) -> Formed {
        self.placed.clear();
        self.controls.clear();
        self.acks.clear();
        self.appenders.clear();
        self.atomics.clear();
        self.writes.clear();
        Formed {
            placed: self.placed,
            controls: self.controls,
            acks: self.acks,
            appenders: self.appenders,
            atomics: self.atomics,
            writes: self.writes,
            ..Formed::default()
        }
    }
}

/// The thread that writes a group.
pub(crate) enum Writer {
    Shard(Pending),
    /// Only the oldest group in flight can be a caller's.
    Caller,
}

/// A commit group whose write is in flight.
pub(crate) struct InFlight {
    pub writer: Writer,
    pub formed: Formed,
}
