//! Bugs that the tests plant, one for each safety rule, to show that the simulator finds them. Without the
//! feature `planted`, nothing of them is left in the program.

#![cfg_attr(not(feature = "planted"), allow(unreachable_pub))]

/// A bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Planted {
    /// The controller changes an ISR whatever version the request was based on.
    IsrWithoutCompare,
    /// A joiner counts only once the controller has committed it.
    JoinerCountsLate,
    /// A leaver stops counting when the leader proposes its removal.
    LeaverLeavesEarly,
    /// A follower joins the ISR although it is behind the high watermark.
    JoinerBehindWatermark,
    /// A follower joins the ISR although it is behind the start of the leader's epoch.
    JoinerBehindEpoch,
    /// The controller lets an ISR shrink below its minimum.
    IsrBelowMinimum,
    /// A leader keeps its epoch when it restarts.
    RestartKeepsEpoch,
    /// A node with a new directory stays in its ISRs.
    NewDirectoryStaysInSync,
    /// A restarted node acts on old metadata, before it has seen its own registration.
    ActsBeforeRegistration,
    /// A follower acknowledges a batch before it is flushed.
    AckBeforeFlush,
    /// The high watermark passes what the leader has flushed.
    LeaderFlushIgnored,
    /// A follower keeps records that its new leader does not have.
    DivergenceKept,
    /// A follower whose log ends inside a gap deletes its records before that gap.
    GapDropsPrefix,
    /// A node that was restored from an old copy of its disk leads, and its followers cut their logs to fit.
    RestoredReplicaTrusted,
    /// A returning replica keeps its records although its leader has compacted those that follow them.
    MissedTombstonesIgnored,
    /// A node expires data by its own clock, whatever the others show.
    OwnClockTrusted,
}

thalweg_io::planted_switch!(feature = "planted");
