//! The producer state of one replica.
//!
//! The engine reports each batch as it writes it. The batch waits in the tail until the high watermark has
//! passed it, and then enters the table. Snapshots are of the table alone, so a truncation changes none.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError, Weak};

use futures_util::future::BoxFuture;
use thalweg::detail::{Clock, Watermarks};
use thalweg::internal::record::MarkerEffect;
use thalweg::internal::{DerivedState, PartitionExt, StateSnapshot};
use thalweg::{ControlError, LeaderEpoch, Offset, Partition};
use thalweg_io::mutex::lock;
use tokio::time::Instant;

use crate::batch::BatchHeader;
use crate::partition::TierLink;
use crate::partition::state::snapshots::Snapshots;
use crate::partition::state::tail::{Tail, arrived_ms};
use crate::planted::{Planted, planted};
use crate::producers::{AbortScans, Producers, ProducersSnapshot, split_snapshot};

/// The shard moves batches to the table in steps of this many. The background task moves the rest.
const COMMIT_BATCHES: usize = 16;
/// A snapshot is due when the log has grown by this multiple of the last one, and by the minimum. That
/// bounds both the write amplification and what a start reads.
const GROWTH_PER_SNAPSHOT: u64 = 64;
const GROWTH_BYTES_MIN: u64 = 256 << 10;

/// Decides what replaces batches that are missing on this node.
#[derive(Clone, Default)]
pub(in crate::partition) enum Role {
    /// Nothing does: the replica is being prepared for a role.
    #[default]
    Unassigned,
    /// The leader's snapshot.
    Follower,
    /// The seed or the object store. What neither has is lost.
    Leader(TierLink),
}

#[derive(Default)]
pub(super) struct Committed {
    pub table: Producers,
    pub scans: AbortScans,
    /// Whether a scan has extended the table's index, and that is not stored yet.
    pub has_backfilled: bool,
    pub role: Role,
    /// How often the role was set.
    pub assignments: u64,
    /// The epoch in which the log is a prefix of its leader's, and the table is complete.
    pub follows_in: Option<LeaderEpoch>,
    /// The snapshot that an earlier release has left in the metadata log.
    pub seed: Option<ProducersSnapshot>,
    /// The epoch whose leader has sent the table. During that epoch it may be ahead of the log.
    pub received_in: Option<LeaderEpoch>,
    /// Rises when the stored snapshot stops being true of this log.
    pub revision: u64,
    saved: Saved,
    /// Whether the stored snapshot has producers or aborts that were forgotten since.
    pub has_shrunk: bool,
    /// The tables on which this node decides as the leader, one for each epoch that requests still hold.
    pub forks: Vec<Weak<Mutex<Producers>>>,
    /// A snapshot of which a follower has fetched a part.
    pub outgoing: Option<StateSnapshot>,
    /// Since when reads have found the log corrupt.
    pub corrupt_since: Option<Instant>,
}

/// The snapshot on disk.
#[derive(Clone, Copy, Default)]
struct Saved {
    revision: u64,
    end: u64,
    bytes: u64,
}

pub(in crate::partition) struct ReplicaState {
    pub(in crate::partition) log: Partition,
    pub(in crate::partition) marks: Watermarks,
    pub(super) clock: Clock,
    /// Whether this node decides where the log starts. Without a role its settings may be outdated.
    pub(super) applies_retention: AtomicBool,
    /// None for a replica in memory.
    snapshots: Option<Arc<Snapshots>>,
    /// Held during a scan's read, so that those who need the same batches share it.
    pub(super) scanning: tokio::sync::Mutex<()>,
    pub(super) is_backfilling: AtomicBool,
    /// Locked before `tail`. The shard never waits for it, because encoding a large table takes long.
    committed: Mutex<Committed>,
    tail: Mutex<Tail>,
    /// Records before this offset may leave the disk.
    removable: AtomicU64,
    /// A snapshot that reaches this offset is wanted soon.
    pub(super) wanted: AtomicU64,
    pub(super) is_loading: AtomicBool,
    pub(super) is_deleted: AtomicBool,
    /// Whether appends wait, because a copy in another storage mode is about to take the replica's place.
    pub(in crate::partition) is_sealed: AtomicBool,
    /// Whether that has happened.
    pub(in crate::partition) is_retired: AtomicBool,
    /// Whether the broker's log has said that the replica has batches in another format.
    pub(in crate::partition) has_reported_foreign: AtomicBool,
}

impl ReplicaState {
    /// Starts from the `stored` snapshot, and has the engine report to it.
    pub(super) fn attach(
        log: &Partition,
        marks: &Watermarks,
        snapshots: Option<Arc<Snapshots>>,
        stored: Option<&StateSnapshot>,
        clock: Clock,
    ) -> Arc<ReplicaState> {
        let table = stored.and_then(|snapshot| decode(log, snapshot)).unwrap_or_default();
        let (end, mut tail) = (table.end(), Tail::default());
        tail.restart_at(end);
        let saved = Saved { revision: 0, end, bytes: stored.map_or(0, |it| it.bytes.len() as u64) };
        let state = Arc::new(ReplicaState {
            log: log.clone(),
            marks: marks.clone(),
            clock,
            applies_retention: AtomicBool::new(false),
            snapshots,
            scanning: tokio::sync::Mutex::default(),
            is_backfilling: AtomicBool::new(false),
            committed: Mutex::new(Committed { table, saved, ..Committed::default() }),
            tail: Mutex::new(tail),
            removable: AtomicU64::new(if end <= marks.log_end().0 { end } else { 0 }),
            wanted: AtomicU64::new(0),
            is_loading: AtomicBool::new(false),
            is_deleted: AtomicBool::new(false),
            is_sealed: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            has_reported_foreign: AtomicBool::new(false),
        });
        drop(log.set_derived_state(state.clone()));
        state
    }

    pub(super) fn tail(&self) -> MutexGuard<'_, Tail> {
        lock(&self.tail)
    }

    /// The table, advanced to the high watermark as far as the batches are known.
    pub(super) fn committed(&self) -> MutexGuard<'_, Committed> {
        let mut committed = lock(&self.committed);
        self.commit(&mut committed.table, self.marks.high_watermark().0);
        committed
    }

    /// As [`committed`](Self::committed), for the shard's thread. None while another thread has the lock.
    fn try_committed(&self) -> Option<MutexGuard<'_, Committed>> {
        let mut committed = match self.committed.try_lock() {
            Ok(committed) => committed,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => return None,
        };
        self.commit(&mut committed.table, self.marks.high_watermark().0);
        Some(committed)
    }

    pub(super) fn commit(&self, table: &mut Producers, end: u64) {
        if end > table.end() {
            let now_ms = self.clock.now_ms();
            let end = self.tail().drain(end, |it| {
                table.replay_committed(&it.header, it.offset, it.is_abort, it.seen_ms(now_ms))
            });
            table.commit_to(end);
            assert_eq!(table.end(), end, "the tail starts where the table ends");
        }
    }

    /// Continues from another table, and asks for a snapshot of it.
    pub(super) fn replace(&self, committed: &mut Committed, table: Producers) {
        self.tail().restart_at(table.end());
        self.removable.fetch_min(table.end(), Relaxed);
        self.wanted.store(table.end(), Relaxed);
        (committed.table, committed.received_in) = (table, None);
        committed.scans = AbortScans::default();
    }

    pub(in crate::partition) fn assign(&self, role: Role, seed: Option<ProducersSnapshot>) {
        let (mut committed, flushed) = (self.committed(), self.marks.flushed().0);
        // Whatever becomes of a seed, a snapshot should soon take its place.
        self.wanted.fetch_max(seed.is_some().into(), Relaxed);
        // After an unclean election or a repair, it may describe records that this log does not have.
        let mut seed = seed.filter(|it| it.end_offset <= flushed);
        if let Some(seed) = seed.take_if(|_| self.tail().end() == 0) {
            self.replace(&mut committed, Producers::restore(&seed));
        }
        (committed.assignments, committed.outgoing) = (committed.assignments + 1, None);
        committed.follows_in = None;
        self.applies_retention.store(matches!(role, Role::Leader(_)), Relaxed);
        (committed.role, committed.seed) = (role, seed.filter(|it| it.end_offset > self.tail().end()));
    }

    /// Whether the log has batches that are not accounted for.
    pub(super) fn is_behind(&self) -> bool {
        self.marks.flushed().0 > self.tail().end()
    }

    /// Whether the table reflects batches that the log lacks.
    pub(super) fn is_ahead(&self, committed: &Committed) -> bool {
        committed.table.end() > self.marks.log_end().0
    }

    /// Whether a restart would load a snapshot that is not true. No batch may be appended until then.
    pub(super) fn has_stale_snapshot(&self, committed: &Committed) -> bool {
        self.snapshots.is_some() && committed.saved.revision != committed.revision
    }

    /// A table for a new leader, with the batches that are not committed yet. None until it is loaded.
    pub(in crate::partition) fn fork(&self) -> Option<Arc<Mutex<Producers>>> {
        let mut committed = self.committed();
        if self.is_behind() || self.is_ahead(&committed) || self.has_stale_snapshot(&committed) {
            return None;
        }
        let (mut table, tail, now_ms) = (committed.table.fork(), self.tail(), self.clock.now_ms());
        tail.batches.iter().for_each(|it| table.replay(&it.header, it.offset, it.seen_ms(now_ms)));
        table.log_ends_at(tail.end());
        let table = Arc::new(Mutex::new(table));
        committed.forks.retain(|fork| fork.strong_count() > 0);
        committed.forks.push(Arc::downgrade(&table));
        Some(table)
    }

    /// Uses the table of a follower in `epoch`, if it ends at the high watermark.
    pub(in crate::partition) fn as_follower<T>(
        &self,
        epoch: LeaderEpoch,
        f: impl FnOnce(&mut Producers) -> T,
    ) -> Option<T> {
        let mut committed = self.at_high_watermark()?;
        (committed.follows_in == Some(epoch) && !self.is_deleted.load(Relaxed))
            .then(|| f(&mut committed.table))
    }

    /// None while the table lacks batches, or is a leader's snapshot that reaches further.
    fn at_high_watermark(&self) -> Option<MutexGuard<'_, Committed>> {
        let (before, committed) = (self.marks.high_watermark().0, self.committed());
        (before..=self.marks.high_watermark().0).contains(&committed.table.end()).then_some(committed)
    }

    pub(in crate::partition) fn has_met_corruption(&self) -> bool {
        self.committed().corrupt_since.is_some()
    }

    /// Whether the state no longer depends on a seed, as far as this node's disk is concerned.
    pub(in crate::partition) fn is_self_contained(&self) -> bool {
        let committed = self.committed();
        let is_saved = committed.saved.end >= self.wanted.load(Relaxed).min(committed.table.end());
        !self.is_behind() && (self.snapshots.is_none() || is_saved)
    }

    /// Whether a snapshot should be stored. With `is_eager`, any new batch is enough.
    pub(super) fn is_due(&self, is_eager: bool) -> bool {
        let committed = self.committed();
        let (saved, mut tail) = (committed.saved, self.tail());
        tail.batches.shrink_to_fit();
        let has_grown = tail.unsaved_bytes >= GROWTH_BYTES_MIN.max(GROWTH_PER_SNAPSHOT * saved.bytes);
        self.snapshots.is_some()
            && (committed.table.end() > saved.end || committed.has_shrunk)
            && (is_eager || has_grown || self.wanted.load(Relaxed) > saved.end)
    }

    /// Stores the snapshots of replicas on disk.
    ///
    /// Their records may go even if that fails, or a full disk could never be freed. The state is then exact
    /// in memory only, and stays due.
    pub(super) async fn save_all(states: &[&ReplicaState]) -> Result<(), ControlError> {
        let Some(snapshots) = states.iter().find_map(|state| state.snapshots.as_ref()) else { return Ok(()) };
        // Taken first, so that snapshots are stored in the order in which they are made.
        let mut writer = snapshots.writer().await;
        let (mut taken, mut changes) = (Vec::new(), Vec::new());
        for state in states.iter().filter(|state| !state.is_deleted.load(Relaxed)) {
            let committed = state.committed();
            let (snapshot, revision) = (committed.table.encode(), committed.revision);
            taken.push((state, Saved { revision, end: snapshot.end.0, bytes: snapshot.bytes.len() as u64 }));
            changes.push((state.log.clone(), snapshot));
        }
        let written = writer.write(changes).await;
        for (state, saved) in taken {
            let mut committed = state.committed();
            if committed.revision == saved.revision {
                assert!(saved.end <= committed.table.end(), "a table moves back only with a new revision");
                state.removable.store(saved.end, Relaxed);
            }
            if written.is_ok() {
                (committed.saved, committed.has_shrunk, state.tail().unsaved_bytes) = (saved, false, 0);
            }
        }
        written
    }

    /// Takes a batch that the shard is writing.
    fn report(&self, offsets: Range<Offset>, body: &[u8], arrived_ms: Option<i64>) {
        let mut tail = self.tail();
        tail.report(offsets.start.0..offsets.end.0, body, arrived_ms);
        let end = self.marks.high_watermark().0;
        let is_due = tail.batches.get(COMMIT_BATCHES - 1).is_some_and(|it| it.offset < end);
        drop(tail);
        if is_due && let Ok(mut committed) = self.committed.try_lock() {
            self.commit(&mut committed.table, end);
        }
    }

    /// Makes the records before `end` removable, without the object store.
    async fn cover(&self, end: u64) -> bool {
        if self.snapshots.is_none() || end <= self.removable.load(Relaxed).max(self.marks.local_start().0) {
            return true;
        }
        self.wanted.fetch_max(end.min(self.marks.high_watermark().0), Relaxed);
        if self.may_read() {
            // It is enough if the read gets to `end`.
            let _ = self.read_local().await;
        }
        if self.committed().table.end() >= end {
            // The background task retries, and reports a failure.
            let _ = ReplicaState::save_all(&[self]).await;
        }
        end <= self.removable.load(Relaxed)
    }
}

pub(super) fn decode(log: &Partition, snapshot: &StateSnapshot) -> Option<Producers> {
    let report = |error| tracing::error!(partition = log.name(), %error, "ignoring a producer snapshot");
    Producers::decode(snapshot).map_err(report).ok()
}

impl DerivedState for ReplicaState {
    fn appended(&self, offsets: Range<Offset>, body: &[u8]) {
        self.report(offsets, body, None);
    }

    fn copied(&self, offsets: Range<Offset>, body: &[u8], original: &thalweg::internal::record::BatchHeader) {
        self.report(offsets, body, Some(arrived_ms(original)));
    }

    fn truncated(&self, end: Offset) {
        self.tail().truncate(end.0);
    }

    fn deleted(&self) {
        self.is_deleted.store(true, Relaxed);
    }

    fn removable_to(&self, wanted: Offset) -> Offset {
        let Some(snapshots) = &self.snapshots else { return wanted };
        let removable = self.removable.load(Relaxed);
        if wanted.0 > removable && self.wanted.fetch_max(wanted.0, Relaxed) < wanted.0 {
            snapshots.wanted.notify_one();
        }
        Offset(removable)
    }

    fn allows_retention(&self) -> bool {
        self.applies_retention.load(Relaxed)
    }

    fn first_open(&self) -> Option<Offset> {
        // The shard must not wait for the lock, so retention waits for its next pass.
        let Some(committed) = self.try_committed() else { return Some(Offset(0)) };
        committed.table.first_open()?;
        // A marker that is not committed counts too. Its outcome is final, and followers with full disks may
        // have no space for it until retention has freed some.
        let ended = self.tail().producers_with_markers();
        committed.table.first_open_except(|producer| ended.contains(&producer))
    }

    fn marker_effect(&self, body: &[u8]) -> Option<MarkerEffect> {
        let is_marker = |it: &BatchHeader| it.is_control() && !planted(Planted::MarkersLackReserve);
        let producer = BatchHeader::read(body).ok().filter(is_marker)?.producer_id;
        // A marker that is refused because another thread has the lock is sent again.
        let is_open = self.try_committed().is_some_and(|committed| match self.tail().last_of(producer) {
            Some(last) => last.is_transactional() && !last.is_control(),
            None => committed.table.has_open(producer),
        });
        Some(if is_open { MarkerEffect::EndsRecords } else { MarkerEffect::Nothing })
    }

    fn save(&self, end: Offset) -> BoxFuture<'_, bool> {
        Box::pin(self.cover(end.0))
    }

    fn snapshot(&self) -> Option<StateSnapshot> {
        let snapshot = self.at_high_watermark()?.table.encode();
        Some(if planted(Planted::NoAbortIndex) { split_snapshot(&snapshot).1 } else { snapshot })
    }
}
