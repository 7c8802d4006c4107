//! Small reads of a partition: its state, one record, and the last few records.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use crate::api::fetching::{FetchKind, FetchOptions, send};
use crate::api::partition::Partition;
use crate::ids::Offset;
use crate::mailbox::fetch::{FetchError, ReadFrom};
use crate::mailbox::query::PartitionInfo;
use crate::mailbox::slot::block_on;
use crate::record::{BatchView, Record, RecordView};

/// An error with the name of its partition. The engine's own errors have only the id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{partition:?}: {source}")]
#[non_exhaustive]
pub struct PartitionError<E: std::error::Error + 'static> {
    /// The partition's name.
    pub partition: Arc<str>,
    /// What went wrong.
    pub source: E,
}

type Answer<T> = Result<T, PartitionError<FetchError>>;

/// A read that starts when it is awaited or waited for. It needs no runtime.
#[must_use = "await or wait for it to get the result"]
pub struct Lookup<T>(pub(super) Pin<Box<dyn Future<Output = Answer<T>> + Send>>);

impl<T> Lookup<T> {
    pub(super) fn new(
        partition: Partition,
        read: impl Future<Output = Result<T, FetchError>> + Send + 'static,
    ) -> Lookup<T> {
        Lookup(Box::pin(async move { read.await.map_err(|error| partition.named(error)) }))
    }

    /// Blocks until the result is ready.
    ///
    /// # Errors
    /// [`FetchError`], with the partition's name.
    pub fn wait(self) -> Answer<T> {
        block_on(self)
    }
}

impl<T> Future for Lookup<T> {
    type Output = Answer<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Answer<T>> {
        self.0.as_mut().poll(context)
    }
}

impl Partition {
    /// Adds this partition's name to an error: `.map_err(|error| orders.named(error))`.
    pub fn named<E: std::error::Error>(&self, error: E) -> PartitionError<E> {
        PartitionError { partition: self.name.clone(), source: error }
    }

    /// The partition's offsets, size and settings. Unlike [`describe`](Self::describe), it says why it fails.
    ///
    /// # Errors
    /// [`FetchError::NoSuchPartition`] if it was deleted, and [`FetchError::Ended`] if its shard has ended.
    pub fn info(&self) -> Lookup<PartitionInfo> {
        let this = self.clone();
        Lookup::new(self.clone(), async move {
            if let Some(info) = this.describe().await {
                return Ok(info);
            }
            // A query's response has no cause, but a fetch fails for the same one.
            this.latest().await?;
            Err(FetchError::NoSuchPartition(this.id))
        })
    }

    /// The durable record at `offset`. None if it was trimmed, compacted away or not written yet. An opaque
    /// batch is one record, at its first offset.
    ///
    /// # Errors
    /// [`FetchError::NotOnDisk`] if it may be in tiered storage that is not running, and others.
    pub fn get(&self, offset: Offset) -> Lookup<Option<Record>> {
        let this = self.clone();
        Lookup::new(self.clone(), async move {
            let options = FetchOptions { bytes_max: 1, ..FetchOptions::default() };
            let batches = match this.fetch(offset, options).await {
                Err(FetchError::BelowLogStart { .. } | FetchError::BeyondEnd { .. }) => return Ok(None),
                fetched => fetched?.batches,
            };
            let first = batches.iter().flat_map(records).next().transpose()?;
            Ok(first.filter(|record| record.offset == offset).map(|record| record.to_owned()))
        })
    }

    /// The last `count` durable records, oldest first; fewer if the partition has no more.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub fn last(&self, count: usize) -> Lookup<Vec<(Offset, Record)>> {
        let this = self.clone();
        Lookup::new(self.clone(), async move {
            let (mut span, mut first, mut missing) = (count as u64, Offset(0), None);
            loop {
                let end = this.latest().await?.start;
                let from = (end - span).max(first);
                match this.last_within(from..end, count).await {
                    Ok(last) if last.len() == count => return Ok(last),
                    Ok(last) if from == first => return missing.map_or(Ok(last), Err),
                    // Compaction leaves offsets without records.
                    Ok(_) => span = span.saturating_mul(4),
                    Err(FetchError::BelowLogStart { log_start, .. }) => (first, missing) = (log_start, None),
                    // The disk may still have enough.
                    Err(error @ FetchError::NotOnDisk { local_start, .. }) => {
                        (first, missing) = (local_start, Some(error));
                    }
                    Err(error) => return Err(error),
                }
            }
        })
    }

    /// The last `count` records among these offsets.
    async fn last_within(
        &self,
        offsets: std::ops::Range<Offset>,
        count: usize,
    ) -> Result<Vec<(Offset, Record)>, FetchError> {
        let (mut reader, mut last) = (self.read(ReadFrom::Offset(offsets.start)).to_end(), VecDeque::new());
        while let Some(batch) = reader.next_batch().await.transpose()? {
            // The range may begin inside an opaque batch, which counts all the same.
            let batch = if batch.is_opaque() { batch.starting_at(Offset(0)) } else { batch };
            for record in records(&batch) {
                let record = record?;
                last.extend((record.offset < offsets.end).then(|| (record.offset, record.to_owned())));
                last.drain(..last.len().saturating_sub(count));
            }
            if batch.end_offset() >= offsets.end {
                break;
            }
        }
        Ok(last.into())
    }

    /// The offsets from the durable end to the end of all earlier appends.
    pub(super) async fn latest(&self) -> Result<std::ops::Range<Offset>, FetchError> {
        let found =
            send(self.id, &self.link, ReadFrom::Latest, FetchOptions::default(), FetchKind::Plain, true)
                .await?;
        Ok(found.next..found.end)
    }
}

fn records(batch: &BatchView) -> impl Iterator<Item = Result<RecordView<'_>, FetchError>> {
    let (partition, offset) = (batch.header().partition, batch.base_offset());
    let malformed = move |reason| FetchError::Malformed { partition, offset, reason };
    batch.records().map(move |record| record.map_err(|error| malformed(error.to_string())))
}
