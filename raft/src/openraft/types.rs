//! openraft's types, and their conversion to and from what the log stores.

use bytes::Bytes;
use openraft::impls::leader_id_std::LeaderId;
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf};
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, LogId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::encoding::{decode, encode};
use crate::sole_member::after_memberships;
use crate::{Applied, Entry, EntryType, Error, GroupLog, Result};

/// The largest encoded membership: thousands of nodes.
pub(super) const MEMBERSHIP_BYTES_MAX: u64 = 256 << 10;
const LOG_ID_BYTES_MAX: u64 = 32;

openraft::declare_raft_types!(
    /// The types of this adapter.
    pub TypeConfig:
        D = Command,
        R = Bytes,
        LeaderId = LeaderId<u64, u64>,
);

/// A command for the [`Application`](crate::Application).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command(Bytes);

impl Command {
    /// A command that fits in `log`. An empty one is not applied.
    ///
    /// # Errors
    /// [`Error::TooLarge`].
    pub fn new(data: impl Into<Bytes>, log: &GroupLog) -> Result<Command> {
        let data = data.into();
        Error::check_size("a command", data.len() as u64, log.entry_bytes_max()).map(|()| Command(data))
    }
}

/// Users' data stays out of openraft's log lines.
impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a command of {} B", self.0.len())
    }
}

pub(super) fn log_id(term: u64, index: u64) -> LogIdOf<TypeConfig> {
    LogId::new(LeaderId { term, voted_for: 0_u64 }.to_committed(), index)
}

pub(super) fn to_stored(entry: EntryOf<TypeConfig>) -> Entry {
    let stored = |data| Entry::new(entry.log_id.leader_id.term, entry.log_id.index, data);
    match entry.payload {
        EntryPayload::Blank => stored(Bytes::new()),
        EntryPayload::Normal(Command(data)) => stored(data),
        EntryPayload::Membership(members) => stored(encode(&members)).with_type(EntryType::ConfChangeV2),
    }
}

pub(super) fn from_stored(entry: Entry) -> Result<EntryOf<TypeConfig>> {
    let payload = match entry.entry_type {
        EntryType::Normal if entry.data.is_empty() => EntryPayload::Blank,
        EntryType::Normal => EntryPayload::Normal(Command(entry.data)),
        _ => EntryPayload::Membership(decode_membership(&entry.data)?),
    };
    Ok(openraft::Entry { log_id: log_id(entry.term, entry.index), payload })
}

/// Refuses a membership that could not be read back, or stored in a snapshot with its log id.
pub(super) fn check_membership(entry: &Entry, log: &GroupLog) -> Result<()> {
    let bytes = if entry.entry_type == EntryType::Normal { 0 } else { entry.size() + LOG_ID_BYTES_MAX };
    Error::check_size("a membership", bytes, MEMBERSHIP_BYTES_MAX.min(log.entry_bytes_max() / 2))
}

fn decode_membership<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    Error::check_size("a membership", bytes.len() as u64, MEMBERSHIP_BYTES_MAX)?;
    decode("a membership", bytes)
}

/// Whether the snapshot's members, or those of a later entry, are one node.
pub(crate) fn is_sole_member(log: &GroupLog) -> Result<bool> {
    let snapshot = log.snapshot().filter(|it| it.applied().index.saturating_add(1) >= log.first_index());
    let applied = snapshot.as_ref().map(|snapshot| snapshot.applied());
    let is_sole = to_meta(applied)?.last_membership.membership().nodes().count() == 1;
    let first = applied.map_or(0, |applied| applied.index.saturating_add(1));
    after_memberships(log, (first, is_sole), |entry| match from_stored(entry.clone())?.payload {
        EntryPayload::Membership(members) => Ok(Some(members.nodes().count())),
        _ => Ok(None),
    })
}

/// The last log id and the members of a machine or a snapshot.
pub(super) fn to_meta(applied: Option<&Applied>) -> Result<SnapshotMetaOf<TypeConfig>> {
    let stored = applied.filter(|applied| !applied.membership.is_empty());
    let members =
        stored.map(|applied| decode_membership::<StoredMembershipOf<TypeConfig>>(&applied.membership));
    Ok(SnapshotMetaOf::<TypeConfig> {
        last_log_id: applied.map(|applied| log_id(applied.term, applied.index)),
        last_membership: members.transpose()?.unwrap_or_default(),
    })
}
