//! A single fetch, for a server whose clients track their own offsets.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use crate::api::partition::ShardLink;
use crate::api::ticket::Ticket;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::Request;
use crate::mailbox::fetch::{FetchError, FetchRequest, Found, ReadFrom, ReadLevel};
use crate::mailbox::remote::RemoteHints;
use crate::mailbox::slot::{Slot, block_on, is_blocking_with};
use crate::record::cut::cut_block;
use crate::record::{BatchView, TimeRange};
use crate::segment::Attempts;

/// The minimum size of a fetch that is skipping gap batches, so that each request skips about a thousand.
const GAPS_BYTES_MIN: u32 = 64 << 10;

/// How often [`retry_fetch`] repeats a fetch. The shard tries for a second each time.
const RETRIES_MAX: u32 = 30;

/// Repeats a fetch for about 30 s while it fails with [`FetchError::Io`]. It is for a caller that would have
/// to stop, or to do without the records.
///
/// # Errors
/// The last [`FetchError`].
pub async fn retry_fetch(mut fetch: impl FnMut() -> Fetching) -> Result<Fetched, FetchError> {
    let mut retries = 0;
    loop {
        match fetch().await {
            Err(FetchError::Io { .. }) if retries < RETRIES_MAX => retries += 1,
            fetched => return fetched,
        }
    }
}

/// The options of a fetch.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// let options = FetchOptions { bytes_max: 64 << 10, wait: false, ..FetchOptions::default() };
/// assert!(orders.fetch(Offset(0), options).wait()?.batches.is_empty());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchOptions {
    /// The most bytes to return, headers included and without compression. It also limits a disk read. The
    /// first batch is returned whatever its length. Default: 1 MiB.
    pub bytes_max: u32,
    /// Whether to wait for records at the end of the log, instead of returning none. A fetch that has passed
    /// a [gap](crate::ReplicaWrite::append_gap) does not wait.
    pub wait: bool,
    /// Which records are visible.
    pub level: ReadLevel,
    /// Whether the records are read for upload to the object store of a `tiered`
    /// partition. They are then read from disk faster than they arrive, even if that slows appends. A
    /// compacted partition returns them as stored, with its gap batches, and not as cached before compaction.
    pub for_history: bool,
}

impl Default for FetchOptions {
    fn default() -> FetchOptions {
        FetchOptions { bytes_max: 1 << 20, wait: false, level: ReadLevel::Flushed, for_history: false }
    }
}

/// The result of a fetch.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// orders.append_blocking("buy 5")?;
/// let fetched = orders.fetch(Offset(0), FetchOptions::default()).wait()?;
/// assert_eq!((fetched.batches.len(), fetched.next), (1, Offset(1)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct Fetched {
    /// Whole batches, in offset order. The first may begin before the offset asked for:
    /// [`BatchView::records`] leaves those records out, the batch's own offsets do not.
    pub batches: Vec<BatchView>,
    /// Where to continue: the offset after the last batch, or after records that compaction removed.
    pub next: Offset,
    /// The partition's first offset. If the disk has served the fetch, tiered storage may have earlier ones.
    pub log_start: Offset,
    /// The end of the records that are visible at the fetch's level.
    pub end: Offset,
}

impl Fetched {
    /// The memory that its batches keep allocated. A buffer from disk also holds what lies between them.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let by_buffer = self.batches.chunk_by(|a, b| std::ptr::eq(a.allocation(), b.allocation()));
        by_buffer.map(|batches| batches[0].allocation().len()).sum()
    }
}

/// The options that the choice of a method implies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchKind {
    Plain,
    /// It sees records above a replica's high watermark, and gap batches.
    PastWatermark,
    /// `bytes_max` also limits the first batch.
    Strict,
    /// It continues a read that has begun.
    Continuing,
    /// It asks only where the partition starts, and what tiered storage has of it.
    Probe,
    /// It wants only the records before `until`, and the caller's thread may serve it.
    Lookup {
        until: Offset,
    },
    /// A lookup of the one record before `until`. Its batch may lack other records.
    Record {
        until: Offset,
    },
    /// A window of a backward read, which wants the records of these times before `until`.
    Window {
        until: Offset,
        times: TimeRange,
    },
}

impl FetchKind {
    fn until(self) -> Offset {
        match self {
            FetchKind::Lookup { until } | FetchKind::Record { until } | FetchKind::Window { until, .. } => {
                until
            }
            _ => Offset(u64::MAX),
        }
    }
}

/// A fetch in flight: a future that needs no runtime, and can be waited for. Resolves once; dropping it
/// cancels the request.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// # let orders = engine.create("orders", Default::default())?;
/// let fetching = orders.fetch(Offset(0), FetchOptions { wait: true, ..FetchOptions::default() });
/// orders.append_blocking("buy 5")?;
/// assert_eq!(fetching.wait()?.batches.len(), 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "await or wait for the fetch to get its batches"]
pub struct Fetching {
    partition: PartitionId,
    link: ShardLink,
    options: FetchOptions,
    kind: FetchKind,
    /// The requested offset. Earlier records are not returned.
    start: Offset,
    /// Where the request in flight begins. It is past `start` if compaction has removed the records there.
    from: Offset,
    has_passed_gaps: bool,
    /// See [`clean_end_of`].
    clean_end: Offset,
    ticket: Ticket<Result<Found, FetchError>>,
}

/// The clean end of the records that a completed fetch has returned, for
/// [`Tombstones::check`](crate::internal::Tombstones::check).
#[must_use]
pub fn clean_end_of(fetching: &Fetching) -> Offset {
    fetching.clean_end
}

impl Fetching {
    pub(crate) fn new(
        partition: PartitionId,
        link: ShardLink,
        start: Offset,
        options: FetchOptions,
        kind: FetchKind,
    ) -> Fetching {
        let ticket = send(partition, &link, ReadFrom::Offset(start), options, kind, false);
        Fetching {
            partition,
            link,
            options,
            kind,
            start,
            from: start,
            has_passed_gaps: false,
            clean_end: Offset(0),
            ticket,
        }
    }

    /// Blocks until the fetch completes.
    ///
    /// # Errors
    /// [`FetchError`].
    pub fn wait(self) -> Result<Fetched, FetchError> {
        block_on(self)
    }

    /// Awaits the fetch. A caller that blocks on one lookup after another spins first, as in
    /// [`Ticket::wait`], because its wake-up would take about as long as a read from a fast disk.
    pub(super) async fn spinning(self) -> Result<Fetched, FetchError> {
        let is_blocking = poll_fn(|context| Poll::Ready(is_blocking_with(context.waker()))).await;
        if !is_blocking || self.ticket.is_ready() || self.link.mailbox.is_driven_here() {
            return self.await;
        }
        let mailbox = self.link.mailbox.clone();
        let _waiter = mailbox.lookup_spin.get().map(|spin| spin.spin(|| self.ticket.is_ready()));
        self.await
    }

    /// Builds the result from a response. Returns `None` if it has sent another request instead.
    fn take(&mut self, mut found: Found) -> Option<Fetched> {
        let Found { log_start, end, next, .. } = found;
        self.clean_end = found.compacted.clean_end;
        if let (FetchKind::Record { .. }, [only]) = (self.kind, &found.unchecked[..])
            && let Some(block) = cut_block(&only.piece, &only.expected, &only.bounds)
        {
            (found.batches, found.unchecked) = (vec![block], Vec::new());
        }
        let hides_gaps = self.kind != FetchKind::PastWatermark && !self.options.for_history;
        let gathered = gather(found, next, self.options.bytes_max, hides_gaps);
        let Some(Gathered { batches, mut next, has_gaps }) = gathered else {
            // The file may have been recycled meanwhile. Retry, and let the shard verify the data.
            self.ask(self.from, true);
            return None;
        };
        if has_gaps {
            // A gap may straddle the high watermark. The caller may be waiting to get past it.
            (next, self.options.wait, self.has_passed_gaps) = (next.min(end), false, true);
        }
        if batches.is_empty() && (self.options.wait || next < end.min(self.kind.until())) {
            self.ask(next, false);
            return None;
        }
        // The last batch may straddle a high watermark.
        let next = batches.last().map_or(next, |last| next.max(last.end_offset()));
        let batches = batches.into_iter().map(|batch| batch.starting_at(self.start)).collect();
        Some(Fetched { batches, next, log_start, end })
    }

    fn ask(&mut self, from: Offset, check: bool) {
        self.from = from;
        let mut options = self.options;
        if self.has_passed_gaps && self.kind == FetchKind::Plain {
            options.bytes_max = options.bytes_max.max(GAPS_BYTES_MIN);
        }
        self.ticket = send(self.partition, &self.link, ReadFrom::Offset(from), options, self.kind, check);
    }
}

pub(super) fn send(
    partition: PartitionId,
    link: &ShardLink,
    from: ReadFrom,
    options: FetchOptions,
    kind: FetchKind,
    check: bool,
) -> Ticket<Result<Found, FetchError>> {
    let FetchOptions { bytes_max, wait, level, for_history } = options;
    let slot = Arc::new(Slot::new());
    let request = FetchRequest {
        partition,
        from,
        until: kind.until(),
        times: if let FetchKind::Window { times, .. } = kind { times.limits() } else { None },
        bytes_max,
        batches_max: u32::MAX,
        is_lookup: matches!(
            kind,
            FetchKind::Lookup { .. } | FetchKind::Record { .. } | FetchKind::Window { .. }
        ),
        level,
        past_watermark: kind == FetchKind::PastWatermark,
        is_strict: kind == FetchKind::Strict,
        wait,
        check,
        continues: matches!(kind, FetchKind::Continuing | FetchKind::Window { .. }),
        searched_to: Offset(0),
        remote: RemoteHints { is_probe: kind == FetchKind::Probe, ..RemoteHints::default() },
        for_history,
        promise: None,
        attempts: Attempts::default(),
        slot: slot.clone(),
    };
    Ticket::send(&link.mailbox, slot, None, Request::Fetch(request))
}

/// The batches taken from a response, and the offset at which the next fetch starts.
struct Gathered {
    batches: Vec<BatchView>,
    next: Offset,
    /// Whether gap batches were left out.
    has_gaps: bool,
}

/// Takes whole batches up to `bytes_max`, and always the first. Batches from disk are verified here, on the
/// caller's thread, so that commits are not delayed. Returns `None` if the first fails verification.
fn gather(found: Found, next: Offset, bytes_max: u32, hides_gaps: bool) -> Option<Gathered> {
    let (mut taken, mut has_gaps) = (Vec::<BatchView>::new(), false);
    let mut left = u64::from(bytes_max);
    let lent = found.lent.into_iter().map(BatchView::of_cached).collect();
    let cut = found.unchecked.iter().map(|piece| piece.cut().ok());
    for piece in [Some(found.batches), lent].into_iter().chain(cut) {
        let Some(piece) = piece else {
            let next = taken.last()?.end_offset();
            return Some(Gathered { batches: taken, next, has_gaps });
        };
        for batch in piece {
            if hides_gaps && batch.is_gap() {
                has_gaps = true;
                continue;
            }
            let len = batch.bytes().len() as u64;
            if let Some(last) = taken.last()
                && len > left
            {
                let next = last.end_offset();
                return Some(Gathered { batches: taken, next, has_gaps });
            }
            left = left.saturating_sub(len);
            taken.push(batch);
        }
    }
    Some(Gathered { batches: taken, next, has_gaps })
}

impl Future for Fetching {
    type Output = Result<Fetched, FetchError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            let Poll::Ready(answer) = Pin::new(&mut self.ticket).poll(context) else { return Poll::Pending };
            if let Some(fetched) = self.take(answer?) {
                return Poll::Ready(Ok(fetched));
            }
        }
    }
}
