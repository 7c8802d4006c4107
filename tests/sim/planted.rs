//! The worlds are themselves tried: a bug planted in the engine is found, and nothing where there is none.
//!
//! Each bug is searched for in five series of worlds, each of its own seeds, until something complains:
//! a promise, the simulator, or an assertion of the engine. The series take turns until enough of them
//! have found it, each within [`SEEDS_MAX`] worlds. With three, the figure reported is the median.
//!
//! A bug may need faults that not every world has; its worlds have them all, and each of them counts. Unless
//! one find is enough, every world in which a bug was found is then run without it, and nothing may complain.
//!
//! Bugs of appends over several shards show when a power cut leaves one part and takes another:
//!
//! | bug | what is wrong then |
//! |---|---|
//! | `JointPartUnmarked`, `BrokenJointKept` | the part that is left stays |
//! | `JointDecidedByOne` | it stays where the first shard of the append has its part |
//! | `JointNumberReused` | it stays where the other shard once had a part of another append of that number |
//! | `JointPublishedUndecided` | what was acknowledged together with it, or behind it, goes with it |
//! | `PartsShareGroup`, `PartAnnouncedEarly` | so does a later append, and what was acknowledged with it |
//! | `CutNotRecorded` | the next opening finds it again, and drops it again |
//!
//! | variable | what | default |
//! |---|---|---|
//! | `THALWEG_PLANTED` | bugs searched for, by name: `NoSalt,NoSync` | all |
//! | `THALWEG_PLANTED_SEEDS` | most worlds of a series | 200 |
//! | `THALWEG_PLANTED_FINDS` | series that must find each bug, 1 to 5 | 3 |
//! | `THALWEG_PLANTED_SEED` | lives that world with the bugs named, and tells the end of it | |

use std::io::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use thalweg_tests::scoreboard;

use crate::sim::run;
use crate::sim::shrink::{Failure, keep_panics, live};
use crate::sim::swarm::{Kind, Swarm};

/// Most worlds of a series.
const SEEDS_MAX: u64 = 200;
const SERIES: usize = 5;
/// A seed for each bug that seed 0 does not show. Where one find is enough, the search starts there. A seed
/// that a change of the engine has outdated costs only time.
const KNOWN_SEEDS: &[(&str, u64)] = &[
    ("AckBeforeSync", 200),
    ("AnswersSwapped", 800),
    ("BackupShardsCutApart", 803),
    ("BatchUnchecked", 402),
    ("CallerIgnoresFailedWrite", 482),
    ("ClipBeforeDurable", 200),
    ("ClosedNoteSkipped", 70),
    ("ClosedWhileWriting", 22),
    ("CompactionKeepsFirst", 200),
    ("CutNotRecorded", 60),
    ("DeletionNotInManifest", 80),
    ("GroupsAckedOutOfOrder", 600),
    ("IdleMarkerSkipped", 407),
    ("IndexUnchecked", 4),
    ("JointAppendTorn", 22),
    ("LostHeaderIsSpare", 5),
    ("ManifestSyncRetried", 200),
    ("ManifestUnchecked", 205),
    ("MergeIgnoresClip", 87),
    ("MergeIgnoresTruncation", 400),
    ("MergedRemovedEarly", 200),
    ("MissingFileIgnored", 5),
    ("NamesTogether", 18),
    ("NoDirectorySyncOfManifest", 200),
    ("NoDirectorySyncOfWal", 20),
    ("NoPositionCheck", 82),
    ("PartAnnouncedEarly", 803),
    ("PartsShareGroup", 206),
    ("ProofTooEarly", 801),
    ("ReadErrorIsEnd", 400),
    ("ReadPastFlushed", 200),
    ("SealIgnoresTruncation", 400),
    ("SegmentNotReadBack", 200),
    ("SegmentRemovedEarly", 201),
    ("SettingsNotInManifest", 1),
    ("SegmentsStayOpen", 300),
    ("ShortFileIgnored", 214),
    ("ShortWriteIgnored", 203),
    ("TombstonesDroppedAtOnce", 200),
    ("TornGroupKept", 200),
    ("TrimNotDurable", 202),
    ("TrimNotInManifest", 1),
    ("TruncationOvertakesMerge", 601),
    ("TruncationOvertakesWrite", 801),
    ("UnreadableIsTorn", 21),
    ("ViewsUnbounded", 91),
    ("WalRecycledEarly", 219),
];

/// A planted bug.
#[derive(Clone, Copy, Debug)]
enum Bug {
    Engine(thalweg::planted::Planted),
    Io(thalweg_io::planted::Planted),
}

impl Bug {
    fn all() -> Vec<Bug> {
        use thalweg::planted::Planted;
        // Few worlds have a promoted segment, so `failures/misplaced.rs` plants that bug.
        let is_hunted = |bug: &&Planted| !crate::year::finds(**bug) && **bug != Planted::PlaceUnchecked;
        let engine = Planted::ALL.iter().filter(is_hunted);
        let engine = engine.map(|bug| Bug::Engine(*bug));
        engine.chain(thalweg_io::planted::Planted::ALL.iter().map(|bug| Bug::Io(*bug))).collect()
    }

    /// What a world must have for it to matter, beside what the seed gives it.
    fn needs(self) -> &'static [Kind] {
        use thalweg::planted::Planted::*;
        let Bug::Engine(bug) = self else { return &[] };
        match bug {
            FailedSyncRetried | ShardGoesOnAfterFailure | DirectorySyncRetried | ManifestSyncRetried => {
                &[Kind::WriteErrors, Kind::SyncErrors]
            }
            CallerIgnoresFailedWrite => &[Kind::Callers, Kind::WriteErrors, Kind::SyncErrors],
            GroupsAckedOutOfOrder => &[Kind::Bursts, Kind::Reordered],
            JointAppendTorn => &[Kind::Joints, Kind::Cuts, Kind::Lost],
            // The others go on while one shard's write is late, if its disk lets them overtake it.
            PartAnnouncedEarly | PartsShareGroup | JointPublishedUndecided => {
                &[Kind::Shards, Kind::Joints, Kind::Cuts, Kind::Lost, Kind::Reordered]
            }
            JointPartUnmarked | CutNotRecorded | BrokenJointKept | JointDecidedByOne | JointNumberReused => {
                &[Kind::Shards, Kind::Joints, Kind::Cuts, Kind::Lost]
            }
            TrimNotDurable => &[Kind::Trims, Kind::Cuts, Kind::Lost],
            ViewsUnbounded => &[Kind::Readers, Kind::SmallCache],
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
    thalweg::planted::plant(engine);
    thalweg_io::planted::plant(io);
    let lived = live(swarm);
    thalweg::planted::plant(None);
    thalweg_io::planted::plant(None);
    lived.err()
}

/// A bug, and what each series of worlds came to.
struct Hunt {
    bug: Bug,
    /// Worlds that were lived.
    lived: u64,
    /// Worlds that a series took, and what complained in the last of them; none if nothing did.
    found: [Option<(u64, Box<Failure>)>; SERIES],
}

impl Hunt {
    /// Lives worlds of all series in turn, until enough of them have found the bug.
    fn go(bug: Bug, most: u64) -> Hunt {
        let mut hunt = Hunt { bug, lived: 0, found: Default::default() };
        if let Some((_, seed)) = KNOWN_SEEDS.iter().find(|(name, _)| *name == bug.name() && finds_min() == 1)
        {
            hunt.lived += 1;
            hunt.found[0] = complaint(Some(bug), &bug.world(*seed)).map(|failure| (1, failure));
        }
        for nth in 0..most {
            for series in 0..SERIES {
                if hunt.found[series].is_some() || hunt.worlds_needed().is_some() {
                    continue;
                }
                hunt.lived += 1;
                let failure = complaint(Some(bug), &bug.world(series as u64 * most + nth));
                hunt.found[series] = failure.map(|failure| (nth + 1, failure));
            }
        }
        hunt
    }

    /// The worlds that the last of the required series took; none if too few series found the bug.
    fn worlds_needed(&self) -> Option<u64> {
        let mut worlds: Vec<_> = self.found.iter().flatten().map(|(worlds, _)| *worlds).collect();
        worlds.sort_unstable();
        worlds.get(finds_min() - 1).copied()
    }

    /// Its line of the table.
    fn tell(&self) -> String {
        let number = |worlds: Option<u64>| worlds.map_or("-".to_owned(), |worlds| worlds.to_string());
        let each = self.found.iter().map(|found| number(found.as_ref().map(|(worlds, _)| *worlds)));
        let each: String = each.map(|worlds| format!("{worlds:>4}")).collect();
        let said = self.found.iter().flatten().next().map_or("-".to_owned(), |(_, failure)| said(failure));
        format!("{:26} {:>4}  {each}  {said}", self.bug.name(), number(self.worlds_needed()))
    }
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

fn finds_min() -> usize {
    let given = std::env::var("THALWEG_PLANTED_FINDS").ok();
    let finds = given.map_or(SERIES / 2 + 1, |given| given.parse().unwrap_or(0));
    assert!((1..=SERIES).contains(&finds), "THALWEG_PLANTED_FINDS is a number from 1 to {SERIES}");
    finds
}

fn bugs() -> Vec<Bug> {
    let Ok(names) = std::env::var("THALWEG_PLANTED") else { return Bug::all() };
    Bug::all().into_iter().filter(|bug| names.split(',').any(|name| name == bug.name())).collect()
}

/// Searches for each bug, and tells of it.
fn hunt(bugs: &[Bug], most: u64) -> Vec<Hunt> {
    let (next, hunts) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    run::on_threads(|| {
        while let Some(bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed)) {
            let hunt = Hunt::go(*bug, most);
            say(&hunt.tell());
            hunts.lock().expect("nobody panics with it").push(hunt);
        }
    });
    hunts.into_inner().expect("nobody panics with it")
}

/// Lives every world in which a bug was found without it; how many, and what complained.
fn clean(hunts: &[Hunt]) -> (usize, Vec<String>) {
    let worlds: Vec<&Swarm> = hunts
        .iter()
        .flat_map(|hunt| hunt.found.iter().flatten())
        .map(|(_, failure)| &failure.swarm)
        .collect();
    let (next, complaints) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    run::on_threads(|| {
        while let Some(swarm) = worlds.get(next.fetch_add(1, Ordering::Relaxed)) {
            if let Some(failure) = complaint(None, swarm) {
                complaints.lock().expect("nobody panics with it").push(failure.tell(&failure));
            }
        }
    });
    (worlds.len(), complaints.into_inner().expect("nobody panics with it"))
}

/// Prints past the test's capture: the table is what this test is for.
fn say(line: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{line}");
}

#[test]
fn planted_bugs_are_found_and_nothing_where_there_is_none() {
    keep_panics();
    let (bugs, most) = (bugs(), seeds_max());
    if let Ok(seed) = std::env::var("THALWEG_PLANTED_SEED") {
        let seed = seed.parse().expect("THALWEG_PLANTED_SEED is a number");
        return run::on_threads(|| {
            for bug in &bugs {
                say(&complaint(Some(*bug), &bug.world(seed))
                    .map_or("nothing".to_owned(), |failure| failure.tell(&failure)));
            }
        });
    }
    say("planted bug              worlds  each  found by");
    let hunts = hunt(&bugs, most);
    let (lived, complaints) = clean(if finds_min() > 1 { &hunts } else { &[] });
    let missed: Vec<_> =
        hunts.iter().filter(|hunt| hunt.worlds_needed().is_none()).map(|hunt| hunt.bug.name()).collect();
    let hunted: u64 = hunts.iter().map(|hunt| hunt.lived).sum();
    let found = bugs.len() - missed.len();
    say(&format!(
        "{found} of {} planted bugs found in {hunted} worlds; {lived} of these without a bug, {} complaints",
        bugs.len(),
        complaints.len()
    ));
    scoreboard::count("planted bugs", &[("bugs", bugs.len() as u64), ("seeds", hunted + lived as u64)]);
    assert!(complaints.is_empty(), "without a bug:\n{}", complaints.join("\n"));
    assert!(missed.is_empty(), "not found within {most} worlds: {missed:?}");
}
