//! Types that a program receives, but rarely needs to name: reports, the parts of errors, and a few futures.

pub use thalweg_io::Clock;
pub use thalweg_io::lock::LockError;

pub use crate::api::creating::Creating;
pub use crate::api::flush::Resumed;
pub use crate::api::log::AtomicAppendResult;
pub use crate::api::reader::{Backward, Direct, Source};
pub use crate::api::replica::OpeningReplica;
pub use crate::api::shared::{Named, NamedPosition, Shared};
pub use crate::config::commit_choice::CommitChoice;
pub use crate::ids::{FileNumber, GroupNumber, ShardId};
pub use crate::mailbox::erase::{EraseError, EraseOptions, Erased, Remains};
pub use crate::mailbox::loss::Mark;
pub use crate::mailbox::prepare::PrepareError;
pub use crate::mailbox::priority::Priority;
pub use crate::mailbox::progress::ShardProgress;
pub use crate::mailbox::watermarks::Watermarks;
pub use crate::mailbox::write::{ReplicaInfo, WriteResult};
pub use crate::metrics::{DiskStats, Latency};
pub use crate::record::{BatchHeader, BatchKind, Codec, Packing};
pub use crate::recovery::recover::{RecoverError, RecoveryReport};
pub use crate::wire::Malformed;
