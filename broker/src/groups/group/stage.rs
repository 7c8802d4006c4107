//! A group and its clients on a stage, for tests: time passes when it is told to.

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use tokio::sync::oneshot::{self, Receiver};

use super::{Group, Joined, Joining, Protocol, Refused, Synced, Syncing};
use crate::config::GroupsConfig;
use crate::groups::memory::Memory;

pub(super) type JoinAnswer = Receiver<Result<Joined, Refused>>;
pub(super) type SyncAnswer = Receiver<Result<Synced, ResponseError>>;

pub(super) const SESSION_MS: u64 = 10_000;
pub(super) const REBALANCE_MS: u64 = 60_000;

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// A client that joins as a new member with id `id`, without KIP-394, and knows `range`.
pub(super) fn newcomer(id: &str) -> Joining {
    Joining {
        member_id: StrBytes::default(),
        fresh_id: text(id),
        instance_id: None,
        client_id: text("client"),
        client_host: text("/127.0.0.1"),
        session_timeout_ms: SESSION_MS,
        rebalance_timeout_ms: REBALANCE_MS,
        protocol_type: text("consumer"),
        protocols: vec![protocol("range", id)],
        id_required: false,
        may_skip_assignment: false,
    }
}

/// The same client comes back.
pub(super) fn member(id: &str) -> Joining {
    Joining { member_id: text(id), ..newcomer(id) }
}

/// A static member named `instance` that has just started; it will be `id`.
pub(super) fn instance(instance: &str, id: &str) -> Joining {
    Joining { instance_id: Some(text(instance)), ..newcomer(id) }
}

pub(super) fn protocol(name: &str, metadata: &str) -> Protocol {
    Protocol { name: text(name), metadata: Bytes::copy_from_slice(metadata.as_bytes()) }
}

pub(super) struct Stage {
    pub(super) group: Group,
    pub(super) now_ms: u64,
}

impl Stage {
    /// A group whose first members do not wait for company.
    pub(super) fn new() -> Stage {
        Stage::with(GroupsConfig { initial_rebalance_delay_ms: 0, ..GroupsConfig::default() })
    }

    pub(super) fn with(limits: GroupsConfig) -> Stage {
        Stage { group: Group::new(limits, &Memory::new(limits.bytes_max), 1_000), now_ms: 1_000 }
    }

    pub(super) fn join(&mut self, joining: Joining) -> JoinAnswer {
        let (caller, answer) = oneshot::channel();
        self.group.join(self.now_ms, joining, caller);
        answer
    }

    /// `id` asks for its part; the leader brings `assignments`, as member and what it gets.
    pub(super) fn sync(&mut self, id: &str, assignments: &[(&str, &str)]) -> SyncAnswer {
        let (caller, answer) = oneshot::channel();
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        let syncing = Syncing {
            member_id: text(id),
            instance_id: None,
            generation: self.group.generation(),
            protocol_type: None,
            protocol: None,
            assignments: assignments.iter().map(|(member, part)| (text(member), bytes(part))).collect(),
        };
        self.group.sync(self.now_ms, syncing, caller);
        answer
    }

    pub(super) fn heartbeat(&mut self, id: &str) -> Result<(), ResponseError> {
        self.group.heartbeat(self.now_ms, &text(id), None, self.group.generation())
    }

    /// What is to be saved becomes durable.
    pub(super) fn save(&mut self) {
        if let Some(save) = self.group.take_save() {
            self.group.saved(self.now_ms, save.number, true);
        }
    }

    /// Time passes, deadline by deadline.
    pub(super) fn pass(&mut self, ms: u64) {
        let end_ms = self.now_ms + ms;
        while let Some(next_ms) = self.group.next_deadline_ms().filter(|next_ms| *next_ms <= end_ms) {
            self.now_ms = self.now_ms.max(next_ms);
            self.group.tick(self.now_ms);
        }
        self.now_ms = end_ms;
    }

    /// Brings these clients to a stable generation. The first leads, and each is assigned its own id.
    pub(super) fn settle(&mut self, joinings: Vec<Joining>) {
        let ids: Vec<_> = joinings.iter().map(|joining| joining.fresh_id.to_string()).collect();
        let parts: Vec<_> = ids.iter().map(|id| (id.as_str(), id.as_str())).collect();
        let mut answers: Vec<_> = joinings.into_iter().map(|joining| self.join(joining)).collect();
        for id in &ids[..ids.len() - 1] {
            answers.push(self.join(member(id)));
        }
        for id in &ids {
            drop(self.sync(id, &parts));
        }
        self.save();
        assert_eq!(self.group.state(), super::State::Stable);
    }
}

/// What has been answered by now.
#[track_caller]
pub(super) fn answered<T>(answer: &mut Receiver<T>) -> T {
    answer.try_recv().expect("an answer")
}

/// Whether the client still waits.
pub(super) fn waits<T>(answer: &mut Receiver<T>) -> bool {
    matches!(answer.try_recv(), Err(oneshot::error::TryRecvError::Empty))
}
