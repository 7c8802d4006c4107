//! Starts the object WAL, and holds what its tasks share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use thalweg::config::AUTO;
use thalweg::internal::memory::{Fit, MIB, Memory};
use thalweg::{LeaderEpoch, Replica};
use thalweg_io::mutex::lock;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::buffer::Buffer;
use super::claims::Claims;
use super::fence::{FencedStreams, StreamEnd};
use super::format::StreamId;
use super::partition::{Attached, Attachment};
use super::unmerged::Object;
use super::writer::Writer;
use super::{BufferStrategy, WalError, WalPartition, cleanup, takeover};
use crate::store::{Deleter, ObjectStore, require_conditional_create};
use crate::throttle::LogThrottle;
use crate::tier::{Owner, Roles, Tier};

/// The bounds of an object WAL's memory, and of the time to recover it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WalLimits {
    /// Records that are not committed, bytes. Beyond it appends wait, and then fail. The default, [`AUTO`],
    /// is 64 MiB, or less under a memory limit.
    pub buffer_bytes_max: u64,
    /// Objects whose records are not in segments yet. Merging starts at a quarter, and flushes stop at the
    /// bound. Default: 256.
    pub unmerged_objects_max: usize,
    /// The same bound in bytes. The default, [`AUTO`], is 128 MiB, or less under a memory limit.
    pub unmerged_bytes_max: u64,
}

impl Default for WalLimits {
    fn default() -> WalLimits {
        WalLimits { buffer_bytes_max: AUTO, unmerged_objects_max: 256, unmerged_bytes_max: AUTO }
    }
}

impl WalLimits {
    /// These bounds, with a number for each `auto`, for a process with this memory limit.
    pub(crate) fn within(mut self, limit: Memory) -> WalLimits {
        let mut fit = Fit::new(limit);
        fit.bytes("buffer_bytes_max", &mut self.buffer_bytes_max, 64, 2 * MIB..=64 * MIB);
        fit.bytes("unmerged_bytes_max", &mut self.unmerged_bytes_max, 32, 4 * MIB..=128 * MIB);
        self
    }
}

/// The counters of an object WAL since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WalStats {
    /// Bytes of records that are not committed yet.
    pub buffer_bytes: u64,
    /// Objects that were committed.
    pub flushes: u64,
    /// Appends that were refused because the buffer was full.
    pub overflows: u64,
    /// Uploads that were sent again because they were slow.
    pub hedges: u64,
    /// Objects whose records are not in segments yet.
    pub unmerged_objects: u64,
    /// Reads that the engine served.
    pub cache_hits: u64,
    /// Reads that went to tiered storage.
    pub cache_misses: u64,
    /// Merged objects that it has failed to delete. It keeps trying.
    pub overdue_deletions: u64,
}

/// Who else writes to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ownership {
    /// One process takes all partitions over at its start, and stops when it is fenced.
    Exclusive,
    /// The nodes of a cluster. The one with the highest epoch owns a partition.
    Shared,
}

pub(super) struct Shared {
    pub store: Arc<dyn ObjectStore>,
    pub deleter: Arc<Deleter>,
    pub tier: Arc<Tier>,
    pub roles: Arc<dyn Roles>,
    pub limits: WalLimits,
    pub ownership: Ownership,
    /// The owner of the manifest that has the metadata of these partitions, if that is not in this WAL.
    root: Option<Owner>,
    /// How many checks of `root` have begun.
    root_checks: AtomicU64,
    /// The number and the outcome of the last one.
    last_root_check: tokio::sync::Mutex<(u64, Result<(), WalError>)>,
    pub claims: tokio::sync::Mutex<Claims>,
    pub fenced_streams: FencedStreams,
    attached: Mutex<BTreeMap<u64, Arc<Attached>>>,
    buffer: Mutex<Buffer>,
    /// What takeovers have replayed, until the writer tracks it with its own unmerged records.
    replayed: Mutex<Object>,
    stats: Mutex<WalStats>,
    pub wake_writer: Notify,
    /// The buffer has more room.
    pub released: Notify,
    pub wake_merger: Notify,
    pub wake_cleanup: Notify,
    /// The writer's stream, and the floor that it has recorded there.
    pub floor: watch::Sender<(StreamId, u64)>,
    /// The last commit, once there is one.
    pub committed: watch::Sender<Option<StreamEnd>>,
    /// This process has lost the store.
    pub is_fenced: watch::Sender<bool>,
    warnings: LogThrottle,
}

impl Shared {
    pub(super) fn attached(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Attached>>> {
        lock(&self.attached)
    }

    pub(super) fn buffer(&self) -> MutexGuard<'_, Buffer> {
        lock(&self.buffer)
    }

    pub(super) fn replayed(&self) -> MutexGuard<'_, Object> {
        lock(&self.replayed)
    }

    pub(super) fn count(&self, change: impl FnOnce(&mut WalStats)) {
        change(&mut lock(&self.stats));
    }

    pub(super) fn warn(&self, what: &str, error: &dyn std::error::Error) {
        if self.warnings.allows() {
            tracing::warn!(%error, "the object WAL cannot {what}; retrying");
        }
    }

    pub(super) fn set_fenced(&self) {
        if !self.is_fenced.send_replace(true) {
            tracing::error!(store = self.store.url(), "another process has taken over the object WAL");
        }
        self.attached().values().for_each(|partition| partition.end(WalError::Fenced));
    }

    /// Ends all partitions if the store has been recovered into another directory. A recovery takes the
    /// manifest before it lists the claims, so it finds any claim that precedes a successful check.
    pub(super) async fn check_root(&self) -> Result<(), WalError> {
        let Some(root) = &self.root else { return Ok(()) };
        // Callers share a check that has begun after their call.
        let (begun, last) = (&self.root_checks, &self.last_root_check);
        let (before, mut last) = (begun.load(Ordering::SeqCst), last.lock().await);
        if last.0 <= before {
            *last = (begun.fetch_add(1, Ordering::SeqCst) + 1, root.check().await.map_err(WalError::from));
        }
        let checked = last.1.clone();
        if matches!(checked, Err(WalError::Fenced)) {
            self.set_fenced();
        }
        checked
    }

    /// Reads the claims again, and checks that an exclusive owner has no successor.
    pub(super) async fn check_owner(&self) -> Result<(), WalError> {
        let mut claims = self.claims.lock().await;
        claims.refresh(&*self.store).await?;
        if claims.has_successor() {
            self.set_fenced();
        }
        if *self.is_fenced.borrow() { Err(WalError::Fenced) } else { Ok(()) }
    }
}

/// An object WAL with its tasks. Dropping it stops them as a crash would.
pub(crate) struct Wal {
    shared: Arc<Shared>,
    generation: LeaderEpoch,
    takeovers: mpsc::UnboundedSender<takeover::Request>,
    attachments: AtomicU64,
    _tasks: JoinSet<()>,
}

impl Wal {
    /// Starts a WAL whose records `tier` merges. An exclusive one first fences all earlier writers, if
    /// `may_own` succeeds after its claim: it may have been paused before that.
    pub(crate) async fn open(
        store: Arc<dyn ObjectStore>,
        tier: Arc<Tier>,
        roles: Arc<dyn Roles>,
        ownership: Ownership,
        root: Option<Owner>,
        limits: WalLimits,
        may_own: impl Future<Output = Result<(), WalError>>,
    ) -> Result<Wal, WalError> {
        require_conditional_create(&*store).await?;
        let stream = StreamId { writer: fastrand::u64(..), number: 0 };
        let (mut claims, fenced_streams) = (Claims::new(stream), FencedStreams::default());
        let mut generation = LeaderEpoch(0);
        if ownership == Ownership::Exclusive {
            generation = claims.claim_all(&*store, root.as_ref()).await?;
            may_own.await?;
            fenced_streams.fence_all(&*store, claims.other_streams()).await?;
        }
        let shared = Arc::new(Shared {
            deleter: Deleter::new(store.clone(), cleanup::DELETES_AT_ONCE),
            store,
            tier,
            roles,
            limits: limits.within(Memory::limit()),
            ownership,
            root,
            root_checks: AtomicU64::new(0),
            last_root_check: (0, Ok(())).into(),
            claims: claims.into(),
            fenced_streams,
            attached: Mutex::default(),
            buffer: Mutex::default(),
            replayed: Mutex::default(),
            stats: Mutex::default(),
            wake_writer: Notify::new(),
            released: Notify::new(),
            wake_merger: Notify::new(),
            wake_cleanup: Notify::new(),
            floor: watch::Sender::new((stream, 0)),
            committed: watch::Sender::new(None),
            is_fenced: watch::Sender::new(false),
            warnings: LogThrottle::default(),
        });
        let ((takeovers, requests), mut tasks) = (mpsc::unbounded_channel(), JoinSet::new());
        tasks.spawn(Writer::new(shared.clone(), stream).run());
        tasks.spawn(takeover::run(shared.clone(), requests));
        tasks.spawn(shared.deleter.clone().run());
        tasks.spawn(cleanup::merge_on_request(shared.clone()));
        tasks.spawn(cleanup::delete_below_floor(shared.clone()));
        tasks.spawn(cleanup::delete_ended_streams(shared.clone()));
        Ok(Wal { shared, generation, takeovers, attachments: AtomicU64::new(0), _tasks: tasks })
    }

    pub(crate) fn tier(&self) -> &Arc<Tier> {
        &self.shared.tier
    }

    /// Follows this process's last commit.
    pub(crate) fn commits(&self) -> watch::Receiver<Option<StreamEnd>> {
        self.shared.committed.subscribe()
    }

    /// Counts the starts of an exclusive WAL.
    pub(crate) fn generation(&self) -> LeaderEpoch {
        self.generation
    }

    /// Takes a partition over: its replica then has every committed record, and no earlier writer can add
    /// one.
    pub(crate) async fn attach(
        &self,
        replica: Replica,
        epoch: LeaderEpoch,
        strategy: Arc<dyn BufferStrategy>,
        is_on_disk: bool,
    ) -> Result<WalPartition, WalError> {
        let watermarks = replica.partition().watermarks().await.ok_or(WalError::Closed)?;
        let id = self.attachments.fetch_add(1, Ordering::Relaxed);
        let partition = Arc::new(Attached::new(id, replica, epoch, strategy));
        self.shared.attached().insert(id, partition.clone());
        let attachment = Arc::new(Attachment { wal: self.shared.clone(), partition: partition.clone() });
        if *self.shared.is_fenced.borrow() {
            return Err(WalError::Fenced);
        }
        let (reply, replied) = oneshot::channel();
        let _ = self.takeovers.send((partition, reply));
        let epoch_start = replied.await.unwrap_or(Err(WalError::Closed))?;
        Ok(WalPartition { attachment, epoch_start, watermarks, is_on_disk })
    }

    /// Ends a partition whose records nobody needs any more.
    pub(crate) fn discard(partition: &WalPartition) {
        partition.attachment.partition.end(WalError::Closed);
    }

    /// Checks that an exclusive owner has no successor.
    pub(crate) async fn check_owner(&self) -> Result<(), WalError> {
        self.shared.check_owner().await
    }

    /// Resolves when an exclusive owner has found that it has a successor.
    pub(crate) async fn fenced(&self) {
        let _ = self.shared.is_fenced.subscribe().wait_for(|is_fenced| *is_fenced).await;
    }

    pub(crate) fn stats(&self) -> WalStats {
        let buffer_bytes = self.shared.buffer().bytes;
        WalStats {
            buffer_bytes,
            overdue_deletions: self.shared.deleter.overdue(),
            ..*lock(&self.shared.stats)
        }
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.shared.attached().values().for_each(|partition| partition.end(WalError::Closed));
    }
}
