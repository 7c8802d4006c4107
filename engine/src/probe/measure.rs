//! Runs the measurements on a thread set up like a shard's, and turns the results into a device profile.

use std::io;
use std::path::Path;

use thalweg_io::boot::BackendKind;
use thalweg_io::{CommitStrategy, Device, UringBackend, pin, signals};

use crate::probe::choose::{Choice, DECIDING, Figures, Way, starved};
use crate::probe::profile::{DeviceProfile, Profiled};
use crate::probe::rounds::{Budget, Rounds};
use crate::probe::slice::{Bench, Blocks};
use crate::probe::switch::Switch;

/// Large enough that groups in flight never touch the same blocks.
pub(super) const FILE_BYTES: u64 = 4 << 20;

/// Where and how a shard would run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conditions<'a> {
    pub root: &'a Path,
    pub kind: BackendKind,
    /// The core that the first shard is pinned to, if it is.
    pub core: Option<usize>,
    pub poll_us: u32,
}

/// Measures on a pinned thread if shards are pinned, else on this one.
///
/// # Errors
/// An I/O error. The probe file is removed.
pub(super) fn measure(
    conditions: Conditions<'_>,
    budget: Budget,
    progress: &mut (dyn FnMut(f64) + Send),
) -> io::Result<Vec<Figures>> {
    as_a_shard(conditions.core, |others| measure_here(conditions, others, budget, progress))
}

/// Runs `work` on a new thread pinned to `core`, or on this thread if `core` is `None`. `work` receives the
/// other allowed cores, or none if it is not pinned.
///
/// # Errors
/// The errors of `work`.
pub(super) fn as_a_shard<T: Send>(
    core: Option<usize>,
    work: impl FnOnce(&[usize]) -> io::Result<T> + Send,
) -> io::Result<T> {
    let Some(core) = core else { return work(&[]) };
    // Read the affinity before pinning: the pinned thread would see only its own core.
    let mut others = pin::allowed_cores().unwrap_or_default();
    others.retain(|other| *other != core);
    let worked = std::thread::scope(|scope| {
        let pinned = move || {
            if let Err(error) = pin::pin_to(core) {
                tracing::debug!(core, %error, "could not pin the probe's thread");
            }
            work(&others)
        };
        signals::blocked(|| scope.spawn(pinned)).join()
    });
    worked.unwrap_or_else(|_| Err(io::Error::other("the measuring thread panicked")))
}

fn measure_here(
    conditions: Conditions<'_>,
    worker_cores: &[usize],
    budget: Budget,
    progress: &mut dyn FnMut(f64),
) -> io::Result<Vec<Figures>> {
    let switch = Switch::open(conditions.kind, conditions.root, CommitStrategy::Dsync, worker_cores)?;
    let waits_for_turns = Device::of(conditions.root)?.waits_for_turns();
    let bench = Bench::make(switch, FILE_BYTES, Blocks::Written)?;
    let mut rounds = Rounds::new(bench, budget, progress);
    rounds.waits_for_turns = waits_for_turns;
    let figures = rounds.measure(conditions.poll_us > 0);
    rounds.end();
    figures
}

/// Moves the io_uring workers to the cores in `others`, so that they do not wait for the shard's thread.
pub(crate) fn keep_workers_off(backend: &mut UringBackend, others: &[usize]) {
    if !others.is_empty()
        && let Err(error) = backend.set_worker_cores(others)
    {
        tracing::debug!(%error, "could not move the io_uring workers off the shard's core");
    }
}

/// Builds the device profile from the measurements and the chosen mode.
pub(super) fn profile(
    device: Device,
    conditions: Conditions<'_>,
    measured_ms: i64,
    figures: &[Figures],
    choice: &Choice,
) -> DeviceProfile {
    let starved = starved(figures);
    let kept = CommitStrategy::ALL.into_iter().filter_map(|strategy| {
        let of = |polls| {
            let way = Way { strategy, polls };
            figures.iter().find(|each| each.way == way && each.load == DECIDING)
        };
        let is_starved = starved.contains(&Way { strategy, polls: true });
        let asleep = of(false).filter(|_| is_starved);
        let best = asleep.or(of(true)).or(of(false))?;
        let narrow = |ns: u64| u32::try_from(ns).unwrap_or(u32::MAX);
        Some(Profiled {
            way: best.way,
            starved: is_starved,
            p50_ns: narrow(best.p50_ns),
            p99_ns: narrow(best.p99_ns),
            p999_ns: narrow(best.p999_ns),
        })
    });
    DeviceProfile {
        device,
        backend: conditions.kind,
        way: choice.way,
        in_flight: choice.in_flight,
        poll_us: conditions.poll_us,
        measured_ms,
        commits: kept.collect(),
    }
}
