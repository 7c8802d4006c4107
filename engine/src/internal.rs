//! What only Thalweg's own crates call. Any release may change it.

pub use crate::api::age::AgeExt;
pub use crate::api::archive::{OpenArchive, StoredLog, attach_archive, set_default_archive};
pub use crate::api::backup::RestoreExt;
pub use crate::api::engine::{is_shared_handle, own_tier};
pub use crate::api::erase::{CURSORS_PARTITION, EraseFuture, Erasers};
pub use crate::api::feed::Feed;
pub use crate::api::fetching::clean_end_of;
pub use crate::api::fetching::retry_fetch;
pub use crate::api::guests::opening::open_shared;
pub use crate::api::log_ext::LogExt;
pub use crate::api::memory::{FittedLog, adopt_directory, fit_log};
pub use crate::api::owned::abandon;
pub use crate::api::partition_ext::PartitionExt;
pub use crate::api::reader::tombstones::Tombstones;
pub use crate::api::reader::{skip_pause, subscribed, with_level};
pub use crate::api::shared::ViewExt;
pub use crate::api::shared::checkpoint::{Checkpoint, Checksum, Discontinuity, Witness};
#[cfg(feature = "planted")]
pub use crate::api::simulated::{simulate_backup, simulate_restore};
pub use crate::api::ticket::finished;
pub use crate::api::tiering::OwnedTier;
pub use crate::backup::restore_with_progress;
pub use crate::clock::{Belief, ClockDoubt, ClockGuard, SecondOpinion};
pub use crate::config::request::{creating, replacing, stating, unapplied};
pub use crate::config::stated::{Statement, StoredSettings};
pub use crate::config::stored::{clock_of, with_clock, with_format_version, with_full_wal};
pub use crate::files::store_record::{RECOVERY_NAME, STORE_NAME, StoreRecord, StoreRole, store_url};
pub use crate::ids::{WalPosition, WalSequence};
pub use crate::mailbox::burst::{burst, burst_blocking};
pub use crate::mailbox::closing::{CLOSE_WORK_TIME, EXIT_TIMEOUT};
pub use crate::mailbox::erase::ErasedPart;
pub use crate::mailbox::feed::FeedItem;
pub use crate::mailbox::hold::{RetentionHold, RetentionHolds};
pub use crate::mailbox::loss::{Cause, Losses, RefusedBy, Unread, mark_from_bits, mark_to_bits};
pub use crate::mailbox::query::{CheckedSegment, DamagedSegment};
pub use crate::mailbox::remote::{RemoteFetch, RemoteFrom, RemoteLog, StoredPartition, UploadBacklog};
pub use crate::mailbox::slot::{block_on, poll_for};
pub use crate::mailbox::watermarks::retention_hold;
pub use crate::maintain::expire::ExpiryScan;
pub use crate::maintain::scan::{KeyFilter, KeyScan};
pub use crate::record::{
    DerivedState, OpaqueBatch, OpaqueFormat, OpaqueRecord, OpaqueRecords, OpaqueTransaction, StateSnapshot,
};

pub mod auto {
    pub use crate::config::auto::{Auto, BOOLEAN, NUMBER, WORD, deserialize, serialize};
}

pub mod inspect {
    pub use crate::inspect::{
        Damage, Dumped, DumpedChange, DumpedControl, DumpedPiece, DumpedReplica, DumpedSettings,
        InspectError, Lost, RepairReport, Repaired, VerifyReport, dump, dump_pieces, repair, repair_on,
        repaired_ms, verify, verify_on,
    };
}

pub mod manifest {
    pub use crate::manifest::{
        Change, EDIT_HEADER_BYTES, Edit, History, HistoryPoint, Manifest, Opening, SegmentKind, SegmentMeta,
        TieredPrefix, decode_edit, encode_edit,
    };
}

pub mod memory {
    pub use crate::config::memory::{Fit, MIB, Memory, engine_bytes, resolved, shard_count, total};
}

#[cfg(feature = "planted")]
pub mod planted {
    pub use crate::planted::{Planted, plant, simulate_callers};
}

pub mod probe {
    pub use crate::probe::{
        Blocks, Budget, Doubt, Load, Measurement, Mixed, PROBE_NAME, ProbeError, ProbeReport, READ_BYTES,
        Sample, Sampler, Setup,
    };

    pub mod stats {
        pub use crate::probe::stats::{Estimate, TRIALS_MIN, median};
    }
}

pub mod record {
    pub use crate::record::{
        AgeRule, BATCH_HEADER_BYTES, BatchHeader, BatchKind, Codec, Header, MarkerEffect, Oldest, Packer,
        Packing, Record, RecordRefs, RunTimes, Savings, Size, Spread, TimeRange, UNPACKED_BYTES_MAX,
        check_batch, cut_before, encoded_len_max, is_ahead, stored_codec, unpack, write_record,
    };
}

pub mod segment {
    pub use crate::segment::{
        CheckedEntry, ENTRY_BYTES, Footer, IndexEntry, RUN_BYTES, ReadError, Run, SegmentIdentity,
        SegmentImage, TRAILER_BYTES, Trailer, decode_footer, encode_footer,
    };
}

#[cfg(feature = "stages")]
pub mod stages {
    pub use crate::stages::{GroupParts, Indexed, Letter, Letterbox, Tail, open_simulated};
}

pub mod superblock {
    pub use crate::superblock::{SUPERBLOCK_NAME, Superblock};
}

pub mod wal {
    pub mod control {
        pub use crate::wal::control::{Control, push_settings, read_name, read_settings};
    }

    pub mod file_header {
        pub use crate::wal::file_header::{FILE_HEADER_BYTES, FileHeader};
    }

    pub mod group {
        pub use crate::wal::group::{BatchDigest, GROUP_HEADER_BYTES, GroupHeader, check_batches};
    }
}

pub mod wire {
    pub use crate::wire::{
        Fields, Malformed, NEWEST_VERSION, REPLICA_VERSION, check_crc, push_prefixed, push_uvarint,
        uvarint_len, zigzag,
    };
}
