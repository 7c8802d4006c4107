//! Selects the commit mode when a directory is opened: from the setting, the stored profile or a measurement.

use std::io;
use std::path::Path;

use thalweg_io::boot::BackendKind;
use thalweg_io::fork::ProcessMutex;
use thalweg_io::{BlockingBackend, CommitStrategy, Device, Reactor, pin};

use crate::config::Config;
use crate::probe::choose::{Choice, Way, choose};
use crate::probe::measure::{Conditions, Job, measure, profile};
use crate::probe::profile::{self, DEVICE_NAME, DeviceProfile, Profiled};

/// How an open engine commits, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitChoice {
    /// How a group is made durable.
    pub strategy: CommitStrategy,
    /// Whether shards may poll for completions before they sleep, for `threads.poll_us`.
    pub polls: bool,
    /// The reason for the choice, in a sentence.
    pub why: String,
    /// The measurements of this device, unless the strategy was set explicitly.
    pub profile: Option<DeviceProfile>,
}

/// The selected commit mode. `stored` is false while its profile still has to be written to the directory.
pub(crate) struct Settled {
    pub choice: CommitChoice,
    stored: bool,
}

/// The profiles that this process has measured or read, so that it measures each device only once.
static KNOWN: ProcessMutex<Vec<DeviceProfile>> = ProcessMutex::new();

/// Selects the commit mode of the directory's shards. Never fails: if the device cannot be measured, it falls
/// back to `dsync` and logs the reason.
pub(crate) fn settle(config: &Config, kind: BackendKind, core: Option<usize>) -> Settled {
    let mut settled = match config.commit.strategy.forced() {
        Some(strategy) => {
            let why = "set by commit.strategy".to_owned();
            let choice = CommitChoice { strategy, polls: true, why, profile: None };
            Settled { choice, stored: true }
        }
        None => {
            let poll_us = config.threads.poll_us;
            let conditions = Conditions { root: &config.data_dir, kind, core, poll_us };
            find_out(conditions).unwrap_or_else(|error| {
                tracing::warn!(%error, "the device can't be measured; commits use dsync");
                let why = format!("the device can't be measured: {error}");
                let strategy = CommitStrategy::Dsync;
                let choice = CommitChoice { strategy, polls: true, why, profile: None };
                Settled { choice, stored: true }
            })
        }
    };
    let shards = config.shards.unwrap_or(1).into();
    if let Some(cores) = pin::quota_cores().filter(|cores| polling_exhausts(*cores, shards)) {
        settled.choice.polls = false;
        settled.choice.why += &format!("; no polling under a CPU quota of fewer than {} cores", cores + 1);
    }
    let CommitChoice { strategy, polls, why, .. } = &settled.choice;
    tracing::info!(%strategy, polls, why, "commit strategy chosen");
    settled
}

/// Whether polling by all shards and one caller each would use up the CPU quota, and so throttle them all.
fn polling_exhausts(quota_cores: usize, shards: usize) -> bool {
    quota_cores <= 2 * shards
}

impl Settled {
    /// For a log that makes no commits: nothing is measured, and nothing stored.
    pub(crate) fn read_only() -> Settled {
        let (strategy, why) = (CommitStrategy::Dsync, "the log is open read-only".to_owned());
        Settled { choice: CommitChoice { strategy, polls: true, why, profile: None }, stored: true }
    }

    /// Stores the profile, unless the directory already has it. A failure is only logged, because the next
    /// open can measure again.
    pub(crate) fn store(&self, root: &Path) {
        let Some(profile) = self.choice.profile.as_ref().filter(|_| !self.stored) else { return };
        if let Err(error) = store(root, profile) {
            tracing::warn!(%error, "could not write {DEVICE_NAME}; the next open measures again");
        }
    }
}

/// Writes a profile into the data directory `root`.
pub(super) fn store(root: &Path, profile: &DeviceProfile) -> io::Result<()> {
    let reactor = Reactor::new(BlockingBackend::without_threads(root)?).erased();
    reactor.block_on(profile::write(&reactor, profile))
}

fn find_out(conditions: Conditions<'_>) -> io::Result<Settled> {
    let device = Device::of(conditions.root)?;
    let reactor = Reactor::new(BlockingBackend::without_threads(conditions.root)?).erased();
    let found = reactor.block_on(stored(&reactor));
    let fits = |profile: &&DeviceProfile| profile.fits(&device, conditions.kind, conditions.poll_us);
    let stored = found.as_ref().filter(fits);
    if found.is_some() && stored.is_none() {
        tracing::info!("{DEVICE_NAME} describes a different device, kernel, backend or polling mode");
    }
    // Hold the lock while measuring: a concurrent open would disturb the measurement, and can reuse it.
    let mut known = KNOWN.lock();
    let newest = known.iter().find(fits).into_iter().chain(stored).max_by_key(|each| each.measured_ms);
    if let Some(profile) = newest.cloned() {
        let is_stored = found.as_ref() == Some(&profile);
        remember(&mut known, &profile);
        let why = format!("measured before: {}", words(&profile.commits));
        return Ok(Settled { choice: told(profile, why), stored: is_stored });
    }
    let figures = measure(conditions, Job::Opening, &mut |_| {})?;
    let choice = choose(&figures).ok_or_else(|| io::Error::other("no strategy could be measured"))?;
    let measured = profile(device, conditions, reactor.wall_ms(), &figures, &choice);
    remember(&mut known, &measured);
    let Choice { why, .. } = choice;
    Ok(Settled { choice: told(measured, why), stored: false })
}

fn told(profile: DeviceProfile, why: String) -> CommitChoice {
    let Way { strategy, polls } = profile.way;
    CommitChoice { strategy, polls, why, profile: Some(profile) }
}

fn remember(known: &mut Vec<DeviceProfile>, profile: &DeviceProfile) {
    known.retain(|each| !each.fits(&profile.device, profile.backend, profile.poll_us));
    known.push(profile.clone());
}

/// Makes this process use a newly measured profile from now on.
pub(super) fn learn(profile: &DeviceProfile) {
    remember(&mut KNOWN.lock(), profile);
}

/// Reads the directory's profile. An unreadable profile is treated as missing.
pub(super) async fn stored(reactor: &Reactor) -> Option<DeviceProfile> {
    profile::read(reactor).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "{DEVICE_NAME} can't be read; the device is measured again");
        None
    })
}

fn words(commits: &[Profiled]) -> String {
    let word = |each: &Profiled| format!("{} {:.0} µs", each.way.strategy, f64::from(each.p50_ns) / 1000.0);
    commits.iter().map(word).collect::<Vec<_>>().join(", ")
}
