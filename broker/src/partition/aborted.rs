//! The aborted transactions that a `read_committed` consumer must skip.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use thalweg::{FetchOptions, Offset, OpaqueTransaction};
use tokio::time::{Instant, timeout_at};

use crate::batch::{BatchHeader, transaction_part};
use crate::partition::ReadReplica;
use crate::producers::Search;
use crate::protocol::StoredBatch;

/// The producer and the first offset of an aborted transaction, as a fetch response lists it.
type AbortedTransaction = (i64, i64);

impl ReadReplica {
    /// The aborted transactions among stable batches that follow each other in the log. If the search for
    /// their markers takes too long, the batches are cut before the first that is still undecided.
    pub(crate) async fn aborted_among(
        &self,
        batches: &mut Vec<StoredBatch>,
        deadline: Instant,
    ) -> Result<Vec<AbortedTransaction>, ResponseError> {
        let (mut aborted, mut open) = (Vec::new(), BTreeMap::new());
        for batch in batches.iter() {
            match transaction_part(&batch.bytes) {
                Some(OpaqueTransaction::Records { producer }) => {
                    open.entry(producer).or_insert(batch.base_offset);
                }
                Some(OpaqueTransaction::Abort { producer }) => aborted.extend(open.remove_entry(&producer)),
                Some(OpaqueTransaction::Commit { producer }) => _ = open.remove(&producer),
                _ => {}
            }
        }
        let last = batches.last().and_then(|it| Some((it.base_offset, BatchHeader::read(&it.bytes).ok()?)));
        let end = last.map_or(0, |(base, header)| base + i64::from(header.last_offset_delta) + 1);
        let mut searches = Vec::from_iter(open.keys().map(|producer| Search::new(*producer, end as u64)));
        timeout_at(deadline, self.search(&mut searches)).await.unwrap_or(Ok(()))?;
        for (search, (producer, first)) in searches.iter().zip(open) {
            match search.is_aborted {
                Some(true) => aborted.push((producer, first)),
                Some(false) => {}
                None => batches.retain(|batch| batch.base_offset < first),
            }
        }
        aborted.sort_unstable_by_key(|(_, first)| *first);
        Ok(aborted)
    }

    /// Finds the outcomes of transactions in memory, or else in the log.
    async fn search(&self, searches: &mut [Search]) -> Result<(), ResponseError> {
        loop {
            for search in searches.iter_mut().filter(|it| it.is_aborted.is_none()) {
                match self {
                    ReadReplica::Leader(leader) => leader.producers()?.recall(search),
                    // Its table has the headers of markers, but not their outcomes.
                    ReadReplica::Follower(follower) => follower.with_producers(|it| it.resume(search))?,
                }
            }
            let undecided = searches.iter_mut().filter(|it| it.is_aborted.is_none());
            let undecided = Vec::from_iter(undecided);
            let Some(from) = undecided.iter().map(|it| it.to).min() else { return Ok(()) };
            let reading = self.log().fetch(Offset(from), FetchOptions { wait: true, ..Default::default() });
            let fetched = reading.await.map_err(|error| self.read_failed(&error))?;
            let parts = fetched.batches.iter().map(|it| (it.base_offset().0, transaction_part(it.body())));
            let markers = Vec::from_iter(parts.filter_map(|(offset, part)| match part? {
                OpaqueTransaction::Commit { producer } => Some((producer, offset, false)),
                OpaqueTransaction::Abort { producer } => Some((producer, offset, true)),
                _ => None,
            }));
            for search in undecided {
                (search.to, search.is_aborted) =
                    match markers.iter().find(|(id, at, _)| *id == search.producer && *at >= search.to) {
                        Some((_, offset, is_aborted)) => (*offset, Some(*is_aborted)),
                        None => (search.to.max(fetched.next.0), None),
                    };
                match self {
                    ReadReplica::Leader(leader) => leader.producers()?.remember(*search),
                    ReadReplica::Follower(follower) => follower.with_producers(|it| it.remember(*search))?,
                }
            }
        }
    }
}
