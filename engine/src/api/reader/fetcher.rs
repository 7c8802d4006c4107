//! A reader's fetches: those in flight, and the batches that they have brought.

use std::collections::VecDeque;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use thalweg_io::View;

use super::GROWTH;
use crate::api::partition::ShardLink;
use crate::api::ticket::Ticket;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::Request;
use crate::mailbox::ahead::{AHEAD_FETCH_BYTES, AHEAD_FETCHES_MAX, Ahead, Promise};
use crate::mailbox::append::AppendError;
use crate::mailbox::fetch::{FetchError, FetchRequest, Found, ReadFrom, ReadLevel, Unchecked};
use crate::mailbox::remote::RemoteHints;
use crate::mailbox::slot::{Slot, poll_for};
use crate::record::BatchView;
use crate::segment::Attempts;

/// The number of consecutive disk fetches after which a reader starts to read ahead.
const STREAK_MIN: u8 = 2;
/// The most bytes of a reader's first fetch. A smaller read from disk would hardly be faster.
const FIRST_FETCH_BYTES: u32 = 64 << 10;

/// The longest that a guest's new reader blocks. It is reached only behind a commit that is as slow.
const LATEST_WAIT_MAX: std::time::Duration = std::time::Duration::from_secs(1);

/// Which records the reader still wants.
pub(super) struct Wanted {
    pub offsets: Range<Offset>,
    pub times: Option<Range<i64>>,
    /// Whether it searches the batches for a time, so that the shard has to verify and decode them.
    pub is_seeking: bool,
    /// Whether a fetch at the partition's end waits for more.
    pub waits: bool,
}

pub(super) struct Fetcher {
    pub partition: PartitionId,
    pub link: ShardLink,
    pub level: ReadLevel,
    /// Where the fetch begins whose response comes next.
    pub from: ReadFrom,
    /// The partition's end in the last response. A fetch before it never waits for an append.
    known_end: Offset,
    buffered: VecDeque<BatchView>,
    /// Pieces read from disk that are not verified yet.
    unchecked: VecDeque<Unchecked>,
    /// The offset up to which the data has been verified.
    checked_to: Offset,
    /// Whether a piece has failed verification, so that the shard must verify the next fetch itself.
    careful: bool,
    /// Whether the last response may have had records that were not durable.
    is_ahead: bool,
    /// The low bits of the number of owners that the log had lost at the last restart.
    owners_lost: u16,
    /// Fetches in flight, in order.
    pending: VecDeque<Sent>,
    /// The number of fetches that it has sent since the reader was placed, up to 255.
    fetches: u8,
    /// The number of consecutive fetches that were served from disk.
    streak: u8,
    /// The reader's share of the read-ahead budget, if it has one.
    ahead: Option<Ahead>,
}

/// A fetch in flight.
struct Sent {
    from: ReadFrom,
    waits: bool,
    promise: Option<Arc<Promise>>,
    ticket: Ticket<Result<Found, FetchError>>,
}

impl Fetcher {
    pub(super) fn new(partition: PartitionId, link: ShardLink, level: ReadLevel) -> Fetcher {
        Fetcher {
            is_ahead: false,
            owners_lost: link.mailbox.owners_lost() as u16,
            partition,
            link,
            level,
            from: ReadFrom::Earliest,
            known_end: Offset(0),
            buffered: VecDeque::new(),
            unchecked: VecDeque::new(),
            checked_to: Offset(0),
            careful: false,
            pending: VecDeque::new(),
            fetches: 0,
            streak: 0,
            ahead: None,
        }
    }

    /// As [`restart`](Self::restart), for a new read, which starts small.
    pub(super) fn begin(&mut self, from: ReadFrom) {
        (self.fetches, self.is_ahead) = (0, false);
        self.owners_lost = self.link.mailbox.owners_lost() as u16;
        self.restart(from);
    }

    /// Fails until the next [`begin`](Self::begin) if a shared log has lost its owner while the reader had
    /// records that were not durable.
    pub(super) fn check_owner(&self) -> Result<(), FetchError> {
        let reason =
            "records that the reader has returned before they were durable may be gone; seek to go on";
        (!(self.is_ahead && self.has_lost_owner()))
            .ok_or_else(|| AppendError::OwnerLost(reason.into()).into())
    }

    /// Whether a shared log has lost its owner since the last call, so that offsets may be given out again.
    pub(super) fn take_lost_owner(&mut self) -> Result<bool, FetchError> {
        let owners_lost = self.link.mailbox.owners_lost() as u16;
        self.check_owner()?;
        Ok(std::mem::replace(&mut self.owners_lost, owners_lost) != owners_lost)
    }

    pub(super) fn has_lost_owner(&self) -> bool {
        self.link.mailbox.owners_lost() as u16 != self.owners_lost
    }

    pub(super) fn note_durability(&mut self, found: &Found) {
        self.is_ahead = self.level == ReadLevel::Accepted && found.next > found.durable_end;
    }

    /// Waits until the owner of a shared log has resolved `Latest`, because other processes' appends have no
    /// place in this one's queue.
    pub(super) fn await_owner(&self) {
        if let Some(sent) = self.pending.front().filter(|_| self.link.mailbox.relay.is_some()) {
            let _ = poll_for(LATEST_WAIT_MAX, |context| sent.ticket.poll_ready(context));
        }
    }

    /// Drops all that was fetched or asked for, and goes on at `from`.
    pub(super) fn restart(&mut self, from: ReadFrom) {
        self.from = from;
        self.pending.clear();
        self.unchecked.clear();
        self.buffered.clear();
        self.ahead = None;
        self.streak = 0;
    }

    pub(super) fn has_fetched(&self) -> bool {
        !(self.buffered.is_empty() && self.unchecked.is_empty())
    }

    /// Whether the next response may show records that no earlier one has announced.
    pub(super) fn is_at_known_end(&self) -> bool {
        self.is_for_news(self.from)
    }

    fn is_for_news(&self, from: ReadFrom) -> bool {
        if let ReadFrom::Offset(from) = from { from >= self.known_end } else { from != ReadFrom::Latest }
    }

    /// Gives up a fetch that may wait for an append.
    pub(super) fn stop_waiting(&mut self) {
        if self.pending.front().is_some_and(|sent| sent.waits && !sent.ticket.is_ready()) {
            self.pending.clear();
        }
    }

    /// Busy-waits for the next response, yielding to other threads.
    pub(super) fn spin(&self) {
        while self.pending.front().is_some_and(|sent| !sent.ticket.is_ready()) {
            std::thread::yield_now();
        }
    }

    pub(super) fn send(&mut self, from: ReadFrom, wanted: &Wanted) {
        let slot = Arc::new(Slot::new());
        let least = self.link.fetch_bytes_max;
        let bytes_max = match (self.fetches, &self.ahead) {
            (0, _) => least.min(FIRST_FETCH_BYTES),
            (_, None) => least,
            (_, Some(_)) => least.max(AHEAD_FETCH_BYTES),
        };
        self.fetches = self.fetches.saturating_add(1);
        let (wait, until) = (wanted.waits && self.is_for_news(from), wanted.offsets.end);
        let promise = (self.streak > 0).then(|| Arc::new(Promise::new()));
        let request = FetchRequest {
            partition: self.partition,
            from,
            until,
            times: wanted.times.clone(),
            bytes_max,
            batches_max: GROWTH.saturating_pow(self.fetches.into()),
            is_lookup: from != ReadFrom::Latest && (!wait || !matches!(from, ReadFrom::Offset(_))),
            is_strict: false,
            level: self.level,
            past_watermark: false,
            wait,
            check: self.careful || wanted.is_seeking || !matches!(from, ReadFrom::Offset(_)),
            continues: self.fetches > 1,
            searched_to: wanted.offsets.start,
            remote: RemoteHints::default(),
            for_history: false,
            promise: promise.clone(),
            attempts: Attempts::default(),
            slot: slot.clone(),
        };
        let ticket = Ticket::send(&self.link.mailbox, slot, None, Request::Fetch(request));
        self.pending.push_back(Sent { from, waits: wait, promise, ticket });
    }

    /// Sends further fetches after those in flight, as long as their start offsets are predicted.
    fn read_ahead(&mut self, wanted: &Wanted) {
        if self.streak < STREAK_MIN {
            return;
        }
        if self.ahead.is_none() {
            self.ahead = self.link.ahead.take();
        }
        while self.ahead.is_some() && self.pending.len() < AHEAD_FETCHES_MAX {
            let last = self.pending.back().and_then(|sent| sent.promise.as_ref());
            let next = last.and_then(|promise| promise.get());
            let Some(next) = next.filter(|next| *next < wanted.offsets.end.min(self.known_end)) else {
                return;
            };
            self.send(ReadFrom::Offset(next), wanted);
        }
    }

    /// The response for [`from`](Self::from). Either [`accept`](Self::accept) it, or restart.
    pub(super) fn poll_response(
        &mut self,
        context: &mut Context<'_>,
        wanted: &Wanted,
    ) -> Poll<Result<Found, FetchError>> {
        assert!(!self.has_fetched(), "a response is taken after the records of the one before it");
        if self.pending.is_empty() {
            self.send(self.from, wanted);
        }
        self.read_ahead(wanted);
        let first = self.pending.front_mut().expect("a fetch is in flight");
        assert_eq!(first.from, self.from, "the fetches in flight continue those that were accepted");
        let response = ready!(Pin::new(&mut first.ticket).poll(context));
        self.pending.pop_front();
        Poll::Ready(response)
    }

    /// Keeps the batches of a response, and asks for the next while the reader processes them.
    pub(super) fn accept(&mut self, found: Found, wanted: &Wanted) {
        if let ReadFrom::Offset(from) = self.from {
            self.checked_to = from;
        }
        self.from = ReadFrom::Offset(found.next);
        self.known_end = found.end;
        // Discard the read-ahead if its predicted start was wrong.
        if self.pending.front().is_some_and(|next| next.from != self.from) {
            self.pending.clear();
        }
        self.careful = false;
        let is_from_disk =
            found.unchecked.first().is_some_and(|it| !matches!(it.piece.bytes, View::Cache(_)));
        self.streak = if is_from_disk { self.streak.saturating_add(1) } else { 0 };
        self.ahead.take_if(|_| self.streak == 0);
        self.buffered.extend(found.batches);
        self.unchecked.extend(found.unchecked);
        // At the end, only a fetch that waits is sent early. Any other would be outdated when it is used.
        let has_more = found.next < wanted.offsets.end && (wanted.waits || found.next < found.end);
        if self.has_fetched() && has_more && self.fetches > 1 && self.pending.is_empty() {
            self.send(self.from, wanted);
        }
    }

    /// The next batch that was fetched.
    pub(super) fn next_batch(&mut self, wanted: &Wanted) -> Option<BatchView> {
        while self.buffered.is_empty() {
            let unchecked = self.unchecked.pop_front()?;
            if let Ok(batches) = unchecked.cut() {
                self.checked_to = self.checked_to.max(unchecked.expected.end.min(unchecked.bounds.end));
                self.buffered.extend(batches);
            } else {
                // The file may have been recycled meanwhile. The shard can tell that from corruption.
                self.restart(ReadFrom::Offset(self.checked_to));
                self.careful = true;
            }
        }
        self.read_ahead(wanted);
        self.buffered.pop_front()
    }
}
