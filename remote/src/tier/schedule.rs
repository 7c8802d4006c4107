//! The worker's loop. Commands and uploads take turns, and both go on while maintenance waits for the store.

use std::collections::BTreeMap;
use std::time::Duration;

use thalweg::{Offset, PartitionId};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};

use super::commands::{Command, Job, Maintenance};
use super::error::TierError;
use super::manifest::shared::is_outdated;
use super::panics::{catch_panic, panic_message};
use super::upload::round::Round;
use super::worker::Worker;
use crate::store::Failure;

/// The delay before failed work is retried.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How often a job is planned again because another node's commit came first.
const RETRIES_MAX: u32 = 8;

enum Event<T> {
    Commands(Vec<Command>),
    UploadDue,
    /// The work that maintenance waits for has ended.
    Done(Result<T, JoinError>),
}

/// The outcome of a step whose failure has been handled. An error stops the worker.
type Handled = Result<(), TierError>;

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

impl Worker {
    /// Runs until the handle is dropped. After fencing or a panic, it only rejects commands.
    pub(crate) async fn run(mut self) {
        let fatal = loop {
            let handled = match self.next_event(&mut JoinSet::<()>::new()).await {
                Event::Commands(commands) => match commands[0].job {
                    Job::Maintenance(job) => {
                        let done = catch_panic(self.maintain(job)).await;
                        self.respond(done, commands).await
                    }
                    _ => self.serve(commands).await,
                },
                Event::UploadDue | Event::Done(_) => {
                    let done = catch_panic(self.background_step()).await;
                    self.end_turn(done).await
                }
            };
            if let Err(fatal) = handled {
                break fatal;
            }
        };
        tracing::error!(error = %fatal, "uploads have stopped; new records stay on disk only");
        self.manifest.lease = None; // release it: the next owner is waiting
        self.commands.refuse_all(&fatal).await
    }

    /// Awaits `work`, and meanwhile uploads and serves commands. These commit to the manifest, so the caller
    /// must check its plan again.
    pub(crate) async fn while_uploading<T: Send + 'static>(
        &mut self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, TierError> {
        let mut task = JoinSet::new();
        task.spawn(work);
        let joined = loop {
            match self.next_event(&mut task).await {
                Event::Commands(commands) => self.serve(commands).await?,
                Event::UploadDue => {
                    let done = catch_panic(self.upload_due()).await;
                    self.end_turn(done).await?;
                }
                Event::Done(joined) => break joined,
            }
        };
        self.catch_up().await?;
        joined.map_err(|error| match error.try_into_panic() {
            Ok(panic) => TierError::Panicked(panic_message(&*panic)),
            Err(_) => TierError::Stopped,
        })
    }

    async fn next_event<T: 'static>(&mut self, task: &mut JoinSet<T>) -> Event<T> {
        loop {
            if let Some(joined) = task.try_join_next() {
                return Event::Done(joined);
            }
            // Alternate between commands and uploads, so that neither starves.
            let is_due = Instant::now() >= self.upload_at;
            if std::mem::take(&mut self.has_uploaded) || !is_due {
                let commands = self.commands.take(!task.is_empty());
                if !commands.is_empty() {
                    return Event::Commands(commands);
                }
            }
            if is_due {
                // A round that has nothing to do may never wait.
                tokio::task::coop::consume_budget().await;
                return Event::UploadDue;
            }
            tokio::select! {
                biased;
                Some(joined) = task.join_next() => return Event::Done(joined),
                () = self.commands.arrived() => {}
                () = sleep_until(self.upload_at) => {}
            }
        }
    }

    /// Schedules the next upload round. `done` says whether more work is waiting.
    async fn end_turn(&mut self, done: Result<bool, TierError>) -> Handled {
        let look_again = Duration::from_millis((self.config.upload_age_max_ms / 4).clamp(20, 1000));
        let rest = match &done {
            Ok(true) => Duration::ZERO,
            Ok(false) => look_again,
            Err(error) if self.is_overtaken(error) => look_again / 10,
            Err(_) => RETRY_AFTER,
        };
        (self.upload_at, self.has_uploaded) = (Instant::now() + rest, true);
        self.respond(done.map(drop), Vec::new()).await
    }

    async fn respond(&mut self, done: Result<(), TierError>, commands: Vec<Command>) -> Handled {
        let done = self.explain(done).await;
        if let Err(error) = &done {
            self.in_doubt = true;
            if !self.is_overtaken(error) {
                self.shared.failed(error);
            }
            if matches!(error, TierError::Fenced { .. } | TierError::LeaseLost(_)) {
                self.shared.fenced();
            }
            if matches!(error, TierError::Older { .. }) {
                _ = self.shared.outdated.set(error.clone());
            }
        }
        commands.into_iter().for_each(|command| drop(command.reply.send(done.clone())));
        done.or_else(|error| if error.is_fatal() { Err(error) } else { Ok(()) })
    }

    fn is_overtaken(&self, error: &TierError) -> bool {
        self.shared.roles.is_some() && is_outdated(error)
    }

    /// Reports fencing as the cause if an object is missing because a new owner deleted it.
    async fn explain(&self, done: Result<(), TierError>) -> Result<(), TierError> {
        let is_missing = matches!(&done, Err(TierError::Store(error)) if error.failure == Failure::NotFound);
        if is_missing
            && self.owns
            && self.shared.roles.is_none()
            && let Err(fatal) = catch_panic(self.manifest.check_owner()).await
            && let TierError::Fenced { owner, .. } = fatal
            // Otherwise it is our own commit, whose response was lost.
            && owner != self.log.identity()
        {
            return Err(fatal);
        }
        done
    }

    /// Runs commands that are alike, and none of which is maintenance.
    async fn serve(&mut self, commands: Vec<Command>) -> Handled {
        let jobs = Vec::from_iter(commands.iter().map(|command| command.job));
        let done = catch_panic(self.execute(&jobs)).await;
        if !matches!(done, Err(TierError::Unread(_))) || jobs.iter().all(|job| *job == jobs[0]) {
            return self.respond(done, commands).await;
        }
        // One partition's failure must not fail the trims of the others.
        for command in commands {
            let done = catch_panic(self.execute(&[command.job])).await;
            self.respond(done, vec![command]).await?;
        }
        Ok(())
    }

    async fn execute(&mut self, jobs: &[Job]) -> Result<(), TierError> {
        let mut retries = 0..RETRIES_MAX;
        loop {
            match self.attempt(jobs).await {
                Err(error) if self.is_overtaken(&error) && retries.next().is_some() => {}
                done => return done,
            }
        }
    }

    async fn attempt(&mut self, jobs: &[Job]) -> Result<(), TierError> {
        self.in_doubt |= self.shared.roles.is_some();
        self.catch_up().await?;
        match jobs[0] {
            Job::Trim(..) => self.trim(&highest_offsets(jobs)).await,
            Job::StoreState(..) => self.cover_with_states(&highest_offsets(jobs)).await,
            Job::Flush => self.flush(None).await,
            Job::FlushPartition(id) => {
                self.shared.set_borrowed(Some(id));
                let flushed = self.flush(Some(id)).await;
                self.shared.set_borrowed(None);
                flushed
            }
            Job::Refresh if self.shared.roles.is_some() => Ok(()),
            Job::Refresh => {
                self.take_ownership().await?;
                self.manifest.check_owner().await
            }
            Job::Maintenance(_) => unreachable!("only the outer loop starts maintenance"),
        }
    }

    async fn maintain(&mut self, job: Maintenance) -> Result<(), TierError> {
        let mut retries = 0..RETRIES_MAX;
        loop {
            self.in_doubt |= self.shared.roles.is_some();
            let attempt = async {
                self.catch_up().await?;
                match job {
                    Maintenance::Pass => self.run_maintenance().await,
                    Maintenance::CompactObjects => self.compact_objects().await,
                    Maintenance::SingleObjects => self.make_singles().await,
                }
            };
            match attempt.await {
                Err(error) if self.is_overtaken(&error) && retries.next().is_some() => {}
                done => return done,
            }
        }
    }

    /// Runs one upload round. Returns whether more may be due.
    async fn upload_due(&mut self) -> Result<bool, TierError> {
        self.catch_up().await?;
        Ok(matches!(self.upload(None).await?, Round::Progressed))
    }

    /// Runs one upload round, and any maintenance that is due. Returns whether more work is waiting.
    async fn background_step(&mut self) -> Result<bool, TierError> {
        let more = self.upload_due().await?;
        // The next round must not come at once, in the middle of maintenance, if this one had nothing to do.
        self.end_turn(Ok(more)).await?;
        if self.maintained_at.elapsed() >= Duration::from_millis(self.config.check_interval_ms) {
            self.maintained_at = Instant::now();
            self.run_maintenance().await?;
        } else if std::mem::take(&mut self.is_rewriting) {
            self.is_rewriting = self.rewrite_next().await?;
        }
        Ok(more || self.is_rewriting)
    }
}
