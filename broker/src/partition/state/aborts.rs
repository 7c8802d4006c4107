//! Reads the log where a replica's index of aborted transactions is incomplete, and stores the result.

use thalweg::internal::DerivedState;
use thalweg::{FetchError, FetchOptions, Offset};
use thalweg_remote::internal::tier::TierExt;

use crate::batch::{is_kafka_batch, transaction_part};
use crate::partition::TierLink;
use crate::partition::state::replica::{Committed, ReplicaState, Role};
use crate::producers::{Excerpt, Lookup};

/// A fetch's reads start small, because most markers are near, and then double.
const READ_BYTES_MIN: u32 = 16 << 10;
const READ_BYTES_MAX: u32 = 1 << 20;

impl ReplicaState {
    /// Decides the transactions of a response. It has no timeout, and a later call continues its scan.
    pub(in crate::partition) async fn decide(
        &self,
        response: &Excerpt,
        lookups: &mut [Lookup],
    ) -> Result<(), FetchError> {
        {
            let Committed { table, scans, .. } = &mut *self.committed();
            if scans.decide(table, lookups).is_none() {
                return Ok(());
            }
            scans.begin(table, response, lookups);
        }
        let mut bytes_max = READ_BYTES_MIN;
        loop {
            let _turn = self.scanning.lock().await;
            let from = {
                let Committed { table, scans, .. } = &*self.committed();
                scans.decide(table, lookups)
            };
            let Some(from) = from else { return Ok(()) };
            self.scan(from, bytes_max).await?.advance(lookups);
            bytes_max = READ_BYTES_MAX.min(2 * bytes_max);
        }
    }

    async fn scan(&self, from: u64, bytes_max: u32) -> Result<Excerpt, FetchError> {
        let options = FetchOptions { bytes_max, wait: true, ..FetchOptions::default() };
        let fetched = self.log.fetch(Offset(from), options).await;
        let fetched = fetched.inspect_err(|_| self.committed().scans.pause_at(from))?;
        let batches = fetched.batches.iter().filter(|it| is_kafka_batch(it));
        let batches = batches.map(|it| (it.base_offset().0..it.end_offset().0, transaction_part(it.body())));
        let excerpt = Excerpt { offsets: from..fetched.next.0, batches: batches.collect() };
        self.committed().scans.extend(&excerpt);
        Ok(excerpt)
    }

    pub(super) fn needs_backfill(&self) -> bool {
        let committed = self.committed();
        committed.has_backfilled || committed.scans.backfill_position(&committed.table).is_some()
    }

    /// Continues the scans that extend the index, and stores it. It may be cancelled and called again.
    pub(super) async fn backfill(&self) {
        loop {
            let _turn = self.scanning.lock().await;
            let from = {
                let Committed { table, scans, has_backfilled, .. } = &mut *self.committed();
                *has_backfilled |= scans.finish_backfills(table);
                scans.backfill_position(table).filter(|from| *from < table.end())
            };
            let Some(from) = from else { break };
            // A failure pauses the scan. A consumer that needs it reports the error.
            let _ = self.scan(from, READ_BYTES_MAX).await;
            tokio::task::yield_now().await;
        }
        if !self.committed().has_backfilled {
            return;
        }
        if self.store_backfill().await {
            self.committed().has_backfilled = false;
        }
    }

    /// An idle partition would get no other snapshot. Returns whether it has succeeded.
    async fn store_backfill(&self) -> bool {
        let tier = self.leader_tier().and_then(|link| link.get());
        let is_saved = ReplicaState::save_all(&[self]).await.is_ok();
        let Some((tier, snapshot)) = tier.zip(self.snapshot()) else { return is_saved };
        tier.replace_state_snapshot(&self.log, snapshot).await.is_ok() && is_saved
    }

    fn leader_tier(&self) -> Option<TierLink> {
        match &self.committed().role {
            Role::Leader(tier) => Some(tier.clone()),
            _ => None,
        }
    }

    /// Forgets idle scans, and the aborts whose records are deleted.
    pub(super) async fn expire_aborts(&self, disk_tier: &TierLink) {
        let mut start = self.marks.log_start();
        {
            let Committed { table, scans, .. } = &mut *self.committed();
            scans.expire(table);
            if !table.has_aborts_before(start.0) {
                return;
            }
        }
        // The engine may not have been told yet that the store has earlier records.
        if let Some(tier) = self.leader_tier().as_ref().unwrap_or(disk_tier).holding(&self.log).await {
            start = start.min(tier.remote_range(self.log.id()).map_or(Offset(0), |range| range.start));
        }
        let mut committed = self.committed();
        committed.has_shrunk |= committed.table.has_aborts_before(start.0);
        committed.table.trim_aborts(start.0);
    }
}
