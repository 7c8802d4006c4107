//! The messages between a guest and its owner. Each is a call's number and a [`Call`] or a [`Reply`], in
//! postcard's encoding.

use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use thalweg_io::View;

use crate::api::guests::backup::BackupState;
use crate::config::request::stating;
use crate::config::{CompactionTrigger, PartitionConfig, PartitionSettings, StoredSettings};
use crate::ids::{Offset, PartitionId, ShardId};
use crate::mailbox::append::{Ack, AppendError, Appended};
use crate::mailbox::content::Content;
use crate::mailbox::erase::{EraseError, EraseOptions, Erased};
use crate::mailbox::fetch::{Compacted, FetchError, FetchRequest, Found, ReadFrom, ReadLevel, Unchecked};
use crate::mailbox::prepare::PrepareError;
use crate::mailbox::query::PartitionInfo;
use crate::mailbox::remote::RemoteHints;
use crate::mailbox::request::{ControlError, Part, TrimKind};
use crate::mailbox::slot::Slot;
use crate::metrics::ShardStats;
use crate::record::cut::{Bounds, Expected, Piece};
use crate::record::entries::Entries;
use crate::record::{Batch, BatchView, Size, check_batch};

/// A guest joins only an owner of the same version. Raise it with any change to these types, or to the errors
/// and reports that they contain.
pub(super) const VERSION: u32 = 2;
/// The most bytes of a fetch, apart from its first batch.
const FETCH_BYTES_MAX: u32 = 64 << 20;

/// A guest's message.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::api) enum Call {
    /// This guest takes over when the owner ends. Like the next three, it gets no reply.
    Heir,
    /// Begins a new chain, after the guest has seen the outcome of all its appends.
    Restart,
    /// Nobody waits for the read of this number any more.
    Cancel,
    EndLinger,
    Ping,
    Append(Ack, SentPart),
    AppendAtomic(Vec<SentPart>),
    Fetch(SentFetch),
    /// Waits until the partition's appends so far are durable, and ends no linger.
    Confirm(PartitionId),
    Find(String),
    List,
    /// The name, the settings and the chosen shard.
    Create(String, Box<StoredSettings>, Option<usize>),
    Delete(String, PartitionId),
    Trim(PartitionId, Offset, TrimKind),
    Configure(PartitionId, Box<SentConfig>),
    Restate(PartitionId, Box<SentConfig>),
    Describe(PartitionId),
    Trigger(PartitionId, CompactionTrigger),
    Stats(ShardId),
    Prefault(ShardId),
    Prepare,
    Erase {
        options: EraseOptions,
        has_erased_cursors: bool,
    },
    ShareTail(u64),
    /// Starts a backup of this name, in the directory that came with the call.
    Backup(Blob),
    PollBackup {
        cancels: bool,
    },
}

impl Call {
    /// Whether it must not pass an earlier append of its guest.
    pub(super) fn follows_appends(&self) -> bool {
        matches!(self, Call::Fetch(fetch) if fetch.from == ReadFrom::Latest)
    }

    /// Whether it changes the partition table. Such a call is never repeated.
    pub(super) fn is_change(&self) -> bool {
        matches!(
            self,
            Call::Create(..) | Call::Delete(..) | Call::Trim(..) | Call::Configure(..) | Call::Restate(..)
        )
    }
}

/// An owner's message.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::api) enum Reply {
    /// The first message, which is the same in every version.
    Welcome {
        version: u32,
        identity: u128,
    },
    /// The last message. All appends are durable, and the calls without a reply have changed nothing.
    Goodbye,
    /// The call has changed nothing, and the guest should send it again.
    Again,
    Done(Option<()>),
    Appended(Result<Vec<Appended>, AppendError>),
    Found(Result<SentFound, FetchError>),
    Durable(Result<Offset, FetchError>),
    Names(Vec<(Arc<str>, PartitionId)>),
    Changed(Result<PartitionId, ControlError>),
    Info(Option<Box<PartitionInfo>>),
    Stats(Option<Box<ShardStats>>),
    Prepared(Result<(), PrepareError>),
    Erased(Result<Erased, EraseError>),
    TailShared(Result<(), String>),
    Backup(BackupState),
}

impl Reply {
    pub(super) fn has_records(&self) -> bool {
        matches!(self, Reply::Found(Ok(found)) if !found.bytes.0.is_empty())
    }
}

/// Bytes that are copied in one piece. Serde would encode a `Vec<u8>` byte by byte.
#[derive(Debug, Default)]
pub(in crate::api) struct Blob(pub Vec<u8>);

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Blob, D::Error> {
        <&[u8]>::deserialize(from).map(|bytes| Blob(bytes.to_vec()))
    }
}

/// A [`PartitionConfig`] without its shard, which the guest has checked.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::api) struct SentConfig {
    values: PartitionSettings,
    stated: Vec<String>,
}

impl SentConfig {
    pub(in crate::api) fn of(config: PartitionConfig) -> Box<SentConfig> {
        let stated = config.stated_names().map(str::to_owned).collect();
        Box::new(SentConfig { values: config.into(), stated })
    }

    pub(super) fn config(&self) -> PartitionConfig {
        stating(&self.values, &self.stated)
    }
}

/// A batch for one partition.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::api) struct SentPart {
    pub partition: PartitionId,
    expected: Option<Offset>,
    /// The offsets and the largest timestamp of an opaque batch. Otherwise `bytes` are [`Entries`].
    opaque: Option<(u32, i64)>,
    bytes: Blob,
}

impl SentPart {
    pub(super) fn of(part: &Part) -> SentPart {
        let Part { partition, expected, .. } = *part;
        let mut sent = SentPart { partition, expected, opaque: None, bytes: Blob::default() };
        sent.add(&part.batch);
        sent
    }

    /// Adds the records of a further append.
    pub(super) fn add(&mut self, content: &Content) {
        let out = &mut self.bytes.0;
        match content {
            Content::Entries(entries) => out.extend_from_slice(entries.bytes()),
            Content::Batch(Batch::Opaque { bytes, count, max_timestamp_ms }) => {
                assert!(out.is_empty(), "an opaque batch is sent alone");
                self.opaque = Some((*count, *max_timestamp_ms));
                out.extend_from_slice(bytes);
            }
            Content::Batch(batch) => batch.records().iter().for_each(|record| Entries::encode(record, out)),
        }
    }

    /// None if its records are malformed.
    pub(super) fn into_part(self) -> Option<Part> {
        let SentPart { partition, expected, opaque, bytes: Blob(bytes) } = self;
        let (batch, bytes_max) = match opaque {
            Some((count, max_timestamp_ms)) => {
                let batch = Batch::Opaque { bytes: bytes.into(), count, max_timestamp_ms };
                let bytes_max = batch.encoded_len_max();
                (Content::Batch(batch), bytes_max)
            }
            None => {
                Entries::check(bytes).map(|(entries, bytes_max)| (Content::Entries(entries), bytes_max))?
            }
        };
        Some(Part { partition, batch, expected, bytes_max })
    }
}

/// Defines [`SentFetch`], which has the plain fields of a [`FetchRequest`].
macro_rules! sent_fetch {
    ($($field:ident: $type:ty),*) => {
        #[derive(Debug, Serialize, Deserialize)]
        pub(in crate::api) struct SentFetch {
            $(pub $field: $type,)*
            is_probe: bool,
        }

        impl SentFetch {
            pub(super) fn of(request: &FetchRequest) -> SentFetch {
                SentFetch { $($field: request.$field.clone(),)* is_probe: request.remote.is_probe }
            }

            pub(super) fn into_request(mut self, slot: Arc<Slot<Result<Found, FetchError>>>) -> FetchRequest {
                self.bytes_max = self.bytes_max.min(FETCH_BYTES_MAX);
                let remote = RemoteHints { is_probe: self.is_probe, ..RemoteHints::default() };
                let attempts = Default::default();
                FetchRequest { $($field: self.$field,)* remote, promise: None, attempts, slot }
            }
        }
    };
}

sent_fetch! {
    partition: PartitionId, from: ReadFrom, until: Offset, times: Option<Range<i64>>, bytes_max: u32,
    batches_max: u32, is_lookup: bool, is_strict: bool, level: ReadLevel, past_watermark: bool, wait: bool,
    check: bool, continues: bool, searched_to: Offset, for_history: bool
}

/// A [`Found`]. The guest verifies and unpacks what the shard has left to the reader.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::api) struct SentFound {
    /// The batches, one after another, and then the unchecked pieces.
    bytes: Blob,
    batches: usize,
    /// Each piece's length and position in its file.
    unchecked: Vec<(usize, u64, Expected, Bounds)>,
    next: Offset,
    log_start: Offset,
    end: Offset,
    pub durable_end: Offset,
    is_end_hidden: bool,
    compacted: Compacted,
    stored: Option<(Offset, Size)>,
}

impl SentFound {
    pub(super) fn of(found: Found) -> SentFound {
        let Found {
            batches,
            lent,
            unchecked,
            next,
            log_start,
            end,
            durable_end,
            is_end_hidden,
            compacted,
            stored,
        } = found;
        let pieces = unchecked.iter().map(|each| &*each.piece.bytes);
        let all = batches.iter().map(BatchView::bytes).chain(lent.iter().map(|view| &**view)).chain(pieces);
        let bytes = Blob(Vec::from_iter(all).concat());
        let describe =
            |Unchecked { piece, expected, bounds }| (piece.bytes.len(), piece.position, expected, bounds);
        let (batches, unchecked) =
            (batches.len() + lent.len(), unchecked.into_iter().map(describe).collect());
        SentFound {
            bytes,
            batches,
            unchecked,
            next,
            log_start,
            end,
            durable_end,
            is_end_hidden,
            compacted,
            stored,
        }
    }

    /// None if it is malformed.
    pub(super) fn into_found(self) -> Option<Found> {
        let SentFound { next, log_start, end, durable_end, is_end_hidden, compacted, stored, .. } = self;
        let mut found =
            Found { next, log_start, end, durable_end, is_end_hidden, compacted, stored, ..Found::default() };
        let mut rest = View::copy_of(&self.bytes.0);
        let split = |rest: &mut View, len: usize| {
            let front = (len <= rest.len()).then(|| rest.slice(0..len))?;
            *rest = rest.slice(len..rest.len());
            Some(front)
        };
        for _ in 0..self.batches {
            let header = check_batch(&rest).ok().filter(|header| !header.is_unit())?;
            found.batches.push(BatchView::checked(header, split(&mut rest, header.len as usize)?));
        }
        for (len, position, expected, bounds) in self.unchecked {
            let piece = Piece { bytes: split(&mut rest, len)?, position };
            found.unchecked.push(Unchecked { piece, expected, bounds });
        }
        Some(found)
    }
}
