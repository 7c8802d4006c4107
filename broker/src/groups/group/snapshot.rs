//! What is kept of a group on disk: enough for its members to go on after a restart as if nothing had
//! happened.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;
use serde::{Deserialize, Serialize};

use super::machine::{Group, State};
use super::member::{Member, Protocol};
use crate::config::GroupsConfig;
use crate::groups::memory::Memory;

/// Largest record of a group with its members, bytes, about: a batch of the engine has room for it, as the
/// broker sets that up. After a restart the members of a larger group join anew.
const KEPT_BYTES_MAX: usize = 3_900_000;

/// A group as the metadata log has it, under `group/ID`. `docs/internals/format.md`, "Broker metadata".
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Snapshot {
    generation: i32,
    /// When its state began, ms since 1970.
    since_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    protocol_type: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    protocol: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    leader: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    members: Vec<KeptMember>,
}

/// A member in it. Bytes are Base64.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeptMember {
    id: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    instance: Option<String>,
    client_id: String,
    client_host: String,
    session_timeout_ms: u64,
    rebalance_timeout_ms: u64,
    metadata: String,
    assignment: String,
}

/// Something to make durable before those who wait for it are answered.
#[derive(Clone, Debug)]
pub(crate) struct Save {
    /// To be given to [`Group::saved`].
    pub(crate) number: u64,
    /// The group as it was.
    pub(crate) snapshot: Snapshot,
}

impl Snapshot {
    /// Leaves out the members: they will have to join anew.
    pub(crate) fn forget_members(&mut self) {
        self.members.clear();
        self.leader = None;
    }

    /// The group after all its members have left.
    pub(crate) fn emptied(mut self, now_ms: u64) -> Snapshot {
        if !self.members.is_empty() {
            self.since_ms = now_ms;
        }
        self.forget_members();
        self
    }
}

impl Group {
    /// What is to be made durable since the last time, if anything.
    pub(crate) fn take_save(&mut self) -> Option<Save> {
        if !std::mem::take(&mut self.unsaved) {
            return None;
        }
        self.saves += 1;
        Some(Save { number: self.saves, snapshot: self.snapshot() })
    }

    fn snapshot(&self) -> Snapshot {
        let text = |text: &Option<StrBytes>| text.as_ref().map(|text| text.to_string());
        let kept = |member: &Member| KeptMember {
            id: member.id.to_string(),
            instance: text(&member.instance_id),
            client_id: member.client_id.to_string(),
            client_host: member.client_host.to_string(),
            session_timeout_ms: member.session_timeout_ms,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            metadata: STANDARD.encode(member.metadata(self.protocol.as_ref())),
            assignment: STANDARD.encode(&member.assignment),
        };
        let size = |member: &Member| {
            let instance = member.instance_id.as_ref().map_or(0, |instance| instance.len());
            let texts = member.id.len() + instance + member.client_id.len() + member.client_host.len();
            let bytes = member.assignment.len() + member.metadata(self.protocol.as_ref()).len();
            // Names of fields, and Base64.
            200 + texts + bytes.div_ceil(3) * 4
        };
        let keeps = self.members.values().map(size).sum::<usize>() <= KEPT_BYTES_MAX;
        Snapshot {
            generation: self.generation,
            since_ms: self.since_ms,
            protocol_type: text(&self.protocol_type),
            protocol: text(&self.protocol),
            leader: text(&self.leader).filter(|_| keeps),
            members: if keeps { self.members.values().map(kept).collect() } else { Vec::new() },
        }
    }

    /// A group as it was saved. Its members' sessions begin anew.
    ///
    /// # Errors
    /// What is wrong with the snapshot.
    pub(crate) fn restore(
        limits: GroupsConfig,
        memory: &Arc<Memory>,
        now_ms: u64,
        snapshot: Snapshot,
    ) -> Result<Group, String> {
        let mut group = Group::new(limits, memory, now_ms);
        group.generation = snapshot.generation;
        group.protocol_type = snapshot.protocol_type.map(StrBytes::from_string);
        group.protocol = snapshot.protocol.map(StrBytes::from_string);
        for kept in snapshot.members {
            let bytes = |text: &str| {
                let bytes = STANDARD.decode(text).map(Bytes::from);
                bytes.map_err(|error| format!("member {:?}: {error}", kept.id))
            };
            let name = group.protocol.clone().ok_or("the group has members but no protocol")?;
            let member = Member {
                protocols: vec![Protocol { name, metadata: bytes(&kept.metadata)? }],
                assignment: bytes(&kept.assignment)?,
                id: StrBytes::from_string(kept.id),
                instance_id: kept.instance.map(StrBytes::from_string),
                client_id: StrBytes::from_string(kept.client_id),
                client_host: StrBytes::from_string(kept.client_host),
                session_timeout_ms: kept.session_timeout_ms,
                rebalance_timeout_ms: kept.rebalance_timeout_ms,
                deadline_ms: group.wake_at(now_ms.saturating_add(kept.session_timeout_ms)),
                new: false,
                owes_sync: false,
                joining: None,
                syncing: None,
            };
            group.insert(member);
        }
        if group.members.is_empty() {
            group.protocol = None;
            group.since_ms = snapshot.since_ms;
            return Ok(group);
        }
        let leader = snapshot.leader.map(StrBytes::from_string);
        if let Some(leader) = leader.filter(|leader| group.members.contains_key(leader)) {
            group.leader = Some(leader);
        }
        group.enter(State::Stable, now_ms);
        // It was saved during its conversion from the consumer protocol.
        if group.leader.is_none() {
            group.prepare(now_ms);
        }
        Ok(group)
    }
}
