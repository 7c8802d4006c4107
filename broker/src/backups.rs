//! The backups that administrators start. A client gives a name, and the operator the directory.

mod cluster;
mod part;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use thalweg::{Backup, BackupProgress, Log};
use thalweg_cluster::image::NodeId;
use thalweg_cluster::node::Node;
use thalweg_io::mutex::lock;

use self::cluster::Coordinated;
pub(crate) use self::part::Host;
use self::part::Part;
pub use self::part::SimulatedBackups;
use crate::refusal::Refusal;

/// A backup's resource type in the requests for settings. Setting its key `operation` to `start` or `cancel`
/// does that, and describing it gives a [`BackupStatus`] in JSON.
pub const RESOURCE_TYPE: i8 = 101;

const NO_DIRECTORY: &str = "backups are off: set backup_dir in the broker's configuration";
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
    /// The nodes of a cluster that were down, and have no part in it.
    #[serde(default)]
    pub skipped_nodes: Vec<NodeId>,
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
    /// The last backup of a cluster that this node has coordinated.
    coordinated: Mutex<Option<Arc<Coordinated>>>,
    part: Part,
}

fn in_progress(name: &str) -> Refusal {
    Refusal::invalid(format!("the backup {name:?} is in progress; wait, or cancel it"))
}

fn check_name(name: &str) -> Result<(), Refusal> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|it: char| it.is_ascii_alphanumeric())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "._-:+".contains(it));
    is_valid.then_some(()).ok_or_else(|| {
        Refusal::invalid(format!(
            "a backup's name is not a path: it has up to {NAME_BYTES_MAX} letters, digits and \"._-:+\", and \
             starts with a letter or digit"
        ))
    })
}

impl Backups {
    pub(crate) fn set_directory(&self, directory: Option<PathBuf>) {
        *lock(&self.directory) = directory;
    }

    fn path(&self, name: &str) -> Result<PathBuf, Refusal> {
        check_name(name)?;
        lock(&self.directory).as_ref().map(|it| it.join(name)).ok_or_else(|| Refusal::invalid(NO_DIRECTORY))
    }

    /// Starts to back up every node that is up.
    pub(crate) fn start_on_cluster(&self, node: &Node, name: &str) -> Result<(), Refusal> {
        let path = self.path(name)?.display().to_string();
        let mut latest = lock(&self.coordinated);
        if let Some(running) = latest.as_ref().filter(|it| lock(&it.status).result.is_none()) {
            return Err(in_progress(&running.name));
        }
        let (progress, result, skipped_nodes, cancelled) = Default::default();
        let status = Mutex::new(BackupStatus { path, progress, result, skipped_nodes });
        let backup = latest.insert(Arc::new(Coordinated { name: name.to_owned(), status, cancelled }));
        tokio::spawn(cluster::run(node.clone(), backup.clone()));
        Ok(())
    }

    /// Takes a step of a cluster's backup.
    pub(crate) async fn respond(&self, host: Host<'_>, request: &[u8]) -> Option<Bytes> {
        let request = serde_json::from_slice(request.get(1..)?).ok()?;
        let directory = lock(&self.directory).clone();
        serde_json::to_vec(&self.part.take(host, directory, request).await).ok().map(Bytes::from)
    }

    fn coordinated(&self, name: &str) -> Option<Arc<Coordinated>> {
        lock(&self.coordinated).clone().filter(|it| it.name == name)
    }

    pub(crate) fn start(&self, log: &Log, name: &str) -> Result<(), Refusal> {
        let path = self.path(name)?;
        let mut recent = lock(&self.recent);
        if let Some(running) = recent.front().map(|it| lock(it)).filter(|it| it.result.is_none()) {
            return Err(in_progress(&running.name));
        }
        let (backup, path) = (log.backup(&path), path.display().to_string());
        let started = Arc::new(Mutex::new(Started { name: name.to_owned(), path, backup, result: None }));
        recent.push_front(started.clone());
        recent.truncate(RECENT_MAX);
        tokio::spawn(record_result(started));
        Ok(())
    }

    pub(crate) fn cancel(&self, name: &str) -> Result<(), Refusal> {
        if let Some(backup) = self.coordinated(name) {
            backup.cancelled.notify_one();
            return Ok(());
        }
        self.with_latest(name, |started| started.backup.cancel())
    }

    pub(crate) fn status(&self, name: &str) -> Result<BackupStatus, Refusal> {
        if let Some(backup) = self.coordinated(name) {
            return Ok(lock(&backup.status).clone());
        }
        self.with_latest(name, |Started { path, backup, result, .. }| BackupStatus {
            path: path.clone(),
            progress: backup.progress(),
            result: result.clone(),
            skipped_nodes: Vec::new(),
        })
    }

    fn with_latest<T>(&self, name: &str, work: impl FnOnce(&Started) -> T) -> Result<T, Refusal> {
        let recent = lock(&self.recent);
        let found = recent.iter().map(|it| lock(it)).find(|it| it.name == name).map(|it| work(&it));
        found.ok_or_else(|| Refusal::invalid("the broker has not started a backup of this name recently"))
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
