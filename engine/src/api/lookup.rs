//! Small reads of a partition: its state, one record, and the last few records.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use crate::api::archive::{cover, probe};
use crate::api::fetching::{FetchKind, FetchOptions, Fetching, send};
use crate::api::partition::Partition;
use crate::api::reader::records::copy_records;
use crate::ids::Offset;
use crate::mailbox::fetch::{FetchError, ReadFrom};
use crate::mailbox::query::PartitionInfo;
use crate::mailbox::slot::block_on;
use crate::record::Record;

/// An error with the name of its partition. The engine's own errors have only the id.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// engine.delete("orders")?;
/// let error = orders.info().wait().unwrap_err();
/// assert_eq!(&*error.partition, "orders");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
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
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// orders.append_blocking("buy 5")?;
/// assert_eq!(orders.last(10).wait()?.len(), 1); // or `.await`
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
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

    /// The partition's offsets, size and settings. Unlike [`describe`](Self::describe), it says why it fails,
    /// and in a read-only log it asks tiered storage for its part.
    ///
    /// # Errors
    /// [`FetchError::NoSuchPartition`] if it was deleted, [`FetchError::Ended`] if its shard has ended, and
    /// [`FetchError::History`] if the store fails.
    pub fn info(&self) -> Lookup<PartitionInfo> {
        let this = self.clone();
        Lookup::new(self.clone(), async move {
            if let Some(mut info) = this.describe().await {
                let probed = probe(&this.link, &info).await;
                return cover(&mut info, probed).map(|()| info);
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
            let until = offset.plus(1);
            let kind = FetchKind::Record { until };
            let mut batches = match Fetching::new(this.id, this.link, offset, options, kind).spinning().await
            {
                Err(FetchError::BelowLogStart { .. } | FetchError::BeyondEnd { .. }) => return Ok(None),
                fetched => fetched?.batches,
            };
            let Some(batch) = batches.pop() else { return Ok(None) };
            let first = copy_records(&batch.ending_before(until)).next().transpose()?;
            Ok(first.map(|(_, record)| record))
        })
    }

    /// The last `count` durable records, oldest first; fewer if the partition has no more.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub fn last(&self, count: usize) -> Lookup<Vec<(Offset, Record)>> {
        let mut backward = self.read_backward(ReadFrom::Latest).expecting(count);
        Lookup::new(self.clone(), async move {
            let mut last = Vec::new();
            // Even for no records, a partition that cannot be read is an error.
            while let Some(record) = backward.next_record().await.transpose()? {
                last.push(record);
                if last.len() >= count {
                    break;
                }
            }
            last.truncate(count);
            last.reverse();
            Ok(last)
        })
    }

    /// The offsets from the durable end to the end of all earlier appends.
    pub(super) async fn latest(&self) -> Result<std::ops::Range<Offset>, FetchError> {
        self.ask_latest(false).await
    }

    /// For a guest's flush, the owner responds once those appends are durable.
    pub(super) async fn ask_latest(&self, is_flush: bool) -> Result<std::ops::Range<Offset>, FetchError> {
        let options = FetchOptions { wait: is_flush, ..FetchOptions::default() };
        let found = send(self.id, &self.link, ReadFrom::Latest, options, FetchKind::Plain, true).await?;
        Ok(found.next..found.end)
    }
}
