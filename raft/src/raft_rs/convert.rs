//! Converts raft-rs's types to and from what the log stores.

use raft::eraftpb;

use crate::raft_rs::members::decode_members;
use crate::{Applied, Entry, EntryType, Result};

pub(super) fn to_stored(entry: eraftpb::Entry) -> Entry {
    let entry_type = match entry.get_entry_type() {
        eraftpb::EntryType::EntryNormal => EntryType::Normal,
        eraftpb::EntryType::EntryConfChange => EntryType::ConfChange,
        eraftpb::EntryType::EntryConfChangeV2 => EntryType::ConfChangeV2,
    };
    Entry { term: entry.term, index: entry.index, entry_type, data: entry.data, context: entry.context }
}

pub(super) fn from_stored(entry: Entry) -> eraftpb::Entry {
    let Entry { term, index, entry_type, data, context } = entry;
    let entry_type = match entry_type {
        EntryType::Normal => eraftpb::EntryType::EntryNormal,
        EntryType::ConfChange => eraftpb::EntryType::EntryConfChange,
        EntryType::ConfChangeV2 => eraftpb::EntryType::EntryConfChangeV2,
    };
    eraftpb::Entry { entry_type, term, index, data, context, ..eraftpb::Entry::default() }
}

/// A snapshot without its data, which travels beside the message.
pub(super) fn describe_snapshot(applied: &Applied) -> Result<eraftpb::Snapshot> {
    let mut snapshot = eraftpb::Snapshot::default();
    let metadata = snapshot.mut_metadata();
    (metadata.index, metadata.term) = (applied.index, applied.term);
    metadata.set_conf_state(decode_members(&applied.membership)?);
    Ok(snapshot)
}
