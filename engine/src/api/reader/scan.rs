//! The loop of every forward reader of one partition: where it is, where it ends, and when it fails.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use super::fetcher::{Fetcher, Wanted};
use super::tombstones::Tombstones;
use crate::api::partition::ShardLink;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::appender::AppenderStatus;
use crate::mailbox::fetch::{FetchError, Found, ReadFrom, ReadLevel};
use crate::mailbox::slot::block_on;
use crate::record::BatchView;

const NO_END: Offset = Offset(u64::MAX);

/// What the program has asked for. A seek changes none of it.
pub(in crate::api) struct Options {
    pub until: ReadFrom,
    pub to_end: bool,
    pub skips_trimmed: bool,
    /// Whether the position outlives the reader, so that it must cover all records before it.
    pub stores_position: bool,
}

/// The state of a read. An error leaves its position as it is.
pub struct Scan {
    pub(super) fetcher: Fetcher,
    pub(in crate::api) options: Options,
    /// The first offset to return. The next batch may begin earlier.
    position: Offset,
    /// Where a read that does not wait ends. Once it is fixed, only compaction moves it.
    pub(in crate::api) goal: Option<Offset>,
    /// The time at which the read starts, or the earliest of all.
    start_ms: i64,
    /// Whether it has yet to find a record of that time. Earlier batches are skipped.
    is_seeking: bool,
    /// Whether it starts at `Earliest` and has not read yet, so that a trim makes it miss nothing.
    pub(in crate::api) awaits_earliest: bool,
    /// Whether it has returned no batch since the log chose its position, which may be inside a batch.
    is_placed_by_log: bool,
    pub(in crate::api) tombstones: Tombstones,
    /// What a subscription stores as the `since` of its checkpoints. The reader only lowers it.
    pub(super) shared_since: Option<Arc<AtomicU64>>,
    pub(super) skipped: u64,
    /// The appender that gave `position` to a reader from `Latest`, and may yet stop before it.
    appender: Option<Arc<AppenderStatus>>,
}

impl Scan {
    /// At `Earliest`, without an end.
    pub(in crate::api) fn new(partition: PartitionId, link: ShardLink, level: ReadLevel) -> Scan {
        let until = ReadFrom::Latest;
        Scan {
            fetcher: Fetcher::new(partition, link, level),
            options: Options { until, to_end: false, skips_trimmed: false, stores_position: false },
            position: Offset(0),
            goal: None,
            start_ms: i64::MIN,
            is_seeking: false,
            awaits_earliest: true,
            is_placed_by_log: true,
            tombstones: Tombstones::default(),
            shared_since: None,
            skipped: 0,
            appender: None,
        }
    }

    /// Moves to `from`, which the first fetch resolves.
    pub(super) fn seek(&mut self, from: ReadFrom) {
        self.place(from, if let ReadFrom::Offset(offset) = from { offset } else { Offset(0) });
        self.fetcher.from = from;
        self.is_seeking = matches!(from, ReadFrom::Timestamp(_));
        if from == ReadFrom::Latest {
            self.start_at_latest();
        }
    }

    /// Moves to `offset`, which the caller has found for `from`.
    pub(in crate::api) fn place(&mut self, from: ReadFrom, offset: Offset) {
        self.fetcher.begin(ReadFrom::Offset(offset));
        self.position = offset;
        self.start_ms = if let ReadFrom::Timestamp(start_ms) = from { start_ms } else { i64::MIN };
        self.awaits_earliest = from == ReadFrom::Earliest;
        self.is_placed_by_log = matches!(from, ReadFrom::Earliest | ReadFrom::Timestamp(_));
        // No tombstone after the present end has been dropped yet.
        self.tombstones =
            if from == ReadFrom::Latest { Tombstones::resumed(Offset(0)) } else { Tombstones::default() };
        self.is_seeking = false;
        self.appender = None;
    }

    /// Fixes the start now, not at the first poll, so that the reader sees records appended in between.
    fn start_at_latest(&mut self) {
        let Fetcher { partition, link, .. } = &self.fetcher;
        let mailbox = &link.mailbox;
        let appender = mailbox.check_process().ok().and_then(|()| mailbox.appenders.writing(*partition));
        let Some(appender) = appender.filter(|appender| !appender.is_stopped()) else {
            self.fetcher.send(ReadFrom::Latest, &self.wanted(false));
            return self.fetcher.await_owner();
        };
        // An appender's records do not pass through the mailbox, so a request has no place among them.
        self.fetcher.from = ReadFrom::Offset(appender.durable_end());
        self.position = appender.end();
        self.appender = Some(appender);
    }

    /// Moves the start back if the records before it were refused, because others then take their offsets.
    fn follow_appender(&mut self) {
        if let Some(end) = self.appender.as_ref().and_then(|appender| appender.missing_from()) {
            self.position = self.position.min(end);
        }
    }

    /// Drops all that was fetched beyond the position, and goes on there through `link`.
    pub(in crate::api) fn restart(&mut self, link: &ShardLink) {
        self.fetcher.restart(ReadFrom::Offset(self.position));
        self.fetcher.link.clone_from(link);
    }

    pub(in crate::api) fn position(&self) -> Offset {
        self.position
    }

    /// The times of the records to return, if the read ends at a time.
    fn times(&self) -> Option<Range<i64>> {
        if let ReadFrom::Timestamp(end_ms) = self.options.until { Some(self.start_ms..end_ms) } else { None }
    }

    fn until_offset(&self) -> Offset {
        match self.options.until {
            ReadFrom::Earliest => Offset(0),
            ReadFrom::Offset(offset) => offset,
            ReadFrom::Latest | ReadFrom::Timestamp(_) => NO_END,
        }
    }

    /// Whether it waits for more at the partition's end.
    pub(in crate::api) fn follows(&self) -> bool {
        !self.options.to_end && self.times().is_none()
    }

    /// The offset before which the read ends, as far as that is known.
    fn end(&self) -> Offset {
        let goal = self.goal.filter(|_| !self.follows()).unwrap_or(NO_END);
        goal.min(self.until_offset())
    }

    pub(in crate::api) fn is_at_end(&self) -> bool {
        self.position >= self.end()
    }

    fn wanted(&self, waits: bool) -> Wanted {
        Wanted {
            offsets: self.position..self.end(),
            times: self.times(),
            is_seeking: self.is_seeking,
            waits: waits && self.follows(),
        }
    }

    /// Fails if the reader would store a position after records that it has left out.
    pub(super) fn check_options(&self) -> Result<(), FetchError> {
        let is_valid = !self.options.stores_position || self.times().is_none();
        is_valid.ok_or(FetchError::EndsAtTime(self.fetcher.partition))
    }

    /// Fails if compaction has dropped a tombstone that the reader needs: see [`Tombstones::check`].
    pub(in crate::api) fn check_tombstones(
        &mut self,
        dropped_end: Offset,
        clean_end: Offset,
        log_start: Offset,
    ) -> Result<(), FetchError> {
        if let Some(since) = &self.shared_since {
            since.fetch_min(clean_end.0, Ordering::SeqCst);
        }
        let is_at_start = self.awaits_earliest || self.tombstones.is_new() && self.position <= log_start;
        let offset = if is_at_start { Offset(0) } else { self.position };
        if self.tombstones.check(offset, dropped_end, clean_end) || self.times().is_some() {
            return Ok(());
        }
        if !self.options.skips_trimmed {
            let partition = self.fetcher.partition;
            return Err(FetchError::MissedTombstones { partition, offset, end: dropped_end });
        }
        self.tombstones = Tombstones::resumed(dropped_end);
        Ok(())
    }

    /// Moves past `batch`, and returns it if it has records for the reader.
    pub(in crate::api) fn pass(&mut self, batch: BatchView) -> Option<BatchView> {
        self.follow_appender();
        // Skip appends that preceded a reader from `Latest`, and a replica's gap batches. A gap that
        // straddles the high watermark is fetched again when that rises.
        if batch.end_offset() <= self.position || batch.is_gap() {
            return None;
        }
        self.appender = None;
        self.awaits_earliest = false;
        let (start, until) = (self.position, self.until_offset());
        assert!(start < until, "a reader at its end takes no batch");
        self.position = batch.end_offset().min(until);
        if batch.end_offset() > until {
            // The program may set a later end, and then needs the rest of this batch.
            self.fetcher.restart(ReadFrom::Offset(until));
        }
        let batch = Some(batch).filter(|batch| batch.base_offset() < until)?;
        let batch = batch.ending_before(until).for_reader(start, std::mem::take(&mut self.is_placed_by_log));
        match self.times() {
            Some(times) => batch.within(times),
            None => Some(batch),
        }
    }

    /// The next batch among those that were fetched.
    pub(in crate::api) fn take_fetched(&mut self) -> Option<BatchView> {
        while !self.is_at_end() {
            let Some(batch) = self.fetcher.next_batch(&self.wanted(false)) else {
                // The offsets up to the next fetch have no record for this reader.
                if let ReadFrom::Offset(from) = self.fetcher.from {
                    self.position = self.position.max(from.min(self.until_offset()));
                }
                break;
            };
            if let Some(batch) = self.pass(batch) {
                return Some(batch);
            }
        }
        if self.is_at_end() && matches!(self.fetcher.from, ReadFrom::Offset(_)) {
            self.fetcher.restart(ReadFrom::Offset(self.position));
        }
        None
    }

    /// The next batch that the partition has now. It waits for the disk and the store, but not for an append.
    pub(in crate::api) fn try_batch(&mut self) -> Result<Option<BatchView>, FetchError> {
        if let Some(batch) = self.take_fetched() {
            return Ok(Some(batch));
        }
        self.fetcher.stop_waiting();
        block_on(poll_fn(|context| self.poll_batch(context, false)))
    }

    /// The next batch. None at the reader's end, and unless it `waits`, also at the partition's.
    pub(in crate::api) fn poll_batch(
        &mut self,
        context: &mut Context<'_>,
        waits: bool,
    ) -> Poll<Result<Option<BatchView>, FetchError>> {
        let mut is_caught_up = false;
        loop {
            let batch = self.take_fetched();
            if batch.is_some() || self.is_at_end() || is_caught_up {
                return Poll::Ready(Ok(batch));
            }
            let is_for_news = self.fetcher.is_at_known_end();
            let response = ready!(self.fetcher.poll_response(context, &self.wanted(waits)));
            let is_last = response.as_ref().is_ok_and(|found| found.next >= found.end);
            let is_last = is_last && !self.fetcher.has_lost_owner();
            self.receive(response, waits).inspect_err(|_| self.fetcher.restart(self.fetcher.from))?;
            is_caught_up = !waits && is_for_news && is_last && !self.fetcher.has_fetched();
        }
    }

    fn receive(&mut self, response: Result<Found, FetchError>, waits: bool) -> Result<(), FetchError> {
        self.follow_appender();
        if self.fetcher.take_lost_owner()?
            && let ReadFrom::Offset(from) = self.fetcher.from
        {
            // A reader from `Latest` may be waiting to pass over records that are gone.
            self.position = self.position.min(from);
            self.fetcher.restart(ReadFrom::Offset(from));
            return Ok(());
        }
        response.iter().for_each(|found| self.fetcher.note_durability(found));
        match response {
            Ok(found) if self.fetcher.from == ReadFrom::Latest => {
                self.fetcher.restart(ReadFrom::Offset(found.next));
                self.position = found.end;
            }
            Ok(found) => self.take(found, waits)?,
            Err(FetchError::BelowLogStart { log_start, wanted, .. })
                if self.options.skips_trimmed || self.awaits_earliest || log_start <= self.position =>
            {
                if !self.awaits_earliest {
                    self.skipped += log_start.min(self.end()).0.saturating_sub(wanted.max(self.position).0);
                }
                self.is_placed_by_log |= log_start > self.position;
                self.appender.take_if(|_| log_start >= self.position);
                self.fetcher.restart(ReadFrom::Offset(log_start));
                self.position = log_start.min(self.until_offset()).max(self.position);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn take(&mut self, mut found: Found, waits: bool) -> Result<(), FetchError> {
        if !matches!(self.fetcher.from, ReadFrom::Offset(_)) {
            self.position = self.position.max(found.log_start);
        }
        if self.is_seeking {
            self.skip_earlier(&mut found.batches);
        }
        if !self.is_seeking {
            self.check_tombstones(
                found.compacted.tombstones_end,
                found.compacted.clean_end,
                found.log_start,
            )?;
        }
        self.awaits_earliest = false;
        if !self.follows() && !found.is_end_hidden {
            self.goal.get_or_insert(found.end);
        }
        if self.times().is_none() && self.position < found.compacted.successors_end {
            self.goal = self.goal.map(|goal| goal.max(found.compacted.successors_end.min(found.end)));
        }
        self.fetcher.accept(found, &self.wanted(waits));
        Ok(())
    }

    /// Drops the batches before the first record of the start time, and moves to that record.
    fn skip_earlier(&mut self, batches: &mut Vec<BatchView>) {
        // The latest record of a batch may be one that was trimmed.
        let mut numbered = batches.iter().enumerate();
        let first =
            numbered.find_map(|(at, batch)| Some((at, batch.first_at(self.start_ms, self.position)?)));
        batches.drain(..first.map_or(batches.len(), |(at, _)| at));
        if let Some((_, offset)) = first {
            self.position = offset;
            self.is_seeking = false;
        }
    }
}
