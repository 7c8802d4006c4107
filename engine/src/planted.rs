//! Deliberate bugs for mutation testing: the simulation must find each of them
//! (`tests/engine/simulated/random_faults/planted.rs`).
//!
//! Each bug is a call to `planted` at the place where it would occur. Only a build with the feature `planted`
//! can enable a bug. Otherwise the function is a constant `false`, and the compiler removes the faulty code.

#![cfg_attr(not(feature = "planted"), expect(unreachable_pub, reason = "tests alone choose a bug"))]

/// Declares the `Planted` enum and the list of its variants.
macro_rules! bugs {
    ($($(#[doc = $what:literal])+ $bug:ident,)+) => {
        /// The bugs of this crate. Bugs in memory and disk handling are in `io/src/planted.rs`.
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

    /// A commit group is acknowledged when its write starts.
    AckBeforeSync,
    /// A caller that commits on its own thread treats a failed write as durable.
    CallerIgnoresFailedWrite,
    /// Groups are written and never synced.
    NoSync,
    /// The sync starts together with the write, so it does not cover the write.
    SyncBeforeWriteEnds,
    /// A group is acknowledged although its write failed.
    FailedWriteAcked,
    /// After a failed write the file is synced, and the group is acknowledged if the sync succeeds.
    FailedSyncRetried,
    /// After a failed write its callers get an error, but the shard keeps running.
    ShardGoesOnAfterFailure,
    /// A group is acknowledged before earlier groups are durable.
    GroupsAckedOutOfOrder,
    /// Two callers in a group get each other's result.
    AnswersSwapped,
    /// A ticket is resolved twice.
    TicketResolvedTwice,
    /// An atomic append is split into two groups.
    JointAppendTorn,
    /// A trim is acknowledged when it arrives.
    TrimNotDurable,
    /// An append ignores its expected offset.
    ExpectationIgnored,
    /// A group's header claims that the group itself is durable, instead of an earlier group.
    ProofTooEarly,
    /// A part of an atomic append is announced as durable before the shard's earlier groups are decided.
    PartAnnouncedEarly,
    /// A shard approves its part of an atomic append that was queued after a lost append.
    VoteIgnoresLoss,
    /// A part of an atomic append is published before the other parts are durable.
    JointPublishedUndecided,
    /// A part of an atomic append does not record which shards hold the other parts.
    JointPartUnmarked,
    /// The active WAL file takes further groups when it is full.
    WalFileOverfilled,
    /// An append that reports a loss also resumes its partition.
    AppendHidesLossFromFlush,
    /// A refusal that is harmless for one partition of an atomic append counts as harmless for all.
    AtomicRefusalHarmless,
    /// An atomic append that reports a loss lifts only the fence of its first partition.
    OnlyFirstFenceLifted,
    /// An appender's durable end passes its records when their write starts.
    AppenderDurableBeforeSync,
    /// An appender's batch is stored although the one before it was refused.
    AppenderLeavesGap,

    // Reading.

    /// Readers see records that are not durable yet.
    ReadPastFlushed,
    /// Readers that wait at the end are not woken by new records.
    WaitingReadersForgotten,
    /// Batches read from disk are not compared with their checksum.
    BatchUnchecked,
    /// Batches read from disk are not checked to be the ones that the index names.
    PlaceUnchecked,
    /// Index entries are checked neither against their checksum nor against the batches that they point to.
    IndexUnchecked,
    /// A failed read counts as the end of the log.
    ReadErrorIsEnd,
    /// One failed read counts as corruption, whatever its cause.
    ReadFaultIsCorruption,
    /// A fetch that finds corruption does not mark the file.
    CorruptReadUnmarked,
    /// Readers may hold all chunks of the tail cache.
    ViewsUnbounded,
    /// Segments that were opened for a read stay open.
    SegmentsStayOpen,

    // Idling and closing.

    /// The marker of an idle log is not written.
    IdleMarkerSkipped,
    /// Closing does not record the durable end of the log in the manifest.
    ClosedNoteSkipped,
    /// Closing does not wait for writes in flight.
    ClosedWhileWriting,
    /// Closing stops maintenance while queued appends still need a WAL file.
    MaintenanceStoppedEarly,
    /// Closing truncates WAL files before the manifest says so.
    ShrunkBeforeManifest,
    /// Closing keeps no spare WAL file for the trims and deletions that free a full disk.
    ShrinkKeepsNoSpare,

    // Background work.

    /// The name of a new WAL file is not made durable.
    NoDirectorySyncOfWal,
    /// The manifest gets the new length of a WAL file before that length is durable.
    GrowthNotSynced,
    /// The new length of a WAL file does not get into the manifest.
    GrowthNotInManifest,
    /// Commits may move to a spare WAL file while it is being extended.
    GrowingFileUsed,
    /// The name of a new segment is not made durable.
    NoDirectorySyncOfSegment,
    /// The name of a new manifest is not made durable.
    NoDirectorySyncOfManifest,
    /// A failed directory sync is retried, and a successful retry is trusted.
    DirectorySyncRetried,
    /// Several tasks rename files and sync the directory concurrently.
    NamesTogether,
    /// The manifest names a segment that is not durable.
    SegmentNotSynced,
    /// A new segment is not read back before it replaces other files.
    SegmentNotReadBack,
    /// Edits of the manifest are written and never synced.
    ManifestNotSynced,
    /// A failed sync of the manifest is retried, and a successful retry is trusted.
    ManifestSyncRetried,
    /// A sealed WAL file is used again before the manifest says that it is sealed.
    WalRecycledEarly,
    /// Sealing one WAL file marks all full WAL files as sealed.
    FloorTooEarly,
    /// A dead segment is deleted while the manifest still lists it.
    SegmentRemovedEarly,
    /// A trim does not get into the manifest.
    TrimNotInManifest,
    /// A deletion does not get into the manifest.
    DeletionNotInManifest,
    /// New settings do not get into the manifest.
    SettingsNotInManifest,
    /// Retention keeps deleting after its limits are met.
    RetentionTakesAll,
    /// Retention waits for a time that a wrong clock has stored, or that has the wrong unit.
    FutureTimesBelieved,
    /// Compaction keeps the first record of a key.
    CompactionKeepsFirst,
    /// Compaction drops tombstones regardless of their age.
    TombstonesDroppedAtOnce,
    /// Merging drops a batch.
    MergeLosesBatch,
    /// The inputs of a merge are deleted before the manifest lists its output.
    MergedRemovedEarly,
    /// Sealing leaves out a partition whose deletion is not durable yet.
    SealSkipsDeleting,
    /// A roll by age that finds no spare file wakes maintenance, which retries the roll at once.
    RollRetriedAtOnce,
    /// Each new manifest leaves a temporary file behind.
    TemporaryFileLeaked,

    // Opening.

    /// A corrupt group is truncated although a later group proves that it was durable.
    CutInTheMiddle,
    /// Unreadable data is truncated like a torn write.
    UnreadableIsTorn,
    /// Groups from an earlier use of a recycled file are accepted.
    NoSalt,
    /// Groups are accepted without checking their number and position.
    NoPositionCheck,
    /// A torn group is accepted if its header is intact.
    TornGroupKept,
    /// A WAL file whose header is corrupt counts as unused.
    LostHeaderIsSpare,
    /// A missing WAL file is ignored.
    MissingFileIgnored,
    /// A WAL file that is too short counts as intact.
    ShortFileIgnored,
    /// Edits of the manifest are not compared with their checksum.
    ManifestUnchecked,
    /// After recovery, the last group number is used again.
    GroupNumberReused,
    /// After recovery, offsets continue from the end of the last segment, ignoring the WAL.
    OffsetsReused,
    /// After recovery, the last partition id is used again.
    PartitionIdReused,
    /// Recovery omits the last group of the log.
    LastGroupForgotten,
    /// Recovery does not record where it truncated the WAL.
    CutNotRecorded,
    /// A part of a cross-shard atomic append is kept although another part is missing.
    BrokenJointKept,
    /// A cross-shard atomic append counts as complete if its first shard has its part.
    JointDecidedByOne,
    /// After recovery, cross-shard atomic appends are numbered from 1 again.
    JointNumberReused,
    /// An empty WAL takes the previous group's checksum from a stale first file that predates a truncation.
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
    /// A backup captures the shards at different moments.
    BackupShardsCutApart,
    /// A backup reuses any file with the right name from the previous backup.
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

/// Makes the shards that this thread drives commit as waiting callers would, whenever that is possible.
#[cfg(feature = "planted")]
pub fn simulate_callers(is_on: bool) {
    HAS_SIMULATED_CALLERS.set(is_on);
}

#[cfg(feature = "planted")]
pub(crate) fn has_simulated_callers() -> bool {
    HAS_SIMULATED_CALLERS.get()
}

// Checks at compile time that a build without the feature contains no planted bug.
#[cfg(not(feature = "planted"))]
const _: () = assert!(!planted(Planted::AckBeforeSync));
