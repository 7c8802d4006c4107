//! The manifest of a shard: which files it has, what each is for, and which partitions exist.
//!
//! It changes through edits. Each edit names the revision it expects, is validated against the current state,
//! is appended to the manifest file, and takes effect once it is durable.

mod codec;
mod edit;
mod epochs;
mod file;
mod history;
mod load;
mod predicate;
mod prefix;
mod refresh;
mod replicas;
mod snapshot;
mod state;

pub use codec::{EDIT_HEADER_BYTES, decode_edit, encode_edit};
pub use edit::{Change, Edit, SegmentKind, SegmentMeta};
pub(crate) use epochs::EpochTable;
pub(crate) use file::{
    BACKUP_GENERATION, ManifestError, ManifestFile, generation_of, is_full, manifest_name,
};
pub use history::{History, HistoryPoint, Opening};
pub(crate) use load::{Loaded, StoredManifest, load_live, load_stored};
pub use prefix::TieredPrefix;
pub(crate) use refresh::refresh;
pub(crate) use replicas::ReplicaChange;
pub use state::Manifest;
