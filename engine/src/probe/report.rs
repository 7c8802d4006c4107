//! The thorough probe that a user or program requests explicitly, and its report.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thalweg_io::boot::{self, Chosen, Unavailable};
use thalweg_io::lock::LockError;
use thalweg_io::{BlockingBackend, Device, DirLock, Reactor, pin};

use crate::config::{Config, ConfigError};
use crate::probe::choose::{Choice, DECIDING, Figures, choose};
use crate::probe::doubt::{Doubt, doubt, is_clear};
use crate::probe::measure::{Conditions, measure, profile};
use crate::probe::profile::{DEVICE_NAME, DeviceProfile, Stored, write};
use crate::probe::rounds::Budget;
use crate::probe::settle::stored;
use crate::probe::slice::PROBE_NAME;
use crate::superblock;

/// How long to wait for the lock. The last writes of a killed process may still be in flight.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a directory's device could not be measured.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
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

/// What a probe found.
#[derive(Clone, Debug, PartialEq)]
pub struct ProbeReport {
    /// The backend, and why it is not io_uring if it is not.
    pub backend: Chosen,
    /// The device profile, which identifies the device and the chosen commit mode.
    pub profile: DeviceProfile,
    /// The reason for the choice, in a sentence.
    pub why: String,
    /// The measurements of every commit mode under every load.
    pub figures: Vec<Figures>,
    /// Whether the profile was stored. It is stored only in a data directory.
    pub stored: bool,
    /// The previously stored profile, if it was measured under the same conditions.
    pub before: Option<DeviceProfile>,
    /// See [`Device::waits_for_turns`].
    pub waits_for_turns: bool,
}

impl ProbeReport {
    /// The measurements that decided the choice.
    #[must_use]
    pub fn deciding(&self) -> Option<&Figures> {
        self.figures.iter().find(|each| each.way == self.profile.way && each.load == DECIDING)
    }

    /// Why the deciding measurements may not reflect the device.
    #[must_use]
    pub fn doubt(&self) -> Option<Doubt> {
        doubt(&self.figures, self.profile.way, self.waits_for_turns)
    }

    /// Whether the chosen commit mode has won by more than chance. Only then does the strategy `auto` use it.
    #[must_use]
    pub fn is_clear(&self) -> bool {
        is_clear(&self.figures, self.profile.way, self.waits_for_turns)
    }

    /// The ratio of the new median latency to the previous one, for the previously chosen commit mode.
    #[must_use]
    pub fn times_before(&self) -> Option<f64> {
        let before = self.before.as_ref()?.chosen()?;
        let now = self.profile.commits.iter().find(|each| each.way == before.way)?;
        Some(f64::from(now.p50_ns) / f64::from(before.p50_ns.max(1)))
    }
}

/// Measures the device of `config.data_dir`, which must exist but need not be a data directory yet. A data
/// directory is locked, and the profile is stored in it. `progress` receives the fraction done, 0 to 1.
///
/// # Errors
/// [`ProbeError`]. The probe file is removed.
pub fn probe(
    config: &Config,
    budget: Budget,
    progress: &mut (dyn FnMut(f64) + Send),
) -> Result<ProbeReport, ProbeError> {
    config.validate()?;
    let root = &config.data_dir;
    let io = |path: PathBuf| move |source| ProbeError::Io { path, source };
    let device = Device::of(root).map_err(io(root.clone()))?;
    let (reactor, lock) = hold(root)?;
    let is_data_dir = lock.is_some();
    let backend = boot::choose(config.threads.backend.into())?;
    let core = first_core(config);
    let conditions = Conditions { root, kind: backend.kind, core, poll_us: config.threads.poll_us };
    let failed = io(root.join(PROBE_NAME));
    let figures = measure(conditions, budget, progress).map_err(failed)?;
    let nothing = || io(root.join(PROBE_NAME))(io::Error::other("no strategy could be measured"));
    let choice = choose(&figures).ok_or_else(nothing)?;
    let poll_us = conditions.poll_us;
    let before = if is_data_dir { reactor.block_on(stored(&reactor)) } else { None };
    let before =
        before.map(|stored| stored.profile).filter(|profile| profile.fits(&device, backend.kind, poll_us));
    let waits_for_turns = device.waits_for_turns();
    let found = profile(device, conditions, reactor.wall_ms(), &figures, &choice);
    if is_data_dir {
        let is_clear = is_clear(&figures, choice.way, waits_for_turns);
        let stored = Stored { profile: found.clone(), is_clear };
        reactor.block_on(write(&reactor, &stored)).map_err(io(root.join(DEVICE_NAME)))?;
    }
    let Choice { why, .. } = choice;
    Ok(ProbeReport { backend, profile: found, why, figures, stored: is_data_dir, before, waits_for_turns })
}

/// Opens a directory for measuring. A data directory is locked.
///
/// # Errors
/// An I/O error, or the directory is already locked.
pub(super) fn hold(root: &Path) -> Result<(Reactor, Option<DirLock>), ProbeError> {
    let failed = |source| ProbeError::Io { path: root.to_owned(), source };
    let reactor = Reactor::new(BlockingBackend::without_threads(root).map_err(failed)?).erased();
    // A corrupt superblock also marks a data directory: a log is stored here.
    let is_data_dir = !matches!(reactor.block_on(superblock::read(&reactor)), Ok(None));
    let lock = if is_data_dir { Some(DirLock::acquire(root, LOCK_TIMEOUT)?) } else { None };
    Ok((reactor, lock))
}

/// The core of the first shard, if shards are pinned.
pub(crate) fn first_core(config: &Config) -> Option<usize> {
    let cores = pin::allowed_cores().unwrap_or_default();
    cores.first().copied().filter(|_| config.threads.pin)
}
