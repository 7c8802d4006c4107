//! Selects the commit mode when a directory is opened: from the setting, or from the stored profile. Opening
//! measures nothing, because a short measurement on a busy host picks its winner by chance.

use std::path::Path;

use thalweg_io::boot::BackendKind;
use thalweg_io::{BlockingBackend, CommitStrategy, Device, Reactor, pin, strategy_in};

use crate::config::Config;
use crate::probe::choose::{Way, leaves_thread_free};
use crate::probe::profile::{self, DEVICE_NAME, DeviceProfile, Profiled, Stored};

/// How an open engine commits, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitChoice {
    /// How a group is made durable.
    pub strategy: CommitStrategy,
    /// Whether shards may poll for completions before they sleep, for `threads.poll_us`.
    pub polls: bool,
    /// The reason for the choice, in a sentence.
    pub why: String,
    /// What `thalweg probe` has stored for this device, unless the strategy was set explicitly. Its `way` is
    /// in use only if it was a clear winner.
    pub profile: Option<DeviceProfile>,
}

impl CommitChoice {
    fn unmeasured(strategy: CommitStrategy, why: &str) -> CommitChoice {
        CommitChoice { strategy, polls: true, why: why.to_owned(), profile: None }
    }

    /// For a log that makes no commits.
    pub(crate) fn read_only() -> CommitChoice {
        CommitChoice::unmeasured(CommitStrategy::Dsync, "the log is open read-only")
    }

    /// The measurements of the strategy in use.
    pub(crate) fn measured(&self) -> Option<&Profiled> {
        self.profile.as_ref()?.commits.iter().find(|each| each.way.strategy == self.strategy)
    }
}

/// Selects the commit mode for a directory of `shards`.
pub(crate) fn settle(config: &Config, kind: BackendKind, shards: u16) -> CommitChoice {
    let mut choice = match config.commit.strategy.forced() {
        Some(strategy) => CommitChoice::unmeasured(strategy, "set by commit.strategy"),
        None => automatic(fitting(&config.data_dir, kind, config.threads.poll_us)),
    };
    // The backend makes this substitution by itself. It is repeated here only to report it.
    let usable = strategy_in(&config.data_dir, choice.strategy).unwrap_or(choice.strategy);
    if usable != choice.strategy {
        choice.why += &format!("; {} is not known to be durable on this file system", choice.strategy);
        choice.strategy = usable;
    }
    if let Some(cores) = pin::quota_cores().filter(|cores| polling_exhausts(*cores, shards.into())) {
        choice.polls = false;
        choice.why += &format!("; no polling under a CPU quota of fewer than {} cores", cores + 1);
    }
    let CommitChoice { strategy, polls, why, .. } = &choice;
    tracing::info!(%strategy, polls, why, "commit strategy chosen");
    choice
}

/// Whether polling by all shards and one caller each would use up the CPU quota, and so throttle them all.
fn polling_exhausts(quota_cores: usize, shards: usize) -> bool {
    quota_cores <= 2 * shards
}

/// What `auto` means with this profile.
fn automatic(stored: Option<Stored>) -> CommitChoice {
    let default = |why| CommitChoice::unmeasured(CommitStrategy::Dsync, why);
    let Some(Stored { profile, is_clear }) = stored else {
        return default("the default; `thalweg probe` compares the strategies");
    };
    if !is_clear {
        let choice = default("the default; `thalweg probe` has stored no clear winner");
        return CommitChoice { profile: Some(profile), ..choice };
    }
    let mut why = format!("measured before: {}", words(&profile.commits));
    if !leaves_thread_free(profile.way) {
        why += "; commit.io_timeout_ms has no effect with this strategy";
    }
    let Way { strategy, polls } = profile.way;
    CommitChoice { strategy, polls, why, profile: Some(profile) }
}

/// The directory's profile, if it was measured under these conditions.
fn fitting(root: &Path, kind: BackendKind, poll_us: u32) -> Option<Stored> {
    // Opening the shards reports a directory that cannot be opened.
    let reactor = Reactor::new(BlockingBackend::without_threads(root).ok()?).erased();
    let found = reactor.block_on(stored(&reactor))?;
    let fits = Device::of(root).is_ok_and(|device| found.profile.fits(&device, kind, poll_us));
    if !fits {
        tracing::info!("{DEVICE_NAME} describes a different device, kernel, backend or polling mode");
    }
    fits.then_some(found)
}

/// Reads the directory's profile. An unreadable profile is treated as missing.
pub(super) async fn stored(reactor: &Reactor) -> Option<Stored> {
    profile::read(reactor).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "{DEVICE_NAME} can't be read; remove it, or run `thalweg probe`");
        None
    })
}

fn words(commits: &[Profiled]) -> String {
    let word = |each: &Profiled| format!("{} {:.0} µs", each.way.strategy, f64::from(each.p50_ns) / 1000.0);
    commits.iter().map(word).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use thalweg_io::boot::{self, BackendChoice};

    use super::*;
    use crate::Engine;
    use crate::config::{BackendSetting, CommitSetting};

    /// Stores a profile of the directory's device, in which `winner` has won.
    fn store(config: &Config, winner: CommitStrategy, is_clear: bool) {
        let way = Way { strategy: winner, polls: false };
        let profile = DeviceProfile {
            device: Device::of(&config.data_dir).unwrap(),
            backend: boot::choose(BackendChoice::Auto).unwrap().kind,
            way,
            in_flight: 1,
            poll_us: 0,
            measured_ms: 1,
            commits: vec![Profiled { way, starved: false, p50_ns: 1, p99_ns: 2, p999_ns: 3 }],
        };
        let reactor = Reactor::new(BlockingBackend::without_threads(&config.data_dir).unwrap()).erased();
        reactor.block_on(profile::write(&reactor, &Stored { profile, is_clear })).unwrap();
    }

    #[test]
    fn auto_means_dsync_unless_a_probe_has_stored_a_clear_winner() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::small(dir.path());
        (config.threads.backend, config.commit.strategy) = (BackendSetting::Auto, CommitSetting::Auto);
        let opened = |config: &Config| Engine::open(config.clone()).unwrap().commit().clone();
        assert_eq!(opened(&config).strategy, CommitStrategy::Dsync);
        assert!(!dir.path().join(DEVICE_NAME).exists());
        // These are the bytes that an opening of release 0.1.3 stored.
        store(&config, CommitStrategy::Blocking, false);
        assert_eq!(opened(&config).strategy, CommitStrategy::Dsync);
        store(&config, CommitStrategy::Blocking, true);
        let CommitChoice { strategy, polls, why, .. } = opened(&config);
        assert_eq!((strategy, polls), (CommitStrategy::Blocking, false));
        assert!(why.contains("commit.io_timeout_ms has no effect"), "{why}");
        config.threads.poll_us = 100;
        assert_eq!(opened(&config).strategy, CommitStrategy::Dsync, "measured under other conditions");
        (config.threads.poll_us, config.commit.strategy) = (0, CommitSetting::WriteThenSync);
        assert_eq!(opened(&config).strategy, CommitStrategy::WriteThenSync);
    }
}
