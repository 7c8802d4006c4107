//! Tests the tests: each bug that is planted in the engine must be found.
//!
//! The search runs one world after another, with the faults that the bug needs, until an invariant, the
//! simulator or an assertion of the engine fails. That counts as a find only if the same world passes
//! without the bug.
//!
//! Bugs of appends over several shards show when a power cut leaves one part and takes another:
//!
//! | bug | what is wrong then |
//! |---|---|
//! | `JointPartUnmarked`, `BrokenJointKept` | the part that is left stays |
//! | `JointDecidedByOne` | it stays where the first shard of the append has its part |
//! | `JointNumberReused` | it stays where the other shard once had a part of another append of that number |
//! | `JointPublishedUndecided` | what was acknowledged together with it, or behind it, goes with it |
//! | `PartAnnouncedEarly` | so does a later append, and what was acknowledged with it |
//! | `CutNotRecorded` | the next opening finds it again, and drops it again |
//!
//! | variable | what | default |
//! |---|---|---|
//! | `THALWEG_PLANTED` | `all`, or the names of bugs: `NoSalt,NoSync` | those of [`SAMPLE`] |
//! | `THALWEG_PLANTED_SEEDS` | most worlds of a search | 1,000 |
//! | `THALWEG_PLANTED_SEED` | lives that world with the bugs named, and tells the end of it | |

use std::io::Write;
use std::panic::catch_unwind;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use thalweg::internal::planted::Planted;
use thalweg_tests::scoreboard;

use crate::model::flush::flush_keeps_its_contract;
use crate::simulated::random_faults::run;
use crate::simulated::random_faults::shrink::{Failure, keep_panics, live};
use crate::simulated::random_faults::swarm::{Kind, Swarm};
use crate::simulated::scenarios::{clocks, reads, regressions, resizing};
use crate::simulated::{corruption, power_cuts};

/// Most worlds of a search.
const SEEDS_MAX: u64 = 1000;
/// The bugs of a default run. Most worlds show them, so that run is short and needs no known seed.
const SAMPLE: [&str; 8] = [
    "NoSync",
    "ExpectationIgnored",
    "WaitingReadersForgotten",
    "OffsetsReused",
    "TruncationNotWritten",
    "WalFileOverfilled",
    "TemporaryFileLeaked",
    "NoReserve",
];
/// Fixed bugs that few worlds show, each with its regression test.
const REGRESSIONS: &[(Planted, fn())] = &[
    (Planted::AppendHidesLossFromFlush, flush_keeps_its_contract),
    (Planted::AtomicRefusalHarmless, flush_keeps_its_contract),
    (Planted::OnlyFirstFenceLifted, flush_keeps_its_contract),
    (Planted::FutureTimesBelieved, clocks::records_that_a_wrong_clock_has_dated_expire),
    (Planted::CorruptReadUnmarked, reads::corruption_that_a_reader_meets_is_marked_and_counted_once),
    (Planted::ReadFaultIsCorruption, reads::a_lack_of_descriptors_or_memory_is_not_called_corruption),
    (Planted::ReadFaultIsCorruption, reads::a_rewrite_that_meets_a_passing_fault_asks_for_no_other_copy),
    (Planted::MaintenanceStoppedEarly, regressions::a_close_answers_the_appends_that_wait_for_a_wal_file),
    (Planted::SealSkipsDeleting, regressions::sealing_keeps_a_partition_until_its_deletion_is_durable),
    (Planted::CallerIgnoresFailedWrite, regressions::a_failed_write_of_a_caller_is_not_acknowledged),
    (Planted::RollRetriedAtOnce, regressions::a_shard_sleeps_while_an_old_wal_file_waits_for_a_spare),
    (Planted::PreviousFromStaleFile, regressions::a_wal_file_from_before_a_cut_does_not_continue_the_log),
    (Planted::GrowthNotInManifest, corruption::resizing::a_truncated_or_missing_short_file_is_refused),
    (Planted::ShrunkBeforeManifest, power_cuts::resizing::a_cut_while_the_wal_grows_or_shrinks_loses_nothing),
    (Planted::GrowingFileUsed, resizing::commits_wait_for_a_spare_file_that_is_growing),
    (Planted::ShrinkKeepsNoSpare, resizing::a_close_keeps_space_for_trims_and_deletions_on_a_disk_that_fills),
];
/// The search for each of these bugs tries this seed first. If a change of the engine has outdated the seed,
/// the search goes on from 0 and prints a new one.
const KNOWN_SEEDS: &[(&str, u64)] = &[
    ("AckBeforeSync", 200),
    ("AnswersSwapped", 800),
    ("BackupShardsCutApart", 4),
    ("BatchUnchecked", 402),
    ("ClipBeforeDurable", 1),
    ("ClosedNoteSkipped", 43),
    ("ClosedWhileWriting", 22),
    ("CompactionKeepsFirst", 1),
    ("CutNotRecorded", 4),
    ("DeletionNotInManifest", 80),
    ("GrowthNotSynced", 4),
    ("IdleMarkerSkipped", 407),
    ("IndexUnchecked", 13),
    ("JointAppendTorn", 22),
    ("LostHeaderIsSpare", 5),
    ("ManifestSyncRetried", 0),
    ("ManifestUnchecked", 15),
    ("MergeIgnoresClip", 27),
    ("MergeIgnoresTruncation", 400),
    ("MergedRemovedEarly", 200),
    ("MissingFileIgnored", 5),
    ("NamesTogether", 18),
    ("NoDirectorySyncOfManifest", 3),
    ("NoDirectorySyncOfWal", 1),
    ("NoPositionCheck", 58),
    ("PartAnnouncedEarly", 12),
    ("ProofTooEarly", 801),
    ("ReadErrorIsEnd", 400),
    ("ReadPastFlushed", 5),
    ("SealIgnoresTruncation", 400),
    ("SegmentNotReadBack", 9),
    ("SegmentRemovedEarly", 201),
    ("SettingsNotInManifest", 1),
    ("SegmentsStayOpen", 300),
    ("ShortFileIgnored", 27),
    ("ShortWriteIgnored", 203),
    ("TombstonesDroppedAtOnce", 4),
    ("TornGroupKept", 18),
    ("TrimNotDurable", 202),
    ("TrimNotInManifest", 1),
    ("TruncationOvertakesMerge", 28),
    ("TruncationOvertakesWrite", 4),
    ("UnreadableIsTorn", 21),
    ("ViewsUnbounded", 91),
    ("VoteIgnoresLoss", 6),
    ("WalRecycledEarly", 32),
];

/// A planted bug.
#[derive(Clone, Copy, Debug)]
enum Bug {
    Engine(Planted),
    Io(thalweg_io::planted::Planted),
}

impl Bug {
    fn all() -> Vec<Bug> {
        // Few worlds have a promoted segment, so `scenarios/misplaced.rs` plants `PlaceUnchecked`.
        let has_own_test = |bug: Planted| {
            bug == Planted::PlaceUnchecked
                || crate::simulated::year::finds(bug)
                || REGRESSIONS.iter().any(|(known, _)| *known == bug)
        };
        let engine = Planted::ALL.iter().filter(|bug| !has_own_test(**bug));
        let engine = engine.map(|bug| Bug::Engine(*bug));
        engine.chain(thalweg_io::planted::Planted::ALL.iter().map(|bug| Bug::Io(*bug))).collect()
    }

    /// What a world must have for it to matter, beside what the seed gives it.
    fn needs(self) -> &'static [Kind] {
        use thalweg::internal::planted::Planted::*;
        let Bug::Engine(bug) = self else { return &[] };
        match bug {
            FailedSyncRetried | ShardGoesOnAfterFailure | DirectorySyncRetried | ManifestSyncRetried => {
                &[Kind::WriteErrors, Kind::SyncErrors]
            }
            AppenderDurableBeforeSync => &[Kind::Appenders],
            AppenderLeavesGap => &[Kind::Appenders, Kind::Compaction],
            GroupsAckedOutOfOrder => &[Kind::Bursts, Kind::Reordered],
            JointAppendTorn => &[Kind::Atomics, Kind::Cuts, Kind::Lost],
            // The others go on while one shard's write is late, if its disk lets them overtake it.
            PartAnnouncedEarly | JointPublishedUndecided => {
                &[Kind::Shards, Kind::Atomics, Kind::Cuts, Kind::Lost, Kind::Reordered]
            }
            JointPartUnmarked | CutNotRecorded | BrokenJointKept | JointDecidedByOne | JointNumberReused => {
                &[Kind::Shards, Kind::Atomics, Kind::Cuts, Kind::Lost]
            }
            VoteIgnoresLoss => &[Kind::Shards, Kind::Atomics, Kind::Compaction],
            GrowthNotSynced => &[Kind::LongWal, Kind::Cuts, Kind::Lost],
            TrimNotDurable => &[Kind::Trims, Kind::Cuts, Kind::Lost],
            ViewsUnbounded => &[Kind::Readers, Kind::SmallCache],
            WalFileOverfilled => &[Kind::Bursts, Kind::SmallWal],
            NamesTogether => &[Kind::Slow, Kind::SyncErrors, Kind::SmallWal],
            WalRecycledEarly | SegmentRemovedEarly => &[Kind::Slow, Kind::Cuts, Kind::SmallWal],
            MergedRemovedEarly => &[Kind::Slow, Kind::Cuts, Kind::SmallWal, Kind::Merges],
            SegmentNotReadBack => &[Kind::Rot, Kind::SmallWal],
            CompactionKeepsFirst | TombstonesDroppedAtOnce => &[Kind::Compaction, Kind::SmallWal],
            MergeLosesBatch => &[Kind::Merges, Kind::SmallWal],
            IdleMarkerSkipped | ClosedNoteSkipped | CutInTheMiddle | UnreadableIsTorn | NoPositionCheck
            | TornGroupKept | LostHeaderIsSpare | MissingFileIgnored | ShortFileIgnored
            | ManifestUnchecked => &[Kind::Damage],
            IndexUnchecked => &[Kind::Damage, Kind::Rot, Kind::SmallWal, Kind::SmallCache],
            TruncationNotWritten
            | TruncationOvertakesWrite
            | TruncationBelowWatermark
            | ClipNotInManifest
            | ClipBeforeDurable
            | SealedRunNotClipped
            | SealIgnoresTruncation
            | ReadPastWatermark
            | ReadIgnoresClip
            | TruncatedBatchesReplayed
            | EpochsNotTruncated
            | EpochsNotInManifest => {
                &[Kind::Replicas, Kind::Cuts, Kind::Lost, Kind::Reordered, Kind::SmallWal, Kind::SmallCache]
            }
            MergeIgnoresTruncation | TruncationOvertakesMerge | MergeIgnoresClip => {
                &[Kind::Replicas, Kind::Cuts, Kind::SmallWal, Kind::Merges]
            }
            // These need promoted segments, which small WAL files never become.
            BackupLinksIgnored | BackupReusesByName => &[Kind::Backups],
            BackupWalRecycled => &[Kind::Backups, Kind::SmallWal],
            BackupShardsCutApart | BackupNamesNotSynced => &[Kind::Backups, Kind::Shards, Kind::Lost],
            RetentionPastWatermark => &[Kind::Replicas, Kind::Retention, Kind::SmallWal],
            _ => &[],
        }
    }

    /// Whether a failure counts. A bug that was planted to test one check must be found by that check.
    fn is_shown_by(self, failure: &Failure) -> bool {
        match self {
            Bug::Engine(Planted::WalFileOverfilled) => failure.why.contains("I15: unsealed bytes"),
            Bug::Engine(Planted::TemporaryFileLeaked) => failure.why.contains("I15: temporary files"),
            _ => true,
        }
    }

    /// The world of this seed, with what the bug needs.
    fn world(self, seed: u64) -> Swarm {
        self.needs().iter().fold(Swarm::draw(seed), |swarm, kind| swarm.with(*kind))
    }

    fn name(&self) -> String {
        match self {
            Bug::Engine(bug) => format!("{bug:?}"),
            Bug::Io(bug) => format!("{bug:?}"),
        }
    }
}

/// Lives a world with a bug, or with none; what complained, if anything did.
fn complaint(bug: Option<Bug>, swarm: &Swarm) -> Option<Box<Failure>> {
    let (engine, io) = match bug {
        Some(Bug::Engine(bug)) => (Some(bug), None),
        Some(Bug::Io(bug)) => (None, Some(bug)),
        None => (None, None),
    };
    thalweg::internal::planted::plant(engine);
    thalweg_io::planted::plant(io);
    let lived = live(swarm);
    thalweg::internal::planted::plant(None);
    thalweg_io::planted::plant(None);
    lived.err()
}

/// Searches for a bug, and prints its line of the table. Returns how many worlds it ran, and why the bug does
/// not count as found, if it does not.
fn search(bug: Bug, seeds_max: u64) -> (u64, Option<String>) {
    let name = bug.name();
    let known = KNOWN_SEEDS.iter().find(|(known, _)| *known == name).map(|(_, seed)| *seed);
    let mut worlds = 0;
    for seed in known.into_iter().chain(0..seeds_max) {
        worlds += 1;
        let swarm = bug.world(seed);
        if let Some(failure) = complaint(Some(bug), &swarm).filter(|failure| bug.is_shown_by(failure)) {
            say(&format!("{name:26} {worlds:>6} {seed:>4}  {}", said(&failure)));
            let tell = |it: Box<Failure>| format!("without {name}, in {:?}: {}", swarm.on, it.tell(&it));
            return (worlds + 1, complaint(None, &swarm).map(tell));
        }
    }
    (worlds, Some(format!("{name}: not found within {seeds_max} worlds")))
}

/// What complained, on one line: a promise by its number, or where in the engine.
fn said(failure: &Failure) -> String {
    let mut lines = failure.why.lines();
    let place = lines.next().and_then(|line| line.strip_prefix("panicked at ")).unwrap_or_default();
    let place = place.rsplit('/').next().unwrap_or_default();
    let line = lines.next().unwrap_or_default();
    let told = if line.starts_with('I') { line.to_owned() } else { format!("{place} {line}") };
    told.chars().take(90).collect()
}

fn seeds_max() -> u64 {
    let given = std::env::var("THALWEG_PLANTED_SEEDS").ok();
    given.map_or(SEEDS_MAX, |given| given.parse().expect("THALWEG_PLANTED_SEEDS is a number"))
}

/// Whether this run searches for the bug of this name.
pub(crate) fn is_selected(name: &str) -> bool {
    match std::env::var("THALWEG_PLANTED") {
        Ok(names) => names.split(',').any(|given| given == name || given == "all"),
        Err(_) => SAMPLE.contains(&name),
    }
}

/// Prints past the test's capture: the table is what this test is for.
fn say(line: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{line}");
}

#[test]
fn planted_bugs_are_found_and_nothing_where_there_is_none() {
    keep_panics();
    let bugs = Vec::from_iter(Bug::all().into_iter().filter(|bug| is_selected(&bug.name())));
    if let Ok(seed) = std::env::var("THALWEG_PLANTED_SEED") {
        let seed = seed.parse().expect("THALWEG_PLANTED_SEED is a number");
        return run::on_threads(|| {
            for bug in &bugs {
                say(&complaint(Some(*bug), &bug.world(seed))
                    .map_or("nothing".to_owned(), |failure| failure.tell(&failure)));
            }
        });
    }
    say("planted bug                worlds seed  found by");
    let (next, searches) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    run::on_threads(|| {
        while let Some(bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
            let searched = search(*bug, seeds_max());
            searches.lock().expect("pushing does not panic").push(searched);
        }
    });
    let searches = searches.into_inner().expect("pushing does not panic");
    let worlds: u64 = searches.iter().map(|(worlds, _)| worlds).sum();
    let missed = Vec::from_iter(searches.into_iter().filter_map(|(_, why)| why));
    say(&format!("{} of {} planted bugs found in {worlds} worlds", bugs.len() - missed.len(), bugs.len()));
    scoreboard::count("planted bugs", &[("bugs", bugs.len() as u64), ("seeds", worlds)]);
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

#[test]
fn regression_tests_fail_with_their_bugs() {
    let mut missed = Vec::new();
    for (index, &(bug, test)) in REGRESSIONS.iter().enumerate() {
        // A test that passes runs all its seeds, which takes minutes in the full tier.
        if !REGRESSIONS[..index].iter().any(|(_, earlier)| std::ptr::fn_addr_eq(*earlier, test)) {
            test();
        }
        thalweg::internal::planted::plant(Some(bug));
        missed.extend(catch_unwind(test).ok().map(|()| bug));
        thalweg::internal::planted::plant(None);
    }
    assert_eq!(missed, []);
}
