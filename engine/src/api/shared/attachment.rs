//! Takes the snapshots of a reader's partition, beside whichever writer runs.

use std::sync::Arc;
use std::time::Duration;

use thalweg_io::fork::ProcessLocal;
use thalweg_io::monotonic;
use thalweg_io::shared::RingReader;

use super::AttachError;
use super::directory::ShardDirectory;
use super::snapshot::Snapshot;
use super::tail::Tail;
use crate::api::fetching::{FetchOptions, Fetched, Fetching};
use crate::api::partition::Partition;
use crate::ids::{Offset, PartitionId};
use crate::mailbox::fetch::FetchError;
use crate::mailbox::query::PartitionInfo;
use crate::mailbox::slot::block_on;

/// How long `attach` waits for a writer that has only just begun to share.
const START_US: u64 = 5_000_000;
const START_PAUSE: Duration = Duration::from_millis(1);

/// One shard of the log, and its writer's ring.
pub(super) struct Attachment {
    pub directory: ShardDirectory,
    ring: Option<Arc<RingReader>>,
    /// Whether the reader ends with the writer of `ring`.
    pub is_for_one_writer: bool,
    /// The ring's position after the last batch that was returned from it, durable or not.
    pub returned_to: u64,
}

/// The partition in a snapshot.
pub(super) struct Files {
    pub partition: Partition,
    pub info: PartitionInfo,
    pub tail: Tail,
    /// The next fetch, which the snapshot reads while the caller works on the last.
    ahead: Option<(Offset, ProcessLocal<Fetching>)>,
    pub snapshot: ProcessLocal<Snapshot>,
}

impl Files {
    pub(super) fn fetch(&mut self, from: Offset) -> Result<Fetched, FetchError> {
        let start = |from| (from, ProcessLocal::new(self.partition.fetch(from, FetchOptions::default())));
        let (_, mut fetching) =
            self.ahead.take().filter(|(at, _)| *at == from).unwrap_or_else(|| start(from));
        let fetched = block_on(&mut *fetching)?;
        self.ahead = (fetched.next < self.info.flushed).then(|| start(fetched.next));
        Ok(fetched)
    }
}

fn is_running(ring: &RingReader) -> bool {
    !ring.is_closed() && ring.has_writer()
}

impl Attachment {
    pub(super) fn new(directory: ShardDirectory, is_for_one_writer: bool) -> Result<Attachment, AttachError> {
        let mut attachment = Attachment { directory, ring: None, is_for_one_writer, returned_to: 0 };
        if is_for_one_writer {
            let (directory, timeout) = (&attachment.directory, monotonic().plus_us(START_US));
            let ring =
                directory.ring()?.ok_or_else(|| AttachError::NotShared(directory.root().to_owned()))?;
            while ring.progress().is_none() {
                if !is_running(&ring) || monotonic() >= timeout {
                    return Err(attachment.stopped());
                }
                std::thread::sleep(START_PAUSE);
            }
            attachment.ring = Some(Arc::new(ring));
        }
        Ok(attachment)
    }

    pub(super) fn stopped(&self) -> AttachError {
        AttachError::WriterStopped(self.directory.root().to_owned())
    }

    /// Whether the reader has returned records that are not durable, as its level may allow.
    fn is_ahead(&self) -> bool {
        self.ring.as_ref().is_some_and(|ring| self.returned_to > ring.committed())
    }

    /// Takes a snapshot in which the partition reaches `end_min`. One with another id than `id` is a new one
    /// of the same name.
    pub(super) fn files(
        &mut self,
        name: &str,
        id: Option<PartitionId>,
        end_min: Offset,
    ) -> Result<Files, AttachError> {
        if !self.is_for_one_writer && !self.is_ahead() && !self.ring.as_deref().is_some_and(is_running) {
            (self.ring, self.returned_to) = (self.directory.usable_ring().map(Arc::new), 0);
        }
        // The WAL may have shown a stable group that the ring has yet to publish.
        for ring in [self.ring.clone(), None] {
            match self.files_with(ring, name, id) {
                Ok(files) if files.info.flushed < end_min => {}
                Err(AttachError::Replaced(_)) if self.is_for_one_writer => return Err(self.stopped()),
                files => return files,
            }
        }
        Err(AttachError::Replaced(self.directory.root().to_owned()))
    }

    fn files_with(
        &mut self,
        ring: Option<Arc<RingReader>>,
        name: &str,
        id: Option<PartitionId>,
    ) -> Result<Files, AttachError> {
        let (snapshot, tail) = self.directory.snapshot(ring)?;
        if matches!(tail, Tail::Wal(_)) && self.is_ahead() {
            return Err(self.stopped());
        }
        let missing = || AttachError::NoSuchPartition(name.to_owned());
        let partition = snapshot.log.partition(name).ok().filter(|it| id.is_none_or(|id| id == it.id()));
        let partition = partition.ok_or_else(missing)?;
        if partition.as_replica().is_some() {
            return Err(AttachError::Replica(name.to_owned()));
        }
        let info = partition.describe().wait().ok_or_else(missing)?;
        Ok(Files { partition, info, tail, ahead: None, snapshot })
    }
}
