//! What only Thalweg's own crates call. Any release may change it.

pub use crate::api::age::AgeExt;
pub use crate::api::archive::{OpenArchive, StoredLog, set_default_archive};
pub use crate::api::backup::RestoreExt;
pub use crate::api::engine::own_tier;
pub use crate::api::erase::{CURSORS_PARTITION, EraseFuture, Erasers};
pub use crate::api::feed::Feed;
pub use crate::api::fetching::retry_fetch;
pub use crate::api::log_ext::LogExt;
pub use crate::api::memory::{FittedLog, adopt_directory, fit_log};
pub use crate::api::owned::abandon;
pub use crate::api::partition_ext::PartitionExt;
pub use crate::api::reader::storing_position;
pub use crate::api::reader::tombstones::Tombstones;
pub use crate::api::shared::ViewExt;
pub use crate::api::shared::checkpoint::{Checkpoint, Checksum, Discontinuity, Witness};
#[cfg(feature = "planted")]
pub use crate::api::simulated::{simulate_backup, simulate_restore};
pub use crate::api::ticket::finished;
pub use crate::api::tiering::{OwnedTier, STORE_NAME, store_url};
pub use crate::backup::restore_with_progress;
pub use crate::clock::{ClockDoubt, ClockGuard, SecondOpinion};
pub use crate::config::stated::{Statement, last_statement, stating, unapplied, with_own_statement};
pub use crate::config::stored::{clock_of, with_clock, with_format_version};
pub use crate::ids::{WalPosition, WalSequence};
pub use crate::mailbox::burst::{burst, burst_blocking};
pub use crate::mailbox::closing::{CLOSE_WORK_TIME, EXIT_TIMEOUT};
pub use crate::mailbox::erase::ErasedPart;
pub use crate::mailbox::feed::FeedItem;
pub use crate::mailbox::hold::{RetentionHold, RetentionHolds};
pub use crate::mailbox::loss::{Cause, Losses, RefusedBy, Unread, mark_from_bits, mark_to_bits};
pub use crate::mailbox::query::{CheckedSegment, DamagedSegment};
pub use crate::mailbox::remote::{
    RemoteFetch, RemoteFrom, RemoteLog, RemoteTrim, StoredPartition, UploadBacklog,
};
pub use crate::mailbox::slot::{block_on, poll_for};
pub use crate::mailbox::watermarks::retention_hold;
pub use crate::maintain::expire::ExpiryScan;
pub use crate::maintain::scan::{KeyFilter, KeyScan};
pub use crate::record::{
    DerivedState, OpaqueBatch, OpaqueFormat, OpaqueRecord, OpaqueRecords, OpaqueTransaction, StateSnapshot,
};

pub mod auto {
    pub use crate::config::auto::*;
}

pub mod inspect {
    pub use crate::inspect::*;
}

pub mod manifest {
    pub use crate::manifest::*;
}

pub mod memory {
    pub use crate::config::memory::*;
}

#[cfg(feature = "planted")]
pub mod planted {
    pub use crate::planted::*;
}

pub mod probe {
    pub use crate::probe::*;
}

pub mod record {
    pub use crate::record::*;
}

pub mod segment {
    pub use crate::segment::*;
}

#[cfg(feature = "stages")]
pub mod stages {
    pub use crate::stages::*;
}

pub mod superblock {
    pub use crate::superblock::*;
}

pub mod wal {
    pub use crate::wal::*;
}

pub mod wire {
    pub use crate::wire::*;
}
