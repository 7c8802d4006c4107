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
mod refresh;
mod replicas;
mod snapshot;
mod state;

pub use codec::{EDIT_HEADER_BYTES, decode_edit, encode_edit};
pub use edit::{Change, Edit, SegmentKind, SegmentMeta};
pub use epochs::EpochTable;
pub(crate) use file::{BACKUP_GENERATION, generation_of, is_full};
pub use file::{ManifestError, ManifestFile, manifest_name};
pub use history::{History, HistoryPoint, Opening};
pub use load::{Loaded, load};
pub(crate) use load::{StoredManifest, load_live, load_stored};
pub use predicate::Conflict;
pub(crate) use refresh::refresh;
pub use replicas::ReplicaChange;
pub use state::{Manifest, PartitionMeta};
