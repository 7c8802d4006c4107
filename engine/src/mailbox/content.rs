//! The records of one batch on their way to a commit group.

use crate::mailbox::Mailbox;
use crate::record::entries::Entries;
use crate::record::{Batch, Record};

/// What a [`Part`](crate::mailbox::request::Part) holds.
#[derive(Debug)]
pub(crate) enum Content {
    Batch(Batch),
    /// Records that their caller has encoded.
    Entries(Entries),
}

impl Content {
    /// Encodes a batch of small records on the caller's thread, unless the shard has to classify them.
    pub(crate) fn new(batch: Batch, bytes_max: u64, mailbox: &Mailbox) -> Content {
        let may_encode = mailbox.classify.get().is_none();
        let entries = may_encode.then(|| Entries::of_small(batch.records(), bytes_max)).flatten();
        entries.map_or(Content::Batch(batch), Content::Entries)
    }

    /// Whether its records may join those of other appends in one batch.
    pub(crate) fn can_share(&self) -> bool {
        match self {
            Content::Batch(batch) => !matches!(batch, Batch::Opaque { .. }),
            Content::Entries(entries) => !entries.is_in_buffer(),
        }
    }

    /// The offsets that it takes.
    pub(crate) fn count(&self) -> u32 {
        match self {
            Content::Batch(batch) => batch.count(),
            Content::Entries(entries) => entries.count,
        }
    }

    /// The records, if the caller gave them as such.
    pub(crate) fn records(&self) -> &[Record] {
        match self {
            Content::Batch(batch) => batch.records(),
            Content::Entries(_) => &[],
        }
    }

    /// The body of an opaque batch.
    pub(crate) fn opaque(&self) -> Option<&[u8]> {
        if let Content::Batch(Batch::Opaque { bytes, .. }) = self { Some(bytes) } else { None }
    }

    pub(crate) fn set_missing_timestamps(&mut self, now_ms: i64) {
        match self {
            Content::Batch(batch) => batch.set_missing_timestamps(now_ms),
            Content::Entries(entries) => entries.default_ms = Some(now_ms),
        }
    }
}
