//! Measures commits in a directory, on a thread that is set up like a shard's.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thalweg_io::boot::{self, BackendKind, Chosen, Unavailable};
use thalweg_io::lock::LockError;
use thalweg_io::{
    BlockingBackend, CommitStrategy, Device, DirLock, Reactor, UringBackend, pin, signals, strategy_in,
};

use crate::config::commit_choice::CommitChoice;
use crate::config::{Config, ConfigError};
use crate::probe::report::ProbeReport;
use crate::probe::rounds::{self, Budget};
use crate::probe::scratch::{Blocks, GROUP_BYTES_MAX, Load, PROBE_NAME, ScratchFile, Trial, percentile};
use crate::shard::thread::keep_workers_off;
use crate::superblock;

/// The file size for commits alone: large enough that groups in flight never touch the same blocks.
const FILE_BYTES: u64 = 4 << 20;
/// The file size for fresh blocks. At 40 µs per commit, the file is full after a second.
const FRESH_FILE_BYTES: u64 = 96 << 20;
/// The file size for concurrent commits and reads: large enough that they seldom touch the same blocks.
const READ_FILE_BYTES: u64 = 64 << 20;
/// The minimum number of commits in a sample, however slow the device is.
const COMMITS_MIN: usize = 9;
/// How long to wait for the lock. The last writes of a killed process may still be in flight.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a directory's device could not be measured.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An engine has the directory open.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The requested backend is not available on this host.
    #[error(transparent)]
    Backend(#[from] Unavailable),
    /// An I/O operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// The parameters of a commit measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The I/O backend.
    pub backend: BackendKind,
    /// How a write becomes durable.
    pub strategy: CommitStrategy,
    /// Whether the thread polls for a completion before it sleeps.
    pub polls: bool,
    /// The core that the thread is pinned to, if any. The backend's workers then run on the other cores.
    pub core: Option<usize>,
    /// The state of the blocks that commits write to.
    pub blocks: Blocks,
    /// The size and number of the groups.
    pub load: Load,
}

/// The latency and throughput of commits in one setup.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    /// The number of commits measured.
    pub commits: u64,
    /// Median latency from submission to completion, ns.
    pub p50_ns: u64,
    /// 99th percentile latency, ns.
    pub p99_ns: u64,
    /// The rate, with as many groups in flight as the setup has.
    pub commits_per_s: f64,
}

impl From<Trial> for Sample {
    fn from(Trial { latencies_ns, commits_per_s }: Trial) -> Sample {
        let [p50_ns, p99_ns] = [500, 990].map(|per_mille| percentile(&latencies_ns, per_mille));
        Sample { commits: latencies_ns.len() as u64, p50_ns, p99_ns, commits_per_s }
    }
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
    /// The directory's device.
    pub device: Device,
    /// The backend that an engine would use, and why it is not io_uring if it is not.
    pub backend: Chosen,
    /// How an engine would commit, and why.
    pub commit: CommitChoice,
    root: &'a Path,
    usual: Setup,
    _lock: Option<DirLock>,
}

impl<'a> Sampler<'a> {
    /// Opens `config.data_dir`, which must exist but need not be a data directory.
    ///
    /// # Errors
    /// [`ProbeError`].
    pub fn open(config: &'a Config) -> Result<Sampler<'a>, ProbeError> {
        config.validate()?;
        let root = config.data_dir.as_path();
        let failed = |source| ProbeError::Io { path: root.to_owned(), source };
        let device = Device::of(root).map_err(failed)?;
        let reactor = Reactor::new(BlockingBackend::without_threads(root).map_err(failed)?).erased();
        // A corrupt superblock also marks a data directory.
        let is_data_dir = !matches!(reactor.block_on(superblock::read(&reactor)), Ok(None));
        let lock = is_data_dir.then(|| DirLock::acquire(root, LOCK_TIMEOUT)).transpose()?;
        let backend = boot::choose(config.threads.backend.into())?;
        let commit = CommitChoice::new(config, config.shards.unwrap_or(1));
        let first_core = pin::allowed_cores().unwrap_or_default().first().copied();
        let usual = Setup {
            backend: backend.kind,
            strategy: commit.strategy,
            polls: commit.polls && config.threads.poll_us > 0,
            core: first_core.filter(|_| config.threads.pin),
            blocks: Blocks::Written,
            load: Load::SMALLEST,
        };
        Ok(Sampler { device, backend, commit, root, usual, _lock: lock })
    }

    /// The setup that an engine would use with this configuration.
    #[must_use]
    pub fn usual(&self) -> Setup {
        self.usual
    }

    /// Measures the usual setup under several loads. `progress` receives the fraction done, 0 to 1.
    ///
    /// # Errors
    /// An I/O error.
    pub fn probe(
        &self,
        budget: Budget,
        progress: &mut (dyn FnMut(f64) + Send),
    ) -> Result<ProbeReport, ProbeError> {
        let (polls, is_hard_disk) = (self.usual.polls, self.device.is_uncached_hard_disk());
        self.with_file(&self.usual, FILE_BYTES, |file| {
            rounds::run(file, polls, is_hard_disk, budget, progress)
        })
    }

    /// Commits for `time`. The thread, memory and file are created for each call, so that a setting's effect
    /// on them is measured too. The time to create them is not counted.
    ///
    /// # Errors
    /// An I/O error, the strategy is not usable on this file system, or the groups are larger than 1 MiB.
    pub fn measure(&self, setup: &Setup, time: Duration) -> Result<Sample, ProbeError> {
        if setup.load.bytes > GROUP_BYTES_MAX {
            let why = format!("a group of {} B is over the limit of {GROUP_BYTES_MAX} B", setup.load.bytes);
            return Err(self.failed(io::Error::new(io::ErrorKind::InvalidInput, why)));
        }
        let file_bytes = match setup.blocks {
            Blocks::Written => FILE_BYTES,
            Blocks::Fresh => FRESH_FILE_BYTES,
        };
        self.with_file(setup, file_bytes, |file| file.commit_for(time, COMMITS_MIN, setup.load, setup.polls))
            .map(Sample::from)
    }

    /// Runs rounds of three phases, each for `time`: commits in the usual setup, commits with concurrent
    /// reads, and reads alone. After each round, `enough` receives all rounds so far, and returns true to
    /// stop.
    ///
    /// # Errors
    /// An I/O error.
    pub fn mix(
        &self,
        time: Duration,
        enough: &mut (dyn FnMut(&[Mixed]) -> bool + Send),
    ) -> Result<Vec<Mixed>, ProbeError> {
        let Setup { load, polls, .. } = self.usual;
        let no_commits = Load { in_flight: 0, ..load };
        self.with_file(&self.usual, READ_FILE_BYTES, |file| {
            let mut rounds = Vec::new();
            loop {
                let alone = file.commit_for(time, COMMITS_MIN, load, polls)?.into();
                let (beside, read_beside_per_s) = file.commit_and_read_for(time, COMMITS_MIN, load, polls)?;
                let (_, read_alone_per_s) = file.commit_and_read_for(time, 0, no_commits, polls)?;
                rounds.push(Mixed { alone, beside: beside.into(), read_alone_per_s, read_beside_per_s });
                if enough(&rounds) {
                    return Ok(rounds);
                }
            }
        })
    }

    /// Runs `work` on a new thread, with a new backend and scratch file, all as `setup` describes them.
    fn with_file<T: Send>(
        &self,
        setup: &Setup,
        file_bytes: u64,
        work: impl FnOnce(&mut ScratchFile) -> io::Result<T> + Send,
    ) -> Result<T, ProbeError> {
        let root = self.root;
        let run = || work(&mut ScratchFile::create(start_backend(root, setup)?, file_bytes, setup.blocks)?);
        let joined = std::thread::scope(|scope| signals::blocked(|| scope.spawn(run)).join());
        let result = joined.unwrap_or_else(|_| Err(io::Error::other("the measuring thread panicked")));
        result.map_err(|source| self.failed(source))
    }

    fn failed(&self, source: io::Error) -> ProbeError {
        ProbeError::Io { path: self.root.join(PROBE_NAME), source }
    }
}

/// Pins this thread if `setup` has a core, and opens a backend whose workers use the other cores.
fn start_backend(root: &Path, setup: &Setup) -> io::Result<Reactor> {
    let Setup { strategy, .. } = *setup;
    if strategy_in(root, strategy)? != strategy {
        return Err(io::Error::other(format!("the strategy {strategy} is not usable on this file system")));
    }
    let mut other_cores = Vec::new();
    if let Some(core) = setup.core {
        // Read the affinity first: a pinned thread sees only its own core.
        other_cores.extend(pin::allowed_cores().unwrap_or_default().into_iter().filter(|it| *it != core));
        if let Err(error) = pin::pin_to(core) {
            tracing::debug!(core, %error, "could not pin the probe's thread");
        }
    }
    Ok(match setup.backend {
        BackendKind::Uring => {
            let mut backend = UringBackend::open(root, strategy)?;
            keep_workers_off(&mut backend, &other_cores);
            Reactor::new(backend).erased()
        }
        BackendKind::Blocking => {
            let mut backend = BlockingBackend::open(root, strategy)?;
            if setup.core.is_some() {
                backend.set_worker_cores(&other_cores);
            }
            Reactor::new(backend).erased()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::BackendSetting;

    #[test]
    fn every_setup_commits_and_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::new(dir.path());
        let sampler = Sampler::open(&config).unwrap();
        let usual = sampler.usual();
        for setup in [
            usual,
            Setup { blocks: Blocks::Fresh, ..usual },
            Setup { polls: false, core: None, ..usual },
            Setup { backend: BackendKind::Blocking, ..usual },
            Setup { strategy: CommitStrategy::WriteThenSync, ..usual },
            Setup { load: Load { bytes: GROUP_BYTES_MAX, in_flight: 4 }, ..usual },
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
    fn a_probe_that_runs_out_of_time_still_measures_every_load() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::new(dir.path());
        let sampler = Sampler::open(&config).unwrap();
        let budget = Budget { total: Duration::ZERO, total_max: Duration::ZERO };
        let report = sampler.probe(budget, &mut |_| {}).unwrap();
        let measured = report.measurements().filter(|each| each.commits > 0);
        assert_eq!(measured.count(), 9 + usize::from(sampler.usual().polls), "{report:?}");
    }

    #[test]
    fn commits_and_reads_run_concurrently() {
        let dir = tempfile::tempdir().unwrap();
        for backend in [BackendSetting::Auto, BackendSetting::Blocking] {
            let mut config = Config::new(dir.path());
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
}
