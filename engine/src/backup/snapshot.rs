//! Captures all shards at one moment, the *cut*, without pausing any.
//!
//! 1. Each shard pins its files.
//! 2. The backup sets one flag. Before a shard next adds a group or edits its manifest, it sees the flag and
//!    saves what it is about to change.
//! 3. Each shard returns the saved state, once the groups from before the cut are durable.
//!
//! The result is what a crash at the cut would leave if all writes in flight completed. Recovery therefore
//! drops an atomic append that only some shards had written. If the snapshot has a record, it also has every
//! record that was acknowledged before that one was sent. The broker's transactions rely on this.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use thalweg_io::Reactor;

use crate::backup::{BackupError, Status};
use crate::mailbox::append::AppendError;
use crate::mailbox::backup::{Pins, ShardImage};
use crate::mailbox::query::QueryRequest;
use crate::mailbox::slot::Slot;
use crate::mailbox::{Mailbox, Request};

/// How often the backup polls for a shard's response, cancellation or failure, µs.
const RECHECK_US: u64 = 500;

/// Keeps the files of all shards pinned until it is dropped.
pub(super) struct Snapshot<'a> {
    mailboxes: &'a [Arc<Mailbox>],
    status: &'a Status,
    pub pins: Vec<Arc<Pins>>,
}

impl<'a> Snapshot<'a> {
    pub(super) async fn take(
        reactor: &Reactor,
        mailboxes: &'a [Arc<Mailbox>],
        status: &'a Status,
    ) -> Result<(Snapshot<'a>, Vec<ShardImage>), BackupError> {
        let is_cut = Arc::new(AtomicBool::new(false));
        let pins = mailboxes.iter().map(|_| Arc::new(Pins::new(is_cut.clone()))).collect();
        let snapshot = Snapshot { mailboxes, status, pins };
        let published = snapshot.ask_all(reactor, QueryRequest::Pin).await?;
        is_cut.store(true, Ordering::SeqCst);
        let mut images = snapshot.ask_all(reactor, QueryRequest::Image).await?;
        for ((image, pins), published) in images.iter_mut().zip(&snapshot.pins).zip(published) {
            let ShardImage { manifest, wal, .. } = image;
            wal.retain(|prefix| prefix.sequence >= manifest.floor);
            // Spare WAL files are left out, because opening the backup creates them.
            manifest.wal_files = wal.iter().map(|prefix| prefix.file).collect();
            manifest.wal_lengths.retain(|file, _| manifest.wal_files.contains(file));
            // Record what is durable, so that corruption in the last group is not mistaken for a torn write.
            manifest.durable = manifest.durable.max(published);
            pins.restrict_to(manifest.wal_files.iter().chain(manifest.segments.keys()).copied());
        }
        Ok((snapshot, images))
    }

    async fn ask_all<T>(
        &self,
        reactor: &Reactor,
        request: impl Fn(Arc<Pins>, Arc<Slot<Option<T>>>) -> QueryRequest,
    ) -> Result<Vec<T>, BackupError> {
        let mut responses = Vec::new();
        for (mailbox, pins) in self.mailboxes.iter().zip(&self.pins) {
            let slot = Arc::new(Slot::new());
            mailbox.send(Request::Query(request(pins.clone(), slot.clone()))).map_err(|(_, error)| error)?;
            while !slot.is_ready() {
                reactor.sleep_us(RECHECK_US).await;
                self.check()?;
            }
            let response = std::future::poll_fn(|context| slot.poll(context)).await;
            // A shard that released its pins to free space also gives no response: report that cause.
            self.check()?;
            responses.push(response.ok_or(AppendError::Closed)?);
        }
        Ok(responses)
    }

    /// Succeeds only if the backup is still wanted, and no pinned file can have changed so far.
    pub(super) fn check(&self) -> Result<(), BackupError> {
        if self.status.is_cancelled.load(Ordering::Relaxed) {
            return Err(BackupError::Cancelled);
        }
        for (mailbox, pins) in self.mailboxes.iter().zip(&self.pins) {
            let released = pins
                .is_released()
                .then_some(AppendError::OutOfSpace { shard: mailbox.shard(), backlog: None });
            // Once the log is closed, another process may open it, and that process ignores the pins.
            mailbox.refusal().or(released).map_or(Ok(()), Err)?;
        }
        Ok(())
    }
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        self.pins.iter().for_each(|pins| pins.release());
    }
}
