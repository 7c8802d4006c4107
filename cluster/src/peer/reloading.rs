//! TLS settings that are read again when their files change, for nodes and for the clients' listeners.

use std::fmt::Display;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

/// How often the files are checked, while there are new connections.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// Changes whenever a file is written or replaced. None if it is missing.
type Stamp = Option<(SystemTime, u64)>;

/// A value that was loaded from files.
pub struct Reloading<T> {
    value: T,
    files: Vec<PathBuf>,
    stamps: Vec<Stamp>,
    checked: Instant,
    /// Why newer files can't be used, as it was logged.
    trouble: Option<String>,
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |file: &PathBuf| fs::metadata(file).and_then(|meta| Ok((meta.modified()?, meta.len()))).ok();
    files.iter().map(stamp).collect()
}

impl<T: Clone> Reloading<T> {
    /// Loads the value for the first time.
    pub fn new<E>(files: Vec<PathBuf>, load: impl FnOnce() -> Result<T, E>) -> Result<Reloading<T>, E> {
        // The stamps first: a file that changes while it is read is read again.
        let stamps = stamps(&files);
        Ok(Reloading { value: load()?, files, stamps, checked: Instant::now(), trouble: None })
    }

    /// The value, a few seconds late at most.
    pub fn get<E: Display>(&mut self, load: impl FnOnce() -> Result<T, E>) -> T {
        if self.checked.elapsed() >= CHECK_EVERY {
            self.checked = Instant::now();
            self.refresh(load);
        }
        self.value.clone()
    }

    /// Loads the value again if a file has changed. If that fails, the old one stays and the log says why.
    pub fn refresh<E: Display>(&mut self, load: impl FnOnce() -> Result<T, E>) {
        let stamps = stamps(&self.files);
        if stamps == self.stamps {
            return;
        }
        match load() {
            Ok(value) => {
                tracing::info!(files = ?self.files, "reloaded the TLS certificate");
                (self.value, self.stamps, self.trouble) = (value, stamps, None);
            }
            // Tried again at the next check: a certificate may be written before its key.
            Err(error) => {
                let trouble = Some(error.to_string());
                if trouble != self.trouble {
                    tracing::warn!(%error, "cannot load the new TLS certificate; still using the old one");
                    self.trouble = trouble;
                }
            }
        }
    }
}
