//! A log that runs for a year, on the simulated disk with small files and in virtual time.
//!
//! A seed mixes busy, slow, idle and compacted partitions, retentions that expire and change, trims,
//! deletions, crashes and a disk that fills. `bounds.rs` checks what the manual promises beside the records.
//!
//! | variable | what | default |
//! |---|---|---|
//! | `THALWEG_YEAR_SEEDS` | logs; `from..to` for others than the first | 1 |
//! | `THALWEG_YEAR_DAYS` | days of each | 10 |

pub(crate) mod bounds;
mod model;
mod story;

#[cfg(feature = "planted")]
use crate::simulated::random_faults::planted::is_selected;
use crate::simulated::random_faults::run::seeds;

#[test]
fn an_aging_log_stays_within_its_bounds() {
    let days = seeds("THALWEG_YEAR_DAYS", 10).end;
    for seed in seeds("THALWEG_YEAR_SEEDS", 1) {
        println!("seed {seed}");
        thalweg_tests::block_on(story::live(seed, days));
    }
}

/// Each bug, and the bound that it breaks.
#[cfg(feature = "planted")]
const BUGS: [(thalweg::internal::planted::Planted, &str); 6] = {
    use thalweg::internal::planted::Planted::*;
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
pub(crate) fn finds(bug: thalweg::internal::planted::Planted) -> bool {
    BUGS.iter().any(|(known, _)| *known == bug)
}

#[cfg(feature = "planted")]
#[test]
fn planted_bugs_break_their_bounds() {
    let live = |(days, seed)| thalweg_tests::block_on(story::live(seed, days));
    let (mut missed, mut controls) = (Vec::new(), std::collections::BTreeSet::new());
    for (bug, bound) in BUGS.into_iter().filter(|(bug, _)| is_selected(&format!("{bug:?}"))) {
        thalweg::internal::planted::plant(Some(bug));
        let breaks = |run: &(u64, u64)| {
            let panic = std::panic::catch_unwind(|| live(*run)).err();
            panic.is_some_and(|panic| panic.downcast_ref::<String>().is_some_and(|it| it.starts_with(bound)))
        };
        // Most bugs show within ten days, which keeps their control runs short.
        match [(10, 0), (60, 0), (60, 1), (60, 2), (60, 3), (60, 4)].into_iter().find(breaks) {
            Some(run) => _ = controls.insert(run),
            None => missed.push(bug),
        }
        thalweg::internal::planted::plant(None);
    }
    assert_eq!(missed, []);
    // A bug counts as found only if the same run passes without it.
    controls.into_iter().for_each(live);
}
