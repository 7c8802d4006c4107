//! A message between nodes, and its bytes.

use std::io::{Read, Write};

use bytes::Bytes;
use protobuf::ProtobufEnum;
use raft::eraftpb::{Message, MessageType};
use serde::{Deserialize, Serialize};

use crate::encoding::{decode, encode, read_frame, write_frame};
use crate::entries::{Entries, NUMBER_END};
use crate::raft_rs::convert::{describe_snapshot, from_stored, to_stored};
use crate::raft_rs::members::decode_change;
use crate::{Applied, Error, GroupLog, Result, Snapshot};

/// Carries a node's messages to its peers.
pub trait Transport {
    /// Sends a message without waiting for the peer. It may lose, delay or reorder messages. It must not
    /// repeat one, because a forwarded proposal would be applied twice.
    fn send(&mut self, envelope: Envelope);
}

impl<F: FnMut(Envelope)> Transport for F {
    fn send(&mut self, envelope: Envelope) {
        self(envelope);
    }
}

/// A message of raft-rs, with the snapshot that it announces.
#[derive(Clone, Debug)]
pub struct Envelope {
    pub(super) message: Message,
    pub(super) snapshot: Option<Snapshot>,
}

/// The snapshot's data follows the frame. This is not protobuf, whose version 2 is unsafe on hostile bytes.
#[derive(Serialize, Deserialize)]
struct Wire {
    kind: i32,
    /// To, from, term, log term, index, commit, commit term, requested snapshot and reject hint.
    numbers: [u64; 9],
    reject: bool,
    priority: i64,
    context: Bytes,
    entries: Entries,
    /// With its size and checksum.
    snapshot: Option<(Applied, u64, u32)>,
}

impl Envelope {
    /// The node that it is for.
    #[must_use]
    pub fn to(&self) -> u64 {
        self.message.to
    }

    /// The message itself.
    #[must_use]
    pub fn message(&self) -> &Message {
        &self.message
    }

    /// The snapshot that it carries. Writing it may take long, so a transport should use another connection.
    #[must_use]
    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_ref()
    }

    /// Writes the message, and streams its snapshot after it.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::TooLarge`], and those of reading the snapshot.
    pub fn write_to(&self, out: &mut dyn Write) -> Result<()> {
        let Message {
            to,
            from,
            term,
            log_term,
            index,
            commit,
            commit_term,
            request_snapshot,
            reject_hint,
            ..
        } = self.message;
        let wire = Wire {
            kind: self.message.msg_type.value(),
            numbers: [to, from, term, log_term, index, commit, commit_term, request_snapshot, reject_hint],
            reject: self.message.reject,
            priority: self.message.priority,
            context: self.message.context.clone(),
            entries: Entries(self.message.entries.iter().cloned().map(to_stored).collect()),
            snapshot: self.snapshot.as_ref().map(|it| (it.applied().clone(), it.size(), it.checksum())),
        };
        write_frame(out, &encode(&wire))?;
        self.snapshot
            .iter()
            .try_for_each(|snapshot| Ok(std::io::copy(&mut snapshot.reader(), out).map(drop)?))
    }

    /// Reads one message. A snapshot is streamed into `log`, which is the receiving node's.
    ///
    /// # Errors
    /// [`Error::ChecksumMismatch`], [`Error::CorruptRecord`], [`Error::InvalidIndex`] or [`Error::TooLarge`]
    /// for what no node sends; [`Error::Io`].
    pub fn read_from(input: &mut dyn Read, log: &GroupLog) -> Result<Envelope> {
        let wire: Wire = decode("a message", &read_frame(input)?)?;
        let msg_type = wire.check(log)?;
        let [to, from, term, log_term, index, commit, commit_term, request_snapshot, reject_hint] =
            wire.numbers;
        let Wire { reject, priority, context, entries, snapshot, .. } = wire;
        let mut message = Message {
            msg_type,
            to,
            from,
            term,
            log_term,
            index,
            commit,
            commit_term,
            request_snapshot,
            reject,
            reject_hint,
            context,
            priority,
            entries: entries.0.into_iter().map(from_stored).collect(),
            ..Message::default()
        };
        let Some((applied, bytes, crc)) = snapshot else { return Ok(Envelope { message, snapshot: None }) };
        message.set_snapshot(describe_snapshot(&applied)?);
        let mut writer = log.snapshot_writer()?;
        std::io::copy(&mut input.take(bytes), &mut writer)?;
        let snapshot = writer.finish(applied)?;
        snapshot.check(bytes, crc)?;
        Ok(Envelope { message, snapshot: Some(snapshot) })
    }
}

impl Wire {
    /// Refuses what raft-rs would panic on, as far as that needs no state.
    fn check(&self, log: &GroupLog) -> Result<MessageType> {
        use MessageType::*;
        let corrupt = || Error::CorruptRecord(format!("no node sends such a message of type {}", self.kind));
        let kind = MessageType::from_i32(self.kind).ok_or_else(corrupt)?;
        let ([_, from, term, log_term, index, ..], count) = (self.numbers, self.entries.0.len());
        let is_well_formed = match kind {
            MsgPropose => term == 0 && count > 0,
            MsgReadIndex => term == 0 && count == 1,
            MsgReadIndexResp => term > 0 && count == 1,
            MsgAppend => term > 0 && log_term <= term && (log_term > 0 || index == 0),
            MsgRequestVote | MsgRequestPreVote => term > 0 && index > 0 && count == 0,
            MsgSnapshot => self.snapshot.as_ref().is_some_and(|(applied, ..)| {
                (1..NUMBER_END - 1).contains(&applied.index) && (1..=term).contains(&applied.term)
            }),
            MsgAppendResponse
            | MsgHeartbeat
            | MsgHeartbeatResponse
            | MsgTimeoutNow
            | MsgRequestVoteResponse
            | MsgRequestPreVoteResponse => term > 0 && count == 0,
            _ => false,
        };
        let is_in_range = from > 0 && self.numbers[2..].iter().all(|number| *number < NUMBER_END);
        if !is_well_formed || !is_in_range || (self.snapshot.is_some() && kind != MsgSnapshot) {
            return Err(corrupt());
        }
        if kind == MsgAppend {
            self.entries.check_append(index + 1, log_term.max(1), term)?;
        }
        self.entries.check_sizes(log.entry_bytes_max())?;
        self.entries.0.iter().try_for_each(|entry| decode_change(entry).map(drop)).map(|()| kind)
    }
}
