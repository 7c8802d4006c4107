//! Refuses an older copy of a cluster's store, or of its directories, after a restart of all nodes.
//!
//! Only a node that has committed records knows that the store must have them, so every node checks what all
//! members report. One older directory does no harm, because its peers bring it up to date. Most voters with
//! older directories would give out offsets that the store has.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use thalweg_cluster::image::NodeId;
use thalweg_cluster::node::is_rebuilt;
use thalweg_io::mutex::lock;
use thalweg_remote::internal::modes::Positions;
use thalweg_remote::internal::threads::spawn_blocking;
use thalweg_remote::internal::tier::KnownStarts;
use thalweg_remote::store::StoreError;
use thalweg_remote::tier::TierError;
use tokio::time::{Instant, timeout};

use super::{ASK_TIMEOUT, Request, StoreCheck};
use crate::metadata::terms;
use crate::tiering::Verdict;

/// How long a node waits for members that have not started yet, at a URL that it has used and at a new one.
const WAIT_IF_KNOWN: Duration = Duration::from_secs(3);
const WAIT_IF_MOVED: Duration = Duration::from_secs(30);
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);
const OLDER_DIRECTORY: &str = "Use the newer directories if you have them. Otherwise, or to test a copy, \
    give the copies to `thalweg cluster restore`, which keeps their local topics";

/// What a node's directory knows of the store.
#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    /// The store's mark when the node last used it.
    mark: Option<String>,
    positions: Positions,
    starts: KnownStarts,
}

/// Separates a failed request from a refusal.
fn refusal(checked: Result<(), TierError>) -> Result<Option<TierError>, StoreError> {
    match checked {
        Err(TierError::Store(error)) => Err(error),
        checked => Ok(checked.err()),
    }
}

impl StoreCheck {
    pub(super) async fn report(&self) -> Option<Report> {
        let mark = lock(&self.last).mark.clone();
        let starts = self.freshness.starts.known().await.ok()?;
        Some(Report { mark, positions: self.freshness.positions().await, starts })
    }

    /// The verdict, unless all is well.
    pub(super) async fn refuse_copies(&self) -> Result<Option<Verdict>, StoreError> {
        if self.freshness.is_running() {
            return Ok(None);
        }
        let members = Vec::from_iter(self.admission.node().members().into_keys());
        let ask = |id: NodeId| async move {
            Some((id, self.request::<Report>(id, Request::Report, ASK_TIMEOUT).await?))
        };
        let asking = Vec::from_iter(members.iter().copied().map(ask));
        let reports = Vec::from_iter(join_all(asking).await.into_iter().flatten());
        let mark = self.admission.node().metadata().get::<String>(terms::STORE_MARK);
        for (id, report) in &reports {
            // A node that has missed the replacement of the store knows only the previous one.
            if (report.mark.is_none() || report.mark == mark)
                && let Some(TierError::StaleStore { lacks, .. }) =
                    refusal(report.positions.check(&self.store).await)?
            {
                return Ok(Some(self.wrong(&format!("it is an older copy, and lacks {lacks} of node {id}"))));
            }
        }
        if self.are_most_voters_older(&reports).await? {
            return Ok(Some(Verdict::Wrong(format!(
                "another copy of this data directory has started on {} since, so it is an older copy. \
                 {OLDER_DIRECTORY}",
                self.store.url()
            ))));
        }
        let wait = if self.is_known() { WAIT_IF_KNOWN } else { WAIT_IF_MOVED };
        if reports.len() < members.len()
            && reports.iter().any(|(_, it)| it.positions != Positions::default())
            && self.asked_at.get_or_init(Instant::now).elapsed() < wait
        {
            return Ok(Some(Verdict::Pending(
                "waiting for all members to confirm that the store is current".into(),
            )));
        }
        // The clone of a node with peers is refused by those.
        if members.len() == 1 && self.freshness.may_run_elsewhere().await? {
            self.is_calling_roll.store(true, Ordering::Release);
            let called = refusal(self.freshness.call_roll(&*self.store).await);
            self.is_calling_roll.store(matches!(called, Ok(Some(_))), Ordering::Release);
            return Ok(called?.map(|_| {
                let store = self.store.url();
                Verdict::Wrong(format!("{store} is in use, so this node is a clone. {OLDER_DIRECTORY}"))
            }));
        }
        Ok(None)
    }

    /// Whether this directory is an older copy, and those of most voters are. A rebuilt quorum is the
    /// operator's decision to go on with one.
    async fn are_most_voters_older(&self, reports: &[(NodeId, Report)]) -> Result<bool, StoreError> {
        let (voters, mut older) = (self.admission.voters(), Vec::new());
        for (id, report) in reports {
            let refused = refusal(report.starts.check(&*self.store).await)?;
            older.extend(matches!(refused, Some(TierError::Superseded { .. })).then_some(*id));
        }
        Ok(older.contains(&self.admission.node().id())
            && 2 * older.iter().filter(|id| voters.contains(id)).count() > voters.len()
            && !is_rebuilt(&self.data_dir))
    }

    /// The cluster runs on this store already, so what it lacks is lost, and must not refuse a later start.
    pub(super) async fn follow_witness(&self) -> Result<(), StoreError> {
        if refusal(self.freshness.positions().await.check(&self.store).await)?.is_some() {
            tracing::error!(
                "the cluster's store lacks hybrid or diskless records that this node has committed"
            );
            let data_dir = self.data_dir.clone();
            let _ = spawn_blocking(move || Positions::forget(&data_dir)).await;
        }
        Ok(())
    }

    /// Once in each run. A node that cannot write to the store must still be admitted.
    pub(super) async fn record_start(&self) {
        if !self.freshness.is_running() {
            self.freshness.set_running().await;
            if !matches!(timeout(RECORD_TIMEOUT, self.freshness.starts.force(&*self.store)).await, Ok(Ok(())))
            {
                tracing::warn!("cannot record this start in the object store");
            }
        }
    }
}
