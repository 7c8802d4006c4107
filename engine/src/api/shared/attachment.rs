//! Connects a reader to its partition in the view, and to the ring of the current writer.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use thalweg_io::progress::Seen;
use thalweg_io::shared::RingReader;
use thalweg_io::{Nanos, monotonic};

use super::AttachError;
use super::directory::DataDirectory;
use super::pace::POLL_US_MAX;
use super::ring_tail::RingTail;
use super::server::{Described, Server};
use super::view::LogView;
use crate::ids::{Offset, ShardId};
use crate::mailbox::fetch::FetchError;
use crate::recovery::host::Host;
use crate::recovery::shard_failure::fetch_error;

/// How long `attach` waits for a writer that has created its ring but has not started yet.
const START_US: u64 = 5_000_000;
const START_PAUSE: Duration = Duration::from_millis(1);
/// How often a reader without a ring checks whether a writer has created one.
const RING_CHECK_US: u64 = 100_000;

/// The next reader's key at its view's watcher. The view itself has 0.
static NEXT_KEY: AtomicU64 = AtomicU64::new(1);

pub(super) fn new_watch_key() -> u64 {
    NEXT_KEY.fetch_add(1, Ordering::Relaxed)
}

pub(super) struct Attachment {
    pub view: LogView,
    pub found: Described,
    shard: ShardId,
    ring: Option<Arc<RingReader>>,
    /// Where the reader continues in the ring, once it has read all records in the view.
    pub ring_tail: Option<RingTail>,
    check_ring_at: Nanos,
    /// Whether the reader ends when the writer of `ring` stops, instead of following the next writer.
    pub is_for_one_writer: bool,
    /// The position after the last batch that the reader returned from the ring, durable or not.
    pub returned_to: u64,
    key: u64,
}

fn is_running(ring: &RingReader) -> bool {
    !ring.is_closed() && ring.has_writer()
}

/// Waits until the writer has started, and returns its ring. Fails if the writer stops or takes too long.
fn await_ring(directory: &DataDirectory, shard: ShardId) -> Result<Arc<RingReader>, AttachError> {
    let ring = directory.ring(shard)?.ok_or_else(|| AttachError::NotShared(directory.root.clone()))?;
    let timeout = monotonic().plus_us(START_US);
    while ring.progress().is_none() {
        if !is_running(&ring) || monotonic() >= timeout {
            return Err(AttachError::WriterStopped(directory.root.clone()));
        }
        std::thread::sleep(START_PAUSE);
    }
    Ok(ring)
}

impl Attachment {
    pub(super) fn open(root: &Path, name: &str, is_for_one_writer: bool) -> Result<Attachment, AttachError> {
        if is_for_one_writer {
            await_ring(&DataDirectory::open(root)?, ShardId(0))?;
        }
        let view = LogView::open(root)?;
        let found = view.find_readable(name, None)?;
        let (shard, directory) = (found.partition.link.mailbox.shard(), &view.running.directory);
        let ring = if is_for_one_writer {
            Some(await_ring(directory, shard)?)
        } else {
            directory.usable_ring(shard)
        };
        let mut attachment = Attachment {
            view,
            found,
            shard,
            ring,
            ring_tail: None,
            check_ring_at: monotonic().plus_us(RING_CHECK_US),
            is_for_one_writer,
            returned_to: 0,
            key: new_watch_key(),
        };
        if attachment.ring.is_some() {
            attachment.refresh(Offset(0))?;
        }
        Ok(attachment)
    }

    pub(super) fn stopped(&self) -> AttachError {
        AttachError::WriterStopped(self.view.running.directory.root.clone())
    }

    /// The end of the partition in the view.
    pub(super) fn end(&self) -> Offset {
        self.found.watermarks.flushed()
    }

    /// The position up to which the ring is durable.
    pub(super) fn committed(&self) -> u64 {
        self.ring.as_ref().map_or(0, |ring| ring.committed())
    }

    /// Whether the reader has returned records that are not durable yet, which its read level may allow.
    fn is_ahead(&self) -> bool {
        self.ring.as_ref().is_some_and(|ring| self.returned_to > ring.committed())
    }

    /// Refreshes the view, and finds the position in the writer's ring at which the reader continues after
    /// the view. Fails if the partition now ends before `end_min`, because the log was then replaced.
    pub(super) fn refresh(&mut self, end_min: Offset) -> Result<(), AttachError> {
        if !self.is_for_one_writer && !self.is_ahead() && !self.ring.as_deref().is_some_and(is_running) {
            let ring = self.view.running.directory.usable_ring(self.shard);
            (self.ring, self.returned_to) = (ring, 0);
        }
        // Read the ring's position first, so that the refreshed view has all records before it.
        let ring = self.ring.clone().filter(|ring| ring.has_writer());
        self.ring_tail = ring
            .and_then(|ring| Some((ring.progress()?.committed, ring)))
            .map(|(at, ring)| RingTail::new(ring, at));
        if self.ring_tail.is_none() && self.is_ahead() {
            return Err(self.stopped());
        }
        self.refresh_view().map_err(|error| self.explain(error))?;
        if self.end() < end_min { Err(self.explain(self.view.replaced())) } else { Ok(()) }
    }

    fn refresh_view(&mut self) -> Result<(), AttachError> {
        let mut view = self.view.clone();
        if view.running.is_inherited() {
            let directory = &self.view.running.directory;
            view = self.view.reopen()?;
            if directory.is_replaced() || view.identity() != self.view.identity() {
                return Err(view.replaced());
            }
        } else {
            view.refresh()?;
        }
        self.found = view.find_readable(&self.found.info.name, Some(self.found.info.id))?;
        self.view = view;
        Ok(())
    }

    /// Looks up the partition again if it may have been deleted, or the view may have replaced its state.
    pub(super) fn revise(&mut self) -> Result<(), AttachError> {
        if self.view.running.revision() != self.found.revision {
            self.found = self.view.find_readable(&self.found.info.name, Some(self.found.info.id))?;
        }
        Ok(())
    }

    /// Reads the WAL's new records, unless there can be none, or the view has just done so for any reader.
    pub(super) fn poll(&self) -> Result<(), AttachError> {
        if monotonic() >= self.view.running.poll_at() { self.view.ask(Server::poll) } else { Ok(()) }
    }

    /// Calls `waker` when the page changes, and at the latest after `timeout` or the slow poll's interval.
    pub(super) fn watch(&self, seen: Option<Seen>, timeout: Option<Duration>, waker: &Waker) {
        let timeout = timeout.unwrap_or(Duration::from_micros(POLL_US_MAX));
        self.view.running.watcher.watch(self.key, seen, timeout, waker);
    }

    /// Whether a writer has begun to share its tail. Checks at most once per `RING_CHECK_US`.
    pub(super) fn finds_ring(&mut self) -> bool {
        let now = monotonic();
        let is_due = now >= self.check_ring_at;
        if is_due {
            self.check_ring_at = now.plus_us(RING_CHECK_US);
        }
        is_due && self.view.running.directory.usable_ring(self.shard).is_some()
    }

    /// Whether a fetch at `from` goes to the store, which may take half a minute during an outage.
    pub(super) fn needs_store(&self, from: Offset) -> bool {
        self.found.may_be_stored && from < self.found.watermarks.local_start()
    }

    pub(super) fn fetch_error(&self, error: FetchError) -> AttachError {
        let name = || self.found.info.name.clone();
        match error {
            FetchError::NoSuchPartition(_) => AttachError::NoSuchPartition(name()),
            FetchError::Replica(_) => AttachError::Replica(name()),
            FetchError::Replaced => self.explain(self.view.replaced()),
            error => self.found.partition.named(error).into(),
        }
    }

    /// Reports a passing fault of the view as a fetch does, so that the caller can tell it from corruption.
    pub(super) fn classify(&self, error: AttachError) -> AttachError {
        let AttachError::Open(cause) = &error else { return error };
        let cause = fetch_error(cause);
        if cause.is_retryable() { self.fetch_error(cause) } else { error }
    }

    fn explain(&self, error: AttachError) -> AttachError {
        match error {
            AttachError::Replaced(_) if self.is_for_one_writer => self.stopped(),
            error => error,
        }
    }
}
