//! The backups that administrators start. A client gives a name, and the operator the directory.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use thalweg::{Backup, BackupProgress, Log};

use crate::mutex::lock;
use crate::refusal::Refusal;

/// A backup's resource type in the requests for settings. Setting its key `operation` to `start` or `cancel`
/// does that, and describing it gives a [`BackupStatus`] in JSON.
pub const RESOURCE_TYPE: i8 = 101;

const NAME_BYTES_MAX: usize = 100;
/// The status of this many backups is kept.
const RECENT_MAX: usize = 16;

/// The state of the latest backup of a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupStatus {
    /// Its directory on the broker's host.
    pub path: String,
    /// How far it has got.
    pub progress: BackupProgress,
    /// None while it runs.
    pub result: Option<Result<(), String>>,
}

struct Started {
    name: String,
    path: String,
    backup: Backup,
    result: Option<Result<(), String>>,
}

#[derive(Default)]
pub(crate) struct Backups {
    directory: Mutex<Option<PathBuf>>,
    /// The newest comes first, and only that one can be running.
    recent: Mutex<VecDeque<Arc<Mutex<Started>>>>,
}

pub(crate) fn invalid(why: impl Into<String>) -> Refusal {
    Refusal::new(ResponseError::InvalidRequest, why)
}

fn check_name(name: &str) -> Result<(), Refusal> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|it: char| it.is_ascii_alphanumeric())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "._-:+".contains(it));
    is_valid.then_some(()).ok_or_else(|| {
        invalid(format!(
            "a backup's name is not a path: it has up to {NAME_BYTES_MAX} letters, digits and \"._-:+\", and \
             starts with a letter or digit"
        ))
    })
}

impl Backups {
    pub(crate) fn set_directory(&self, directory: Option<PathBuf>) {
        *lock(&self.directory) = directory;
    }

    pub(crate) fn start(&self, log: &Log, name: &str) -> Result<(), Refusal> {
        check_name(name)?;
        let path = lock(&self.directory).as_ref().map(|directory| directory.join(name));
        let path =
            path.ok_or_else(|| invalid("backups are off: set backup_dir in the broker's configuration"))?;
        let mut recent = lock(&self.recent);
        if let Some(running) = recent.front().map(|it| lock(it)).filter(|it| it.result.is_none()) {
            return Err(invalid(format!("the backup {:?} is in progress; wait, or cancel it", running.name)));
        }
        let (backup, path) = (log.backup(&path), path.display().to_string());
        let started = Arc::new(Mutex::new(Started { name: name.to_owned(), path, backup, result: None }));
        recent.push_front(started.clone());
        recent.truncate(RECENT_MAX);
        tokio::spawn(record_result(started));
        Ok(())
    }

    pub(crate) fn cancel(&self, name: &str) -> Result<(), Refusal> {
        self.with_latest(name, |started| started.backup.cancel())
    }

    pub(crate) fn status(&self, name: &str) -> Result<BackupStatus, Refusal> {
        self.with_latest(name, |Started { path, backup, result, .. }| BackupStatus {
            path: path.clone(),
            progress: backup.progress(),
            result: result.clone(),
        })
    }

    fn with_latest<T>(&self, name: &str, work: impl FnOnce(&Started) -> T) -> Result<T, Refusal> {
        let recent = lock(&self.recent);
        let found = recent.iter().map(|it| lock(it)).find(|it| it.name == name).map(|it| work(&it));
        found.ok_or_else(|| invalid("the broker has not started a backup of this name recently"))
    }
}

async fn record_result(started: Arc<Mutex<Started>>) {
    let result = std::future::poll_fn(|context| lock(&started).backup.poll_unpin(context)).await;
    let mut started = lock(&started);
    match &result {
        Ok(done) => tracing::info!(path = started.path, bytes = done.total_bytes, "a backup is complete"),
        Err(error) => tracing::warn!(path = started.path, %error, "a backup has failed"),
    }
    started.result = Some(result.map(drop).map_err(|error| error.to_string()));
}
