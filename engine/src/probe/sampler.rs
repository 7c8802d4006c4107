//! Commits made in a way that the caller gives: for comparing two settings, of the engine or of the host.

use std::io;
use std::time::Duration;

use thalweg_io::DirLock;
use thalweg_io::boot::{self, BackendKind};

use crate::config::Config;
use crate::probe::choose::{DECIDING, Load, Way};
use crate::probe::measure::{FILE_BYTES, as_a_shard};
use crate::probe::report::{ProbeError, first_core, hold};
use crate::probe::rounds::nanos;
use crate::probe::settle::settle;
use crate::probe::slice::{Bench, Blocks, PROBE_NAME, Slice, percentile};
use crate::probe::switch::Switch;

/// Room for fresh blocks. Where commits take 40 µs it is full after a second.
const FRESH_FILE_BYTES: u64 = 96 << 20;
/// Room for commits and reads at once that seldom meet.
const READ_FILE_BYTES: u64 = 64 << 20;
/// Commits of a sample, however slow the device is.
const COMMITS_MIN: usize = 9;

/// Everything about a commit that can be one way or another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setup {
    /// What the thread asks the kernel through.
    pub backend: BackendKind,
    /// How a write becomes durable, and how the thread waits for that.
    pub way: Way,
    /// The core that the thread keeps to, if it does; the ring's workers then keep off it.
    pub core: Option<usize>,
    /// What is written over.
    pub blocks: Blocks,
    /// Size and number of the groups.
    pub load: Load,
}

/// What commits took in one setup.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    /// Commits measured.
    pub commits: u64,
    /// From submitting to reaping, ns: half took no longer.
    pub p50_ns: u64,
    /// 99 of 100 took no longer.
    pub p99_ns: u64,
    /// The rate, with as many groups in flight as the setup has.
    pub commits_per_s: f64,
}

/// One round of commits and reads: each alone, and both at once.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Mixed {
    /// Commits without concurrent reads.
    pub alone: Sample,
    /// Commits beside reads.
    pub beside: Sample,
    /// Bytes read per second without concurrent commits.
    pub read_alone_per_s: f64,
    /// Bytes read per second beside commits.
    pub read_beside_per_s: f64,
}

/// A directory to commit in. A data directory stays locked while this lives.
pub struct Sampler<'a> {
    config: &'a Config,
    usual: Setup,
    _lock: Option<DirLock>,
}

impl<'a> Sampler<'a> {
    /// Opens `config.data_dir`, which must exist and need not be a data directory, and finds out how an
    /// engine would commit there.
    ///
    /// # Errors
    /// [`ProbeError`].
    pub fn open(config: &'a Config) -> Result<Sampler<'a>, ProbeError> {
        config.validate()?;
        let (_, lock) = hold(&config.data_dir)?;
        let backend = boot::choose(config.threads.backend.into())?.kind;
        let core = first_core(config);
        let choice = settle(config, backend, core).choice;
        let way = Way { strategy: choice.strategy, polls: choice.polls && config.threads.poll_us > 0 };
        let usual = Setup { backend, way, core, blocks: Blocks::Written, load: DECIDING };
        Ok(Sampler { config, usual, _lock: lock })
    }

    /// What an engine would do with this configuration.
    #[must_use]
    pub fn usual(&self) -> Setup {
        self.usual
    }

    /// Commits for `time`. Thread, memory and file are made anew, so that what a setting does to those
    /// is measured too; that it takes to make them is not.
    ///
    /// # Errors
    /// The host's, and that it refused the strategy. No file is left.
    pub fn measure(&self, setup: &Setup, time: Duration) -> Result<Sample, ProbeError> {
        let root = &self.config.data_dir;
        let slice = as_a_shard(setup.core, |others| {
            commit(Switch::open(setup.backend, root, setup.way.strategy, others)?, setup, time)
        });
        slice.map(|slice| Sample::of(&slice)).map_err(|source| self.failed(source))
    }

    /// Commits as usual, reads of [`READ_BYTES`](crate::probe::READ_BYTES) a few at a time, and both at
    /// once take turns, each for `time`. After each round `enough` sees all of them and says whether it was
    /// the last.
    ///
    /// # Errors
    /// The host's. No file is left.
    pub fn mix(
        &self,
        time: Duration,
        enough: &mut (dyn FnMut(&[Mixed]) -> bool + Send),
    ) -> Result<Vec<Mixed>, ProbeError> {
        let (root, way) = (&self.config.data_dir, self.usual.way);
        let rounds = as_a_shard(self.usual.core, |others| {
            mix(Switch::open(self.usual.backend, root, way.strategy, others)?, way, time, enough)
        });
        rounds.map_err(|source| self.failed(source))
    }

    fn failed(&self, source: io::Error) -> ProbeError {
        ProbeError::Io { path: self.config.data_dir.join(PROBE_NAME), source }
    }
}

impl Sample {
    fn of(slice: &Slice) -> Sample {
        let at = |per_mille| percentile(&slice.taken_ns, per_mille);
        Sample {
            commits: slice.taken_ns.len() as u64,
            p50_ns: at(500),
            p99_ns: at(990),
            commits_per_s: slice.commits_per_s,
        }
    }
}

fn commit(switch: Switch, setup: &Setup, time: Duration) -> io::Result<Slice> {
    let file_bytes = match setup.blocks {
        Blocks::Written => FILE_BYTES,
        Blocks::Fresh => FRESH_FILE_BYTES,
    };
    let mut bench = Bench::make(switch, file_bytes, setup.blocks)?;
    let slice = bench.run(setup.way, setup.load, nanos(time), COMMITS_MIN);
    bench.remove();
    slice?.ok_or_else(|| refused(setup.way))
}

fn refused(way: Way) -> io::Error {
    io::Error::other(format!("the kernel refuses {} here", way.strategy))
}

fn mix(
    switch: Switch,
    way: Way,
    time: Duration,
    enough: &mut dyn FnMut(&[Mixed]) -> bool,
) -> io::Result<Vec<Mixed>> {
    let mut bench = Bench::make(switch, READ_FILE_BYTES, Blocks::Written)?;
    let mut rounds = Vec::new();
    let ended = loop {
        match mix_once(&mut bench, way, nanos(time)) {
            Ok(mixed) => rounds.push(mixed),
            Err(error) => break Err(error),
        }
        if enough(&rounds) {
            break Ok(rounds);
        }
    };
    bench.remove();
    ended
}

/// Both at once comes between the two that it is compared with.
fn mix_once(bench: &mut Bench, way: Way, nanos: u64) -> io::Result<Mixed> {
    let alone = bench.run(way, DECIDING, nanos, COMMITS_MIN)?.ok_or_else(|| refused(way))?;
    let (beside, read_beside_per_s) = bench.run_beside_reads(way, DECIDING, nanos, COMMITS_MIN)?;
    let beside = beside.ok_or_else(|| refused(way))?;
    let (_, read_alone_per_s) = bench.run_beside_reads(way, Load { in_flight: 0, ..DECIDING }, nanos, 0)?;
    let [alone, beside] = [alone, beside].map(|slice| Sample::of(&slice));
    Ok(Mixed { alone, beside, read_alone_per_s, read_beside_per_s })
}

#[cfg(test)]
mod tests {
    use thalweg_io::CommitStrategy;

    use super::*;

    #[test]
    fn every_setup_commits_and_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config { data_dir: dir.path().to_owned(), ..Config::default() };
        config.commit.strategy = crate::config::CommitSetting::Dsync;
        let sampler = Sampler::open(&config).unwrap();
        let usual = sampler.usual();
        let asleep = Way { polls: false, ..usual.way };
        let forced = |strategy| Setup { way: Way { strategy, ..usual.way }, ..usual };
        for setup in [
            usual,
            Setup { blocks: Blocks::Fresh, ..usual },
            Setup { way: asleep, core: None, ..usual },
            Setup { backend: BackendKind::Blocking, ..usual },
            forced(CommitStrategy::WriteThenSync),
        ] {
            let sample = sampler.measure(&setup, Duration::ZERO).unwrap();
            assert!(sample.commits > 0 && sample.p50_ns > 0 && sample.p50_ns <= sample.p99_ns, "{setup:?}");
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn commits_and_reads_go_on_beside_each_other() {
        let dir = tempfile::tempdir().unwrap();
        for backend in [crate::config::BackendSetting::Auto, crate::config::BackendSetting::Blocking] {
            let mut config = Config { data_dir: dir.path().to_owned(), ..Config::default() };
            config.commit.strategy = crate::config::CommitSetting::Dsync;
            config.threads.backend = backend;
            let mixed = Sampler::open(&config).unwrap().mix(Duration::ZERO, &mut |rounds| rounds.len() == 2);
            let mixed = mixed.unwrap();
            assert_eq!(mixed.len(), 2);
            for Mixed { alone, beside, read_alone_per_s, read_beside_per_s } in mixed {
                assert!(alone.p50_ns > 0 && beside.p50_ns > 0, "{alone:?} {beside:?}");
                assert!(read_alone_per_s > 0.0 && read_beside_per_s > 0.0);
            }
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        }
    }

    #[test]
    fn fresh_blocks_are_used_once() {
        let dir = tempfile::tempdir().unwrap();
        let switch = Switch::open(BackendKind::Blocking, dir.path(), CommitStrategy::Dsync, &[]).unwrap();
        let mut bench = Bench::make(switch, 12 << 12, Blocks::Fresh).unwrap();
        let way = Way { strategy: CommitStrategy::Dsync, polls: false };
        let count =
            |bench: &mut Bench| bench.run(way, DECIDING, u64::MAX, 1).unwrap().unwrap().taken_ns.len();
        // Two of the twelve are the warm-up.
        assert_eq!((count(&mut bench), count(&mut bench)), (10, 0));
        bench.remove();
    }
}
