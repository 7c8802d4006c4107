//! The adapters of a reader: single records, and streams.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use super::{Direct, GROWTH, Reader, Source};
use crate::ids::Offset;
use crate::mailbox::fetch::FetchError;
use crate::mailbox::slot::block_on;
use crate::record::{BatchView, Record};

/// Records one by one, copied out of their batches. An [`Iterator`] for blocking programs;
/// [`stream`](Records::stream) for async ones.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// orders.append_blocking("buy 5")?;
/// let (offset, record) = orders.read(ReadFrom::Earliest).records().next().unwrap()?;
/// assert_eq!((offset, record.value), (Offset(0), Some("buy 5".into())));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Records<S = Direct> {
    pub(in crate::api) reader: Reader<S>,
    copied: VecDeque<Result<(Offset, Record), FetchError>>,
    /// The part of a batch that is not copied yet.
    rest: Option<BatchView>,
    /// The number of offsets to copy next.
    portion: u64,
}

/// Copies of the records that `batch` shows.
pub(in crate::api) fn copy_records(
    batch: &BatchView,
) -> impl Iterator<Item = Result<(Offset, Record), FetchError>> {
    let (partition, offset) = (batch.header().partition, batch.base_offset());
    batch.records().map(move |record| match record {
        Ok(record) => Ok((record.offset, record.to_owned())),
        Err(error) => Err(FetchError::Malformed { partition, offset, reason: error.to_string() }),
    })
}

impl<S: Source> Records<S> {
    pub(super) fn new(reader: Reader<S>) -> Self {
        Records { reader, copied: VecDeque::new(), rest: None, portion: 1 }
    }

    /// The records as a [`Stream`].
    #[must_use]
    pub fn stream(self) -> Streaming<Self> {
        Streaming(self)
    }

    /// The number of offsets that were trimmed before this reader reached them.
    #[must_use]
    pub fn skipped(&self) -> u64 {
        self.reader.skipped()
    }

    fn copy_portion(&mut self, mut batch: BatchView) {
        let shown = batch.shown();
        if shown.end.0.saturating_sub(shown.start.0) > self.portion && !batch.is_opaque() {
            let split = shown.start.plus(self.portion);
            self.rest = Some(batch.clone().starting_at(split));
            batch = batch.ending_before(split);
        }
        self.portion = self.portion.saturating_mul(GROWTH.into());
        self.copied.extend(copy_records(&batch));
        self.rest.take_if(|_| self.copied.back().is_some_and(Result::is_err));
    }

    fn poll_record(&mut self, context: &mut Context<'_>) -> Poll<Option<<Self as Iterator>::Item>> {
        loop {
            if let Some(record) = self.copied.pop_front() {
                return Poll::Ready(Some(record.map_err(|error| self.reader.source.explain(error))));
            }
            let batch = match self.rest.take() {
                Some(rest) => rest,
                None => match ready!(self.reader.poll_until_error(context)?) {
                    Some(batch) => batch,
                    None => return Poll::Ready(None),
                },
            };
            self.copy_portion(batch);
        }
    }
}

impl<S: Source> Iterator for Records<S> {
    type Item = Result<(Offset, Record), S::Error>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(poll_fn(|context| self.poll_record(context)))
    }
}

/// A reader or its [`Records`] as a [`Stream`]. It is a separate type so that `next` is unambiguous.
///
/// ```
/// # use thalweg::*;
/// use futures_util::TryStreamExt;
///
/// async fn replay(orders: Partition) -> Result<Vec<(Offset, Record)>, FetchError> {
///     orders.read(ReadFrom::Earliest).to_end().records().stream().try_collect().await
/// }
/// ```
#[derive(Debug)]
pub struct Streaming<T>(pub(super) T);

impl<T> Streaming<T> {
    /// The wrapped reader, for example to store its position.
    pub fn get_mut(&mut self) -> &mut T {
        &mut self.0
    }

    /// Returns the wrapped reader.
    pub fn into_inner(self) -> T {
        self.0
    }
}

impl<S: Source> Stream for Streaming<Reader<S>> {
    type Item = Result<BatchView, S::Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_until_error(context)
    }
}

impl<S: Source> Stream for Streaming<Records<S>> {
    type Item = Result<(Offset, Record), S::Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_record(context)
    }
}
