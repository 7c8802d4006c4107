//! The uploader's loop. Commands and upload rounds take turns, so that neither starves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thalweg::{Offset, PartitionId};
use tokio::time::{Instant, sleep_until};

use super::round::{Round, Turns};
use super::states::Staged;
use crate::tier::commands::{Command, Commands, Job};
use crate::tier::context::{Context, RETRIES_MAX};
use crate::tier::error::TierError;
use crate::tier::follow::Follower;
use crate::tier::manifest::log::is_outdated;
use crate::tier::panics::catch_panic;

/// The delay before failed work is retried. It grows to a tenth of the time for which rounds have failed,
/// because a revoked key can fail them at once for days.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);

/// Whether two jobs can share their requests to the store.
fn are_alike(a: Job, b: Job) -> bool {
    matches!((a, b), (Job::Trim(..), Job::Trim(..)) | (Job::StoreState(..), Job::StoreState(..))) || a == b
}

/// The highest offset that the jobs name in each partition.
fn highest_offsets(jobs: &[Job]) -> BTreeMap<PartitionId, Offset> {
    let mut offsets = BTreeMap::new();
    for job in jobs {
        if let Job::Trim(id, to) | Job::StoreState(id, to) = *job {
            offsets.entry(id).and_modify(|offset| *offset = to.max(*offset)).or_insert(to);
        }
    }
    offsets
}

pub(crate) struct Uploader {
    pub(super) cx: Arc<Context>,
    follower: Follower,
    failing_since: Option<Instant>,
    pub(super) turns: Turns,
    pub(super) staged: Staged,
    /// New partitions whose metadata has been uploaded.
    pub(super) announced: BTreeSet<PartitionId>,
}

impl Uploader {
    pub(crate) fn new(cx: Arc<Context>) -> Uploader {
        let (turns, staged) = (Turns::new(cx.log.shards()), Staged::default());
        Uploader {
            cx,
            follower: Follower::new(),
            failing_since: None,
            turns,
            staged,
            announced: BTreeSet::new(),
        }
    }

    /// Runs until the handle is dropped. After fencing or a panic, it only rejects commands.
    pub(crate) async fn run(mut self, mut commands: Commands<Job>) {
        let (cx, mut upload_at) = (self.cx.clone(), Instant::now());
        let fatal = loop {
            if let Some(fatal) = cx.shared.fatal.get() {
                break fatal;
            } else if Instant::now() >= upload_at {
                // A round that has nothing to do may never wait.
                tokio::task::coop::consume_budget().await;
                let rest = self.take_turn().await;
                upload_at = Instant::now() + rest;
            }
            let alike = if cx.shared.fatal.initialized() { continue } else { commands.take(are_alike) };
            if !alike.is_empty() {
                self.serve(alike).await;
            } else if Instant::now() < upload_at {
                tokio::select! {
                    biased;
                    () = commands.arrived() => {}
                    () = sleep_until(upload_at) => {}
                }
            }
        };
        cx.manifest.lock().await.lease = None; // release it: the next owner is waiting
        commands.refuse_all(fatal).await
    }

    /// Runs one upload round, and returns the pause before the next.
    async fn take_turn(&mut self) -> Duration {
        let look_again = Duration::from_millis((self.cx.config.upload_age_max_ms / 4).clamp(20, 1000));
        let round = catch_panic(async {
            self.follower.follow(&self.cx, false).await?;
            self.follow_trims().await?;
            let round = self.upload(None).await?;
            self.sync_if_due().await.map(|()| round)
        });
        let (round, failing_since) = (round.await, self.failing_since.take());
        match round {
            Ok(Round::Progressed) => Duration::ZERO,
            Ok(_) => look_again,
            Err(error) if is_outdated(&error) => look_again / 10,
            Err(error) => {
                self.cx.report(error).await;
                let since = *self.failing_since.insert(failing_since.unwrap_or_else(Instant::now));
                (since.elapsed() / 10).clamp(RETRY_AFTER, RETRY_AFTER_MAX)
            }
        }
    }

    /// Runs commands that are alike.
    async fn serve(&mut self, commands: Vec<Command<Job>>) {
        let jobs = Vec::from_iter(commands.iter().map(|command| command.job));
        let done = catch_panic(self.execute(&jobs)).await;
        if !matches!(done, Err(TierError::Unread(_))) || jobs.iter().all(|job| *job == jobs[0]) {
            return self.cx.respond(done, commands).await;
        }
        // One partition's failure must not fail the trims of the others.
        for command in commands {
            let done = catch_panic(self.execute(&[command.job])).await;
            self.cx.respond(done, vec![command]).await;
        }
    }

    async fn execute(&mut self, jobs: &[Job]) -> Result<(), TierError> {
        let mut retries = 0..RETRIES_MAX;
        loop {
            match self.attempt(jobs).await {
                Err(error) if is_outdated(&error) && retries.next().is_some() => {}
                done => return done,
            }
        }
    }

    async fn attempt(&mut self, jobs: &[Job]) -> Result<(), TierError> {
        self.cx.shared.fatal.get().cloned().map_or(Ok(()), Err)?;
        self.follower.follow(&self.cx, jobs[0] != Job::Sync).await?;
        if matches!(jobs[0], Job::Flush | Job::Sync) {
            self.follow_trims().await?;
        }
        match jobs[0] {
            Job::Trim(..) => self.trim(&highest_offsets(jobs)).await,
            Job::StoreState(..) => self.cover_with_states(&highest_offsets(jobs)).await,
            Job::Flush => self.flush(None).await,
            Job::FlushPartition(id) => {
                self.cx.shared.set_borrowed(Some(id));
                let flushed = self.flush(Some(id)).await;
                self.cx.shared.set_borrowed(None);
                flushed
            }
            Job::CheckOwner => {
                self.cx.take_ownership().await?;
                self.cx.manifest.check_owner().await
            }
            Job::Sync => {
                let synced = self.sync_partitions().await;
                synced.and(self.staged.maintain(&self.cx).await)
            }
        }
    }
}
