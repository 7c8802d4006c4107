//! Bugs planted on purpose: what proves the log is itself proved by finding them (`tests/sim/planted.rs`).
//!
//! Each is one call at the place where the bug would be. Only a build with the feature `planted` can
//! have one; without it `planted` is a constant `false`, and nothing of this is left in the program.

#![cfg_attr(not(feature = "planted"), expect(unreachable_pub, reason = "tests alone choose a bug"))]

/// Names the bugs, and lists them.
macro_rules! bugs {
    ($($(#[doc = $what:literal])+ $bug:ident,)+) => {
        /// The bugs of this crate; those of the memory and of the disk are in `io/src/planted.rs`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Planted {
            $($(#[doc = $what])+ $bug,)+
        }

        #[cfg(feature = "planted")]
        impl Planted {
            /// Every bug.
            pub const ALL: &[Planted] = &[$(Planted::$bug,)+];
        }
    };
}

bugs! {
    // Appending.

    /// Callers hear of a group when its write begins.
    AckBeforeSync,
    /// A caller that commits on its own thread treats a failed write as durable.
    CallerIgnoresFailedWrite,
    /// Groups are written and never synced.
    NoSync,
    /// The sync begins together with the write, so that it covers nothing of it.
    SyncBeforeWriteEnds,
    /// A group whose write failed is acknowledged all the same.
    FailedWriteAcked,
    /// After a failed write the file is synced, and the group acknowledged if that works.
    FailedSyncRetried,
    /// After a failed write its callers are told, and the shard goes on.
    ShardGoesOnAfterFailure,
    /// A group is acknowledged before those in front of it are durable.
    GroupsAckedOutOfOrder,
    /// The answers of a group are given the wrong way round.
    AnswersSwapped,
    /// A ticket is answered a second time.
    TicketResolvedTwice,
    /// An append over several partitions becomes two groups.
    JointAppendTorn,
    /// A trim is acknowledged when it arrives.
    TrimNotDurable,
    /// An append goes where the partition ends, wherever its caller expected that.
    ExpectationIgnored,
    /// A group says that it is durable itself, not the one before it.
    ProofTooEarly,
    /// A shard is told of another's part before what lies in front of that is decided.
    PartAnnouncedEarly,
    /// A group takes parts of two appends over several shards.
    PartsShareGroup,
    /// A part is published before the others are durable.
    JointPublishedUndecided,
    /// A part does not say that other shards have others.
    JointPartUnmarked,
    /// The active WAL file takes further groups when it is full.
    WalFileOverfilled,

    // Reading.

    /// Readers see what is not durable yet.
    ReadPastFlushed,
    /// Readers that wait at the end are not told of more.
    WaitingReadersForgotten,
    /// Batches read from disk are not compared with their checksum.
    BatchUnchecked,
    /// What is read from disk may be other batches than those the index names.
    PlaceUnchecked,
    /// Index entries are compared neither with their checksum nor with what lies where they point.
    IndexUnchecked,
    /// A failed read counts as the end of the log.
    ReadErrorIsEnd,
    /// Readers may hold all chunks of the tail cache.
    ViewsUnbounded,
    /// Segments that were opened for a read stay open.
    SegmentsStayOpen,

    // The idle log, and its closing.

    /// The marker of an idle log is not written.
    IdleMarkerSkipped,
    /// Closing does not note in the manifest how far the log was durable.
    ClosedNoteSkipped,
    /// Closing does not wait for what is on its way.
    ClosedWhileWriting,
    /// Closing stops maintenance while queued appends still need a WAL file.
    MaintenanceStoppedEarly,

    // In the background.

    /// The name of a new WAL file is not made durable.
    NoDirectorySyncOfWal,
    /// The name of a new segment is not made durable.
    NoDirectorySyncOfSegment,
    /// The name of a new manifest is not made durable.
    NoDirectorySyncOfManifest,
    /// A failed sync of a directory is tried again, and counts if that works.
    DirectorySyncRetried,
    /// Several files come to their names at once.
    NamesTogether,
    /// The manifest names a segment that is not durable.
    SegmentNotSynced,
    /// A new segment is not read back before it takes the place of others.
    SegmentNotReadBack,
    /// Edits of the manifest are written and never synced.
    ManifestNotSynced,
    /// A failed sync of the manifest is tried again, and counts if that works.
    ManifestSyncRetried,
    /// A sealed WAL file is used again before the manifest says that it is sealed.
    WalRecycledEarly,
    /// Sealing one file declares all full ones sealed.
    FloorTooEarly,
    /// A dead segment is removed before the manifest forgets it.
    SegmentRemovedEarly,
    /// A trim does not get into the manifest.
    TrimNotInManifest,
    /// A deletion does not get into the manifest.
    DeletionNotInManifest,
    /// New settings do not get into the manifest.
    SettingsNotInManifest,
    /// Retention goes on when enough is gone.
    RetentionTakesAll,
    /// Compaction keeps the first record of a key.
    CompactionKeepsFirst,
    /// Compaction leaves tombstones out whatever their age.
    TombstonesDroppedAtOnce,
    /// Merging leaves a batch out.
    MergeLosesBatch,
    /// Merged segments are removed before the manifest has what replaces them.
    MergedRemovedEarly,
    /// Sealing leaves out a partition whose deletion is not durable yet.
    SealSkipsDeleting,
    /// An old WAL file that finds no spare wakes maintenance, which asks for the roll again at once.
    RollRetriedAtOnce,
    /// Each new manifest leaves a temporary file behind.
    TemporaryFileLeaked,

    // Opening.

    /// What is damaged is cut off although a later group proves that it was durable.
    CutInTheMiddle,
    /// What can't be read is cut off like a torn write.
    UnreadableIsTorn,
    /// Groups count whatever life of the file they are from.
    NoSalt,
    /// Groups count wherever they lie.
    NoPositionCheck,
    /// A group whose header is whole counts as whole.
    TornGroupKept,
    /// A WAL file whose header is damaged counts as unused.
    LostHeaderIsSpare,
    /// A WAL file that is not there is left out.
    MissingFileIgnored,
    /// A WAL file that was cut short counts as whole.
    ShortFileIgnored,
    /// Edits of the manifest are not compared with their checksum.
    ManifestUnchecked,
    /// Group numbers go on with the last one used.
    GroupNumberReused,
    /// Offsets go on behind the last segment.
    OffsetsReused,
    /// Partition ids go on with the last one used.
    PartitionIdReused,
    /// The last group of the log is left out.
    LastGroupForgotten,
    /// Where the log was cut is not recorded.
    CutNotRecorded,
    /// A part of an append over several shards stays though another is missing.
    BrokenJointKept,
    /// An append over several shards is whole when the first of them has its part.
    JointDecidedByOne,
    /// Appends over several shards are numbered from one again.
    JointNumberReused,
    /// An empty WAL takes the previous group's checksum from its first file, even one from before a cut.
    PreviousFromStaleFile,

    // Replicas.
    /// A truncation is applied in memory and not written to the WAL.
    TruncationNotWritten,
    /// A truncation does not wait for the partition's writes in flight.
    TruncationOvertakesWrite,
    /// A truncation may remove records below the high watermark.
    TruncationBelowWatermark,
    /// Shortened runs do not get into the manifest.
    ClipNotInManifest,
    /// Shortened runs get into the manifest before the truncation is durable.
    ClipBeforeDurable,
    /// A segment that was being sealed during a truncation is adopted whole.
    SealedRunNotClipped,
    /// Sealing does not wait for a truncation that is not durable yet.
    SealIgnoresTruncation,
    /// A merge is used although a truncation has changed its inputs.
    MergeIgnoresTruncation,
    /// A truncation does not wait for a merge that is replacing its segments.
    TruncationOvertakesMerge,
    /// Merging copies the truncated end of a run.
    MergeIgnoresClip,
    /// Retention removes records above the high watermark.
    RetentionPastWatermark,
    /// Ordinary readers see records above the high watermark.
    ReadPastWatermark,
    /// Readers see the truncated end of a run.
    ReadIgnoresClip,
    /// Recovery replays batches that a later truncation removed.
    TruncatedBatchesReplayed,
    /// A truncation leaves the epoch table as it is.
    EpochsNotTruncated,
    /// Epoch tables do not get into the manifest.
    EpochsNotInManifest,

    // Backups.
    /// A segment is recycled, truncated or punched although a backup has a link to it.
    BackupLinksIgnored,
    /// A sealed WAL file is recycled before a backup has copied it.
    BackupWalRecycled,
    /// A backup shows each shard at another moment.
    BackupShardsCutApart,
    /// A backup takes any file of the right name from the previous one.
    BackupReusesByName,
    /// The names of a backup's files are not made durable.
    BackupNamesNotSynced,

    // Ageing. No record is lost, so only the simulated year finds these.
    /// Appends may fill the disk to its last byte, and no hole is punched.
    NoReserve,
    /// Removed records stay in their segments for as long as their neighbours do.
    PurgeSkipped,
    /// Removed records stay in the unused parts of WAL files.
    WalNeverReplaced,
    /// Only sparse segments are rewritten for their space.
    WasteIgnored,
    /// Small segments are never merged.
    FragmentsStay,
    /// Records of all lifetimes share segments.
    LifetimesMixed,
}

thalweg_io::planted_switch!(feature = "planted");

#[cfg(feature = "planted")]
thread_local! {
    static HAS_SIMULATED_CALLERS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Makes the shards that this thread turns commit as waiting callers do, whenever those could.
#[cfg(feature = "planted")]
pub fn simulate_callers(is_on: bool) {
    HAS_SIMULATED_CALLERS.set(is_on);
}

#[cfg(feature = "planted")]
pub(crate) fn has_simulated_callers() -> bool {
    HAS_SIMULATED_CALLERS.get()
}

// Decided while compiling: what a bug would do is not in the program.
#[cfg(not(feature = "planted"))]
const _: () = assert!(!planted(Planted::AckBeforeSync));
