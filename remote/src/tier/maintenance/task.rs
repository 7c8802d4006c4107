//! The maintenance task: periodic passes, the rewriting between them, and the jobs that run on request.

use std::sync::Arc;
use std::time::Duration;

use thalweg::detail::{EraseOptions, Remains};
use thalweg_io::mutex::lock;
use tokio::time::{Instant, sleep};

use super::disk_tombstones::DiskTombstones;
use super::gc::Collector;
use super::key_compaction::Compactions;
use super::rewrites::Rewrites;
use super::root_check::RootCheck;
use super::scrub::Scrub;
use super::spares::Spares;
use super::states::Refresher;
use super::{ages, erase, from_disk, object_compaction, paging, retention, single_object};
use crate::tier::commands::{Commands, Job as UploadJob};
use crate::tier::context::{Context, RETRIES_MAX};
use crate::tier::error::TierError;
use crate::tier::manifest::log::is_outdated;
use crate::tier::manifest::proposal::Proposal;
use crate::tier::panics::catch_panic;

/// Steps of rewriting within a pass. Further ones follow between the passes, so that they do not delay
/// retention.
const STEPS_MAX: u32 = 8;

fn is_within_pass(step: u32) -> bool {
    step < STEPS_MAX
}

/// The long jobs. One runs at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Job {
    /// Run the periodic jobs now.
    Pass,
    /// Merge small objects into as few as possible.
    CompactObjects,
    /// Give each partition one object.
    SingleObjects,
    /// Remove the bytes of all removed records from the store now.
    Erase(EraseOptions),
    /// Delete the garbage of earlier processes, and run the periodic jobs, for a log that is closing. After
    /// the first step of rewriting, it begins further ones for this long.
    Closing { rewrites_for: Duration },
}

/// The failures of one pass. The remaining jobs still run after a failure.
#[derive(Default)]
struct Failures(Option<TierError>);

impl Failures {
    /// Fails only if the error stops all work.
    async fn note<T>(&mut self, cx: &Context, done: Result<T, TierError>) -> Result<(), TierError> {
        match (done, &self.0) {
            (Ok(_), _) => {}
            (Err(error), _) if error.is_fatal() => return Err(error),
            (Err(error), Some(first)) if !is_outdated(first) => drop(cx.report(error).await),
            (Err(error), _) => self.0 = Some(error),
        }
        Ok(())
    }
}

pub(crate) struct Maintainer {
    cx: Arc<Context>,
    rewrites: Rewrites,
    compactions: Compactions,
    collector: Collector,
    scrub: Scrub,
    root_check: RootCheck,
    spares: Spares,
    states: Refresher,
    tombstones: DiskTombstones,
    /// Whether there may be more to rewrite.
    is_rewriting: bool,
}

impl Maintainer {
    pub(crate) fn new(cx: Arc<Context>) -> Maintainer {
        let (rewrites, compactions, collector, scrub, root_check, spares, states, tombstones) =
            Default::default();
        Maintainer {
            cx,
            rewrites,
            compactions,
            collector,
            scrub,
            root_check,
            spares,
            states,
            tombstones,
            is_rewriting: false,
        }
    }

    /// Runs until the handle is dropped. After fencing or a panic, it only rejects commands.
    pub(crate) async fn run(mut self, mut commands: Commands<Job>) {
        let (cx, mut passed_at) = (self.cx.clone(), Instant::now());
        let interval = Duration::from_millis(cx.config.check_interval_ms);
        let fatal = loop {
            // A step that has nothing to do may never wait.
            tokio::task::coop::consume_budget().await;
            if let Some(fatal) = cx.shared.fatal.get() {
                break fatal;
            }
            let (alike, rest) = (commands.take(|a, b| a == b), interval.saturating_sub(passed_at.elapsed()));
            let done = if let Some(command) = alike.first() {
                catch_panic(self.execute(command.job)).await
            } else if rest.is_zero() {
                passed_at = Instant::now();
                catch_panic(self.pass(false, is_within_pass)).await
            } else if self.is_rewriting {
                catch_panic(self.rewrite_step()).await
            } else {
                tokio::select! {
                    biased;
                    () = commands.arrived() => {}
                    () = sleep(rest) => {}
                    () = cx.shared.many_runs.notified() => {
                        self.is_rewriting = cx.config.check_interval_ms < u64::MAX;
                    }
                }
                continue;
            };
            cx.respond(done, alike).await;
        };
        commands.refuse_all(fatal).await
    }

    async fn execute(&mut self, job: Job) -> Result<(), TierError> {
        let mut retries = 0..RETRIES_MAX;
        loop {
            self.cx.catch_up(true).await?;
            upgrade_format(&self.cx).await?;
            let done = match job {
                Job::Pass => self.pass(true, is_within_pass).await,
                Job::CompactObjects => self.compact_objects().await,
                Job::SingleObjects => single_object::make_singles(&self.cx).await,
                Job::Erase(options) => self.erase(options).await,
                Job::Closing { rewrites_for } => self.closing_pass(rewrites_for).await,
            };
            if !done.as_ref().is_err_and(is_outdated) || retries.next().is_none() {
                return done;
            }
        }
    }

    /// Runs each job once. A pass that `is_requested` also looks for garbage that no commit has announced,
    /// waits for the deletions, and scrubs ahead of the schedule. `may_take` limits the steps of rewriting.
    async fn pass(&mut self, is_requested: bool, may_take: impl Fn(u32) -> bool) -> Result<(), TierError> {
        let (cx, mut failures) = (&*self.cx.clone(), Failures::default());
        cx.shared.forget_deleted(|| {
            let local = cx.log.partitions().into_iter().map(|partition| partition.id());
            local.chain(cx.catalog().partitions.values().map(|stored| stored.meta.id)).collect()
        });
        if cx.catalog().number == 0 {
            return Ok(());
        }
        cx.take_ownership().await?;
        cx.catch_up(false).await?;
        upgrade_format(cx).await?;
        failures.note(cx, self.root_check.run(cx, is_requested).await).await?;
        failures.note(cx, self.states.run(cx).await).await?;
        failures.note(cx, cx.uploader.submit(UploadJob::Sync).await).await?;
        failures.note(cx, ages::date_objects(cx).await).await?;
        if cx.maintains() {
            failures.note(cx, retention::drop_deleted(cx).await).await?;
            failures.note(cx, retention::enforce(cx).await).await?;
            failures.note(cx, self.collector.find(cx, is_requested).await).await?;
            failures.note(cx, self.spares.run(cx).await).await?;
        }
        failures.note(cx, paging::page_out(cx, &self.compactions, &self.scrub.corrupt).await).await?;
        failures.note(cx, self.rewrites.begin_pass(cx).await).await?;
        self.compactions.find_due(cx, &self.scrub.corrupt);
        self.is_rewriting = true;
        let mut step = 0;
        while self.is_rewriting && may_take(step) {
            failures.note(cx, self.rewrite_step().await).await?;
            step += 1;
        }
        failures.note(cx, from_disk::replace_large(cx, &mut self.compactions).await).await?;
        self.tombstones.trim(cx).await;
        failures.note(cx, self.collector.collect(cx, is_requested, cx.config.gc_grace_ms).await).await?;
        failures.note(cx, self.scrub.run(cx, &mut self.compactions, is_requested).await).await?;
        if cx.shared.embedded.get().is_some() {
            // Rewriting changes the sizes that the partitions show.
            let all = Vec::from_iter(cx.catalog().partitions.values().map(|it| it.meta.id));
            cx.ranges.publish(all).await;
        }
        failures.0.map_or(Ok(()), Err)
    }

    async fn closing_pass(&mut self, rewrites_for: Duration) -> Result<(), TierError> {
        let cx = &*self.cx.clone();
        let started_at = Instant::now();
        cx.take_ownership().await?;
        // The deletions come first, because the pass may be cut short.
        let collected = self.collector.collect_ripe(cx).await;
        self.pass(false, |step| step == 0 || started_at.elapsed() < rewrites_for).await.and(collected)
    }

    /// Takes one step of key compaction, and rewrites some objects.
    async fn rewrite_step(&mut self) -> Result<(), TierError> {
        self.is_rewriting = false;
        self.cx.catch_up(false).await?;
        let compacted = self.compactions.step(&self.cx).await;
        let rewritten = self.rewrites.step(&self.cx, &mut self.scrub, &mut self.compactions).await;
        self.is_rewriting = matches!(compacted, Ok(true)) || matches!(rewritten, Ok(true));
        compacted.and(rewritten).map(drop)
    }

    /// Leaves its result in `Shared::erased`.
    async fn erase(&mut self, options: EraseOptions) -> Result<(), TierError> {
        let cx = &*self.cx.clone();
        cx.take_ownership().await?;
        // These two skip most listings.
        (self.states, self.spares) = Default::default();
        self.states.run(cx).await?;
        if options.compact {
            cx.uploader.submit(UploadJob::Flush).await?;
        }
        // It drops the deleted partitions, after any upload that has read their records.
        cx.uploader.submit(UploadJob::Sync).await?;
        let mut part = erase::compact(cx, &mut self.compactions, &self.scrub.corrupt, options).await?;
        let jobs = (&mut self.rewrites, &mut self.scrub, &mut self.compactions);
        erase::purge(cx, jobs, &mut part.erased.remains).await?;
        self.collector.collect_all(cx).await?;
        self.spares.run(cx).await?;
        cx.deleter.flush().await?;
        cx.manifest.delete_history().await?;
        part.erased.remains.insert(Remains::StoreVersions);
        *lock(&cx.shared.erased) = part;
        Ok(())
    }

    /// Merges all neighbours that fit into one object, and rewrites the others if they hold deleted records.
    async fn compact_objects(&mut self) -> Result<(), TierError> {
        object_compaction::merge_neighbours(&self.cx).await?;
        paging::load_deleted(&self.cx).await?;
        self.rewrites.begin_purge(&self.cx).await?;
        while self.rewrites.step(&self.cx, &mut self.scrub, &mut self.compactions).await? {}
        Ok(())
    }
}

/// Moves a cluster's manifest to format 2, as any commit does, so that no job plans on format 1.
async fn upgrade_format(cx: &Context) -> Result<(), TierError> {
    if cx.catalog().number > 0 && cx.catalog().first_epoch.is_none() {
        cx.take_ownership().await?;
        cx.manifest.commit(Proposal::default()).await?;
    }
    Ok(())
}
