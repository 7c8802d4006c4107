//! A log that runs for a year, on the simulated disk with small files and in virtual time.
//!
//! A seed mixes busy, slow, idle and compacted partitions, retentions that expire and change, trims,
//! deletions, crashes and a disk that fills. `bounds.rs` checks what the manual promises beside the records.
//!
//! | variable | what | default |
//! |---|---|---|
//! | `THALWEG_YEAR_SEEDS` | logs; `from..to` for others than the first | 4 |
//! | `THALWEG_YEAR_DAYS` | days of each | 365 |

mod bounds;
mod model;
mod story;

use crate::sim::run::seeds;

#[test]
fn an_aging_log_stays_within_its_bounds() {
    let days = seeds("THALWEG_YEAR_DAYS", 365).end;
    for seed in seeds("THALWEG_YEAR_SEEDS", 4) {
        println!("seed {seed}");
        thalweg_tests::block_on(story::live(seed, days));
    }
}

/// Each bug, and the bound that it breaks.
#[cfg(feature = "planted")]
const BUGS: [(thalweg::planted::Planted, &str); 6] = {
    use thalweg::planted::Planted::*;
    [
        (NoReserve, "full disk:"),
        (PurgeSkipped, "purge:"),
        (WalNeverReplaced, "purge:"),
        (WasteIgnored, "space:"),
        (FragmentsStay, "files:"),
        (LifetimesMixed, "writes:"),
    ]
};

#[cfg(feature = "planted")]
pub(crate) fn finds(bug: thalweg::planted::Planted) -> bool {
    BUGS.iter().any(|(known, _)| *known == bug)
}

#[cfg(feature = "planted")]
#[test]
fn planted_bugs_break_their_bounds() {
    let mut missed = Vec::new();
    for (bug, bound) in BUGS {
        thalweg::planted::plant(Some(bug));
        let breaks = |seed| {
            let panic = std::panic::catch_unwind(|| thalweg_tests::block_on(story::live(seed, 60))).err();
            panic.is_some_and(|panic| panic.downcast_ref::<String>().is_some_and(|it| it.starts_with(bound)))
        };
        missed.extend(Some(bug).filter(|_| !(0..5).any(breaks)));
        thalweg::planted::plant(None);
    }
    assert_eq!(missed, []);
}
