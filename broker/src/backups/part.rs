//! One node's part in the backup of its cluster. It takes the steps that the coordinating node sends.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use thalweg::{Backup, BackupProgress, Log};
use thalweg_cluster::node::{BackupLabel, Node, NodeError};
use thalweg_io::sim::Process;
use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::backups::{NO_DIRECTORY, check_name};
use crate::metadata::REPLICATION_TIMEOUT;
use crate::topology::PeerRequest;
use crate::transactions::{Transactions, pause_commits};

/// The key in the metadata log with the name of the last complete backup.
pub(super) const LATEST: &str = "replication/backup";
/// The longest that one attempt delays the commits of transactions.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Another backup may replace one whose coordinator has been silent for this long.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);
const CHECK_EVERY: Duration = Duration::from_millis(2);

/// Stands in for the engine's backup in a simulated process. It gets the label that the copy is to have.
pub struct SimulatedBackups(pub fn(BackupLabel) -> BoxFuture<'static, ()>);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    /// Checks the backup's name, and catches up with the metadata log.
    Prepare(String),
    PauseCommits,
    /// Starts the engine's backup, and responds once that has chosen its moment.
    Cut,
    /// Fails if the pause has ended by itself.
    ResumeCommits,
    Poll,
    Label,
    /// Cancels what is still running.
    End,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub backup: String,
    pub step: Step,
}

impl Request {
    pub(super) fn encode(&self) -> Bytes {
        [
            PeerRequest::BackupStep.tag().to_vec(),
            serde_json::to_vec(self).expect("a request serializes to JSON"),
        ]
        .concat()
        .into()
    }
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub progress: BackupProgress,
    pub is_complete: bool,
}

struct Job {
    label: BackupLabel,
    path: PathBuf,
    heard_at: Instant,
    /// Ends the pause of commits.
    resume: Option<oneshot::Sender<()>>,
    running: Option<Backup>,
    report: Report,
}

impl Job {
    async fn poll(&mut self) -> Result<(), String> {
        if let Some(ended) = self.running.take_if(|it| it.is_ready()) {
            self.report = Report { progress: ended.await.map_err(|it| it.to_string())?, is_complete: true };
        } else if let Some(running) = &self.running {
            self.report.progress = running.progress();
        }
        Ok(())
    }

    async fn cut(&mut self, log: &Log) -> Result<(), String> {
        if let Some(copying) = Process::service::<SimulatedBackups>().map(|it| it.0(self.label.clone())) {
            copying.await;
            self.report.is_complete = true;
            return Ok(());
        }
        self.on_disk(|_, path| BackupLabel::remove(&path)).await?;
        self.running = Some(log.backup(&self.path));
        // The size is known only after the cut.
        while self.report.progress.total_bytes == 0 && !self.report.is_complete {
            sleep(CHECK_EVERY).await;
            self.poll().await?;
        }
        Ok(())
    }

    /// The target may be slow, so this uses another thread.
    async fn on_disk<T: Send + 'static>(
        &mut self,
        work: fn(BackupLabel, PathBuf) -> Result<T, NodeError>,
    ) -> Result<T, String> {
        let (label, path) = (self.label.clone(), self.path.clone());
        let ended = thalweg_remote::internal::threads::spawn_blocking(move || work(label, path)).await;
        ended.map_err(|it| it.to_string())?.map_err(|it| it.to_string())
    }

    async fn pause_commits(&mut self, transactions: &Transactions) -> Result<(), String> {
        let (deadline, (resume, resumed)) = (Instant::now() + PAUSE_MAX, oneshot::channel());
        let paused = timeout_at(deadline, pause_commits(transactions)).await;
        let paused = paused.map_err(|_| "a committed transaction cannot write its markers")?;
        tokio::spawn(async move {
            let _ = timeout_at(deadline, resumed).await;
            drop(paused);
        });
        self.resume = Some(resume);
        Ok(())
    }
}

/// What a node's part needs of its broker.
pub(crate) struct Host<'a> {
    pub node: &'a Node,
    pub log: &'a Log,
    pub transactions: &'a Transactions,
    pub store_url: Option<String>,
}

#[derive(Default)]
pub(super) struct Part(Mutex<Option<Job>>);

impl Part {
    pub(super) async fn take(
        &self,
        host: Host<'_>,
        directory: Option<PathBuf>,
        Request { backup, step }: Request,
    ) -> Result<Report, String> {
        let mut current = self.0.lock().await;
        if let Step::Prepare(name) = &step {
            if current.as_ref().is_some_and(|job| job.heard_at.elapsed() < ABANDONED_AFTER) {
                return Err("another backup is in progress; wait, or cancel it".into());
            }
            *current = Some(prepare(&host, directory.ok_or(NO_DIRECTORY)?, &backup, name).await?);
        }
        let job = current.as_mut().filter(|job| job.label.backup.as_ref() == Some(&backup));
        let job = job.ok_or("it has restarted, or has begun another backup")?;
        job.heard_at = Instant::now();
        match step {
            Step::Prepare(_) => {}
            Step::PauseCommits => job.pause_commits(host.transactions).await?,
            Step::Cut => {
                timeout(PAUSE_MAX, job.cut(host.log)).await.map_err(|_| "its disk is too slow")??
            }
            Step::ResumeCommits => {
                let resumed = job.resume.take().and_then(|it| it.send(()).ok());
                resumed.ok_or(format!("the nodes took more than {PAUSE_MAX:?} to begin"))?;
            }
            Step::Poll => job.poll().await?,
            Step::Label => job.on_disk(|label, path| label.save(&path)).await?,
            Step::End => *current = None,
        }
        Ok(current.as_ref().map(|job| job.report).unwrap_or_default())
    }
}

async fn prepare(host: &Host<'_>, directory: PathBuf, backup: &str, name: &str) -> Result<Job, String> {
    check_name(name).map_err(|it| it.to_string())?;
    host.node.sync(REPLICATION_TIMEOUT).await.map_err(|it| it.to_string())?;
    let mut job = Job {
        label: host.node.backup_label(backup, host.store_url.clone()),
        path: directory.join(name).join(format!("node-{}", host.node.id())),
        heard_at: Instant::now(),
        resume: None,
        running: None,
        report: Report::default(),
    };
    let Ok(previous) = job.on_disk(|_, path| BackupLabel::load(&path)).await else { return Ok(job) };
    // The engine would refuse it too, but only after its label is gone.
    if previous.directory.is_some_and(|it| it != host.log.identity()) {
        let path = job.path.display();
        return Err(format!(
            "{path} is a backup of another data directory; delete it, or choose another name"
        ));
    }
    // The nodes replace their parts one by one, so a failure leaves neither the old backup nor the new one.
    if host.node.metadata().get::<String>(LATEST).is_some_and(|latest| latest == name) {
        return Err("this is the cluster's latest backup, which a failure would destroy; alternate between \
                    two names"
            .into());
    }
    Ok(job)
}

#[test]
fn the_golden_messages_are_read_and_written() {
    let mut lines = include_str!("golden.txt").lines();
    for line in lines.by_ref().take_while(|line| !line.is_empty()) {
        assert_eq!(serde_json::from_str::<Request>(&line[1..]).unwrap().encode(), line);
    }
    for line in lines {
        let response: Result<Report, String> = serde_json::from_str(line).unwrap();
        assert_eq!(serde_json::to_string(&response).unwrap(), line);
    }
}
