//! A group's members: how they are stored, changed and set up.

use std::collections::BTreeSet;

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeType, ConfChangeV2, ConfState};
use raft_proto::ConfChangeI;

use crate::encoding::{decode, encode};
use crate::raft_rs::log_store::LogStore;
use crate::sole_member::for_each_entry;
use crate::{Application, Entry, EntryType, Error, GroupLog, Result, Storage};

/// The largest change or membership: hundreds of nodes. It also bounds the recursion of protobuf 2, which has
/// no limit of its own.
pub(super) const CHANGE_BYTES_MAX: u64 = 2 << 10;

/// The index of the snapshot from which a group starts.
pub(super) const FOUNDED_AT: u64 = 1;

type Stored = ([Vec<u64>; 4], bool);

pub(super) fn encode_members(state: &ConfState) -> Bytes {
    let lists = [&state.voters, &state.learners, &state.voters_outgoing, &state.learners_next];
    let sorted = lists.map(|list| Vec::from_iter(BTreeSet::from_iter(list.iter().copied())));
    encode(&(sorted, state.auto_leave))
}

/// No bytes stand for no members, as on a node that has yet to join.
pub(super) fn decode_members(bytes: &[u8]) -> Result<ConfState> {
    if bytes.is_empty() {
        return Ok(ConfState::default());
    }
    Error::check_size("a membership", bytes.len() as u64, 8 * CHANGE_BYTES_MAX)?;
    let ([voters, learners, voters_outgoing, learners_next], auto_leave): Stored =
        decode("a membership", bytes)?;
    // raft-rs panics on members that no valid change leads to.
    let is_valid = !voters.is_empty()
        && [&voters, &learners, &voters_outgoing].iter().all(|ids| !ids.contains(&0))
        && learners.iter().all(|id| !voters.contains(id) && !voters_outgoing.contains(id))
        && learners_next.iter().all(|id| voters_outgoing.contains(id) && !voters.contains(id))
        && !(auto_leave && voters_outgoing.is_empty());
    if !is_valid {
        return Err(Error::CorruptRecord("a membership contradicts itself".to_owned()));
    }
    Ok(ConfState { voters, learners, voters_outgoing, learners_next, auto_leave, ..ConfState::default() })
}

/// The change in an entry; none for a normal one.
pub(super) fn decode_change(entry: &Entry) -> Result<Option<ConfChangeV2>> {
    if entry.entry_type == EntryType::Normal {
        return Ok(None);
    }
    Error::check_size("a change of members", entry.data.len() as u64, CHANGE_BYTES_MAX)?;
    let change = match entry.entry_type {
        EntryType::ConfChange => ConfChange::parse_from_bytes(&entry.data).map(ConfChangeI::into_v2),
        _ => ConfChangeV2::parse_from_bytes(&entry.data),
    };
    change.map(Some).map_err(|error| Error::CorruptRecord(format!("a change of members: {error}")))
}

/// Whether the stored members, with the changes that follow them in the log, are one node.
pub(crate) fn is_sole_member(log: &GroupLog) -> Result<bool> {
    let (index, stored) = LogStore::new(log.clone()).members()?;
    // A compaction past the snapshot may have removed a change, unless the program stores each of them.
    if stored.is_empty() || (log.first_index() > index.saturating_add(1) && log.metadata().is_empty()) {
        return Ok(false);
    }
    let ConfState { voters, learners, voters_outgoing, .. } = decode_members(&stored)?;
    let mut members = BTreeSet::from_iter(voters.into_iter().chain(learners));
    let mut outgoing = BTreeSet::from_iter(voters_outgoing);
    for_each_entry(log, index.saturating_add(1), |entry, is_committed| {
        let Some(change) = decode_change(entry)? else { return Ok(()) };
        if change.enter_joint().is_some() {
            outgoing.extend(&members);
        } else if change.leave_joint() && is_committed {
            outgoing.clear();
        }
        for single in change.changes.iter().filter(|single| single.node_id != raft::INVALID_ID) {
            if single.change_type != ConfChangeType::RemoveNode {
                members.insert(single.node_id);
            } else if is_committed {
                members.remove(&single.node_id);
            }
        }
        Ok(())
    })?;
    Ok(members.union(&outgoing).count() == 1)
}

/// Makes a new storage that of a founding member. Call it on each of them with the same `voters`, and on no
/// node that joins later. It does nothing if the log has entries.
///
/// The group starts from a snapshot at index 1, so a node that joins learns the members from a snapshot too.
///
/// # Errors
/// [`Error::Refused`] without voters or for the id 0; the storage's.
pub fn bootstrap(storage: &mut Storage<impl Application>, voters: &[u64]) -> Result<()> {
    if voters.is_empty() || voters.contains(&0) {
        return Err(Error::Refused("a group needs at least one voter, and no id may be 0".to_owned()));
    }
    if storage.log().last_index() > 0 {
        return Ok(());
    }
    let members = encode_members(&ConfState { voters: voters.to_vec(), ..ConfState::default() });
    storage.apply_unchecked(&[Entry::new(1, FOUNDED_AT, "")], Some(members))?;
    storage.start_snapshot()?.run().map(drop)
}
