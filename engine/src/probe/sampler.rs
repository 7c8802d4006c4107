//! Measures commits in a setup that the caller chooses, to compare settings of the engine or the host.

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
use crate::probe::slice::{Bench, Blocks, GROUP_BYTES_MAX, PROBE_NAME, Slice, percentile};
use crate::probe::switch::Switch;

/// The file size for fresh blocks. At 40 µs per commit, the file is full after a second.
const FRESH_FILE_BYTES: u64 = 96 << 20;
/// The file size for concurrent commits and reads: large enough that they seldom touch the same blocks.
const READ_FILE_BYTES: u64 = 64 << 20;
/// The minimum number of commits in a sample, however slow the device is.
const COMMITS_MIN: usize = 9;

/// The parameters of a commit measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The I/O backend.
    pub backend: BackendKind,
    /// How a write becomes durable, and how the thread waits for that.
    pub way: Way,
    /// The core that the thread is pinned to, if any. The io_uring workers then run on the other cores.
    pub core: Option<usize>,
    /// The state of the blocks that commits write to.
    pub blocks: Blocks,
    /// Size and number of the groups.
    pub load: Load,
}

/// The latency and throughput of commits in one setup.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    /// Commits measured.
    pub commits: u64,
    /// Median latency from submission to completion, ns.
    pub p50_ns: u64,
    /// 99th percentile latency, ns.
    pub p99_ns: u64,
    /// The rate, with as many groups in flight as the setup has.
    pub commits_per_s: f64,
}

/// One round of commits and reads: each alone, and both at once.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Mixed {
    /// Commits without concurrent reads.
    pub alone: Sample,
    /// Commits with concurrent reads.
    pub beside: Sample,
    /// Bytes read per second without concurrent commits.
    pub read_alone_per_s: f64,
    /// Bytes read per second with concurrent commits.
    pub read_beside_per_s: f64,
}

/// Measures commits in a directory. A data directory stays locked until the sampler is dropped.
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
        let choice = settle(config, backend, config.shards.unwrap_or(1));
        let way = Way { strategy: choice.strategy, polls: choice.polls && config.threads.poll_us > 0 };
        let usual = Setup { backend, way, core, blocks: Blocks::Written, load: DECIDING };
        Ok(Sampler { config, usual, _lock: lock })
    }

    /// The setup that an engine would use with this configuration.
    #[must_use]
    pub fn usual(&self) -> Setup {
        self.usual
    }

    /// Commits for `time`. The thread, memory and file are created for each call, so that a setting's effect
    /// on them is measured too. The time to create them is not counted.
    ///
    /// # Errors
    /// An I/O error, the kernel does not support the strategy, or the load's groups are larger than 1 MiB.
    /// The probe file is removed.
    pub fn measure(&self, setup: &Setup, time: Duration) -> Result<Sample, ProbeError> {
        if setup.load.bytes > GROUP_BYTES_MAX {
            let why = format!("a group of {} B is over the limit of {GROUP_BYTES_MAX} B", setup.load.bytes);
            return Err(self.failed(io::Error::new(io::ErrorKind::InvalidInput, why)));
        }
        let root = &self.config.data_dir;
        let slice = as_a_shard(setup.core, |others| {
            commit(Switch::open(setup.backend, root, setup.way.strategy, others)?, setup, time)
        });
        slice.map(|slice| Sample::of(&slice)).map_err(|source| self.failed(source))
    }

    /// Runs rounds of three phases, each for `time`: commits in the usual setup, commits with concurrent
    /// reads of [`READ_BYTES`](crate::probe::READ_BYTES), and reads alone. After each round, `enough`
    /// receives all rounds so far, and returns true to stop.
    ///
    /// # Errors
    /// An I/O error. The probe file is removed.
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
    io::Error::other(format!("the strategy {} is not usable on this file system", way.strategy))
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

/// Runs one round. The concurrent phase runs between the two phases that it is compared with.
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
        let too_large = Setup { load: Load { bytes: 2 << 20, in_flight: 1 }, ..usual };
        let error = sampler.measure(&too_large, Duration::ZERO).unwrap_err();
        assert!(error.to_string().contains("over the limit of 1048576 B"), "{error}");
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
