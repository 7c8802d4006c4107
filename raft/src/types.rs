//! What Raft stores.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// What a node must remember before it sends a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HardState {
    /// The latest term that the node has seen.
    pub term: u64,
    /// The node that it voted for in that term; 0 for none.
    pub vote: u64,
    /// The highest index known to be committed; 0 for none.
    pub commit: u64,
}

impl HardState {
    /// A hard state of these values.
    #[must_use]
    pub fn new(term: u64, vote: u64, commit: u64) -> HardState {
        HardState { term, vote, commit }
    }
}

/// What an entry holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EntryType {
    /// A command for the application. An empty one, such as a new leader's first entry, is not applied.
    #[default]
    Normal,
    /// A change of one member.
    ConfChange,
    /// A change of any number of members, by joint consensus.
    ConfChangeV2,
}

/// An entry of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entry {
    /// The term of the leader that created it.
    pub term: u64,
    /// Its position in the log.
    pub index: u64,
    /// What `data` holds.
    pub entry_type: EntryType,
    /// The command or the change.
    pub data: Bytes,
    /// Stored and replicated with it, for the proposer's own use.
    pub context: Bytes,
}

impl Entry {
    /// A normal entry.
    pub fn new(term: u64, index: u64, data: impl Into<Bytes>) -> Entry {
        Entry { term, index, data: data.into(), ..Entry::default() }
    }

    /// The same entry of another type.
    #[must_use]
    pub fn with_type(self, entry_type: EntryType) -> Entry {
        Entry { entry_type, ..self }
    }

    /// The bytes of its data and context: what limits on reads and writes count.
    #[must_use]
    pub fn size(&self) -> u64 {
        (self.data.len() + self.context.len()) as u64
    }

    pub(crate) fn is_command(&self) -> bool {
        self.entry_type == EntryType::Normal && !self.data.is_empty()
    }
}

/// How far a state machine, or a snapshot of it, has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Applied {
    /// The index of the last entry applied.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
    /// The group's members at that point, as the consensus library's adapter encodes them.
    pub membership: Bytes,
}

impl Applied {
    /// The position after the entry of this term and index.
    pub fn new(term: u64, index: u64, membership: impl Into<Bytes>) -> Applied {
        Applied { index, term, membership: membership.into() }
    }
}
