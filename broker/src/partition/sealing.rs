//! Stops a partition at a known offset, so that a copy in another storage mode can take its place.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use thalweg::internal::{DerivedState, StateSnapshot};
use thalweg::{LeaderEpoch, Offset};
use thalweg_remote::modes::WalError;

use crate::partition::{Deployment, Leader};

/// How often the producer state is checked until the engine has told it of the last commit.
const CHECK_EVERY: Duration = Duration::from_millis(2);

impl Leader {
    /// None on a single broker.
    pub(crate) fn cluster_epoch(&self) -> Option<LeaderEpoch> {
        matches!(self.deployment, Deployment::Cluster { .. }).then(|| self.wal().epoch().0)
    }

    pub(crate) fn is_being_reassigned(&self) -> bool {
        let Deployment::Cluster { node, key, .. } = &self.deployment else { return false };
        node.assignment(*key).is_some_and(|it| it.target.is_some())
    }

    pub(super) fn is_sealed(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.is_sealed.load(SeqCst))
    }

    /// Makes appends wait, also those of this replica's later leaders. Returns the log start and the producer
    /// state, once all earlier appends are committed. It must be [loaded](Self::load), and has no timeout.
    pub(crate) async fn seal(&self) -> Result<(Offset, StateSnapshot), WalError> {
        let state = self.state.as_ref().ok_or(WalError::Closed)?;
        {
            // An append holds this from its check of the seal until the engine has it.
            let _producers = self.producers().map_err(|_| WalError::Closed)?;
            state.is_sealed.store(true, SeqCst);
        }
        self.wal().flush().await?;
        let end = self.log().describe().await.ok_or(WalError::Closed)?.log_end;
        self.committed(end.0).await.map_err(|_| WalError::Closed)?;
        loop {
            let snapshot = state.snapshot().filter(|snapshot| snapshot.end == end);
            self.check_leadership().map_err(|_| WalError::Closed)?;
            match snapshot.filter(|_| self.knows_log_start()) {
                Some(snapshot) => return Ok((Offset(self.log_start() as u64), snapshot)),
                None => tokio::time::sleep(CHECK_EVERY).await,
            }
        }
    }

    pub(crate) fn unseal(&self) {
        self.state.iter().for_each(|state| state.is_sealed.store(false, SeqCst));
        self.ended.notify_waiters();
    }

    /// Ends it for good, because a copy has taken the partition's place.
    pub(super) fn retire(&self) {
        self.state.iter().for_each(|state| state.is_retired.store(true, SeqCst));
        self.ended.notify_waiters();
    }
}
