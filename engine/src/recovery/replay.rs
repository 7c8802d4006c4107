//! Builds a shard's in-memory state from its manifest, segments and WAL.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use rustc_hash::FxHashMap;
use thalweg_io::{BLOCK, Region};

use crate::config::sizes::Sizes;
use crate::files::names::file_path;
use crate::ids::{FileNumber, GroupNumber, Offset, PartitionId, WalSequence};
use crate::manifest::{Change, Loaded, Manifest, ReplicaChange, StoredManifest, TieredPrefix, manifest_name};
use crate::planted::{Planted, planted};
use crate::recovery::indexes::FoundRuns;
use crate::recovery::recover::{RecoverError, ShardPlace};
use crate::recovery::segments::add_segments;
use crate::recovery::truncations::Truncations;
use crate::segment::Run;
use crate::state::State;
use crate::state::backup::BackupState;
use crate::state::cache::TailCache;
use crate::state::derived::DerivedStates;
use crate::state::erasure::Erasure;
use crate::state::failures::Failures;
use crate::state::partitions::Partitions;
use crate::state::preparation::Preparation;
use crate::state::removal::Indexes;
use crate::state::replica::ReplicaState;
use crate::state::scattered::Scattered;
use crate::state::segments::Segments;
use crate::wal::control::Control;
use crate::wal::life::Life;
use crate::wal::replica::ReplicaControl;
use crate::wal::ring::{SpareFile, WalFile, WalRing};
use crate::wal::scan::{FoundGroup, Scan, Witnessed};

/// The contents of a segment's footer.
#[derive(Clone)]
pub(crate) struct FoundSegment {
    pub file: FileNumber,
    /// When the segment was created, ms since the Unix epoch.
    pub created_ms: i64,
    pub runs: Vec<Run>,
}

/// Everything that was read from a shard's files.
pub(crate) struct Found<'a> {
    pub place: &'a ShardPlace,
    pub loaded: &'a StoredManifest,
    pub scan: &'a Scan,
    pub runs: &'a FoundRuns,
    pub sizes: &'a Sizes,
    /// Whether the WAL was cut, so that new groups go into a fresh file.
    pub cut: bool,
}

/// Checks that a shard's files are consistent, as opening it would. Returns the number of partitions.
///
/// # Errors
/// [`RecoverError::Damaged`].
pub(crate) fn check_files(
    place: &ShardPlace,
    loaded: &StoredManifest,
    scan: &Scan,
    footers: Vec<FoundSegment>,
) -> Result<u64, RecoverError> {
    check_revision(place, loaded, scan)?;
    let (runs, sizes) = (&FoundRuns::of_footers(footers), &Sizes::default());
    let found = Found { place, loaded, scan, runs, sizes, cut: false };
    let region =
        Region::new(BLOCK, 1).map_err(|source| RecoverError::Io { path: place.dir.clone(), source })?;
    let (state, _) = found.replay(region)?;
    check_coverage(place, &state)?;
    Ok(state.partitions.len() as u64)
}

/// Checks that the manifest has not lost its last edits. Each group records the revision at its write.
///
/// # Errors
/// [`RecoverError::Damaged`].
pub(crate) fn check_revision(place: &ShardPlace, loaded: &Loaded, scan: &Scan) -> Result<(), RecoverError> {
    check_witnessed(place, loaded, scan.revision)
}

/// As [`check_revision`], for one group.
pub(super) fn check_witnessed(
    place: &ShardPlace,
    loaded: &Loaded,
    witnessed: Option<Witnessed>,
) -> Result<(), RecoverError> {
    let known = loaded.manifest.revision;
    if let Some(witnessed) = witnessed
        && witnessed.revision > known
    {
        let Witnessed { revision, said_by, file, position } = witnessed;
        return Err(RecoverError::Damaged {
            path: place.dir.join(manifest_name(loaded.generation)),
            position: loaded.end,
            reason: format!(
                "ends at revision {known}, but group {said_by} (file {:016x}, byte {position}) was written \
                 under revision {revision}",
                file.0
            ),
        });
    }
    Ok(())
}

impl Found<'_> {
    /// Builds the state from manifest, segments and groups.
    pub(crate) fn replay(&self, region: Arc<Region>) -> Result<(State, u64), RecoverError> {
        let mut state = sealed_state(self.place, self.loaded, self.runs, self.sizes, region);
        state.wal.next_sequence = state.wal.next_sequence.max(WalSequence(self.scan.last_sequence.0 + 1));
        self.add_wal_files(&mut state);
        let (mut last, truncations) = (None, Truncations::collect(&self.scan.groups));
        let forgotten = usize::from(planted(Planted::LastGroupForgotten));
        for group in self.scan.groups.iter().take(self.scan.groups.len().saturating_sub(forgotten)) {
            replay_group(self.place, &mut state, self.scan.files[group.file].number, group, &truncations)?;
            last = Some(group);
        }
        self.finish_replicas(&mut state);
        if let Some(group) = last {
            state.wal.previous = group.header.crc;
            let number = group.header.number;
            state.wal.next_group = if planted(Planted::GroupNumberReused) { number } else { number.next() };
            state.wal.durable = group.header.number;
        } else if planted(Planted::PreviousFromStaleFile) {
            state.wal.previous = self.scan.live().next().map_or(0, |(_, _, header)| header.previous);
        } else {
            // A file that was started before a cut may still exist, with a different first group.
            let next = self.scan.live().filter(|(_, _, header)| header.first_group == state.wal.next_group);
            state.wal.previous = next.last().map_or(0, |(_, _, header)| header.previous);
        }
        if planted(Planted::OffsetsReused) {
            state.partitions.iter_mut().for_each(|(_, partition)| partition.log_end = partition.sealed_end());
        }
        Ok((state, self.scan.groups.len() as u64))
    }

    /// Gives each replica its lowest safe high watermark, and queues epoch tables that the manifest lacks.
    fn finish_replicas(&self, state: &mut State) {
        for (id, partition) in state.partitions.iter_mut() {
            let Some(replica) = partition.replica.take() else { continue };
            if self.loaded.manifest.epochs.get(&id) != Some(&replica.epochs) {
                let epochs = replica.epochs.clone();
                state.replica_changes.push(ReplicaChange::Replica { partition: id, epochs });
            }
            let replica = partition.replica.insert(ReplicaState::new(partition.compacted_to, replica.epochs));
            replica.is_watermark_unknown = partition.flushed > partition.log_start;
        }
    }

    /// Adds the scanned files to the ring: live ones in order of use, with the last one active.
    fn add_wal_files(&self, state: &mut State) {
        let mut ends: BTreeMap<usize, (u64, i64)> = BTreeMap::new();
        for group in &self.scan.groups {
            let entry = ends.entry(group.file).or_insert((0, group.header.written_ms));
            entry.0 = group.end;
        }
        let last_live = self.scan.live().map(|(index, ..)| index).max().unwrap_or(0);
        for (index, found) in self.scan.files.iter().enumerate() {
            if !self.loaded.manifest.wal_files.contains(&found.number) {
                continue; // a torn write to a file that has left the ring since
            }
            let (whole, listed) = (found.len >= found.listed_len, found.listed_len);
            let header = match &found.life {
                // The whole file lies after a cut, made now or by an earlier recovery, so it is free. In the
                // latter case, it starts at a later group than the next file does.
                Life::Live(_) if whole && !ends.contains_key(&index) && (self.cut || index < last_live) => {
                    state.wal.spares.push_back(SpareFile::filled(found.number, found.id, listed));
                    continue;
                }
                Life::Live(header) => *header,
                // A headerless file is a generation whose first write was torn, so it is free too.
                Life::Headless(_) | Life::Spare => {
                    state.wal.spares.push_back(SpareFile::filled(found.number, found.id, listed));
                    continue;
                }
            };
            let (position, since_ms) = ends.get(&index).copied().unwrap_or((BLOCK as u64, header.started_ms));
            let file = WalFile::found(found.number, found.id, &header, found.len, listed);
            let file = WalFile { position, since_ms, ..file };
            if let Some(before) = state.wal.active.replace(file) {
                state.wal.full.push_back(before);
            }
        }
        // A file that was extended or truncated can't remain the active one.
        if let Some(active) = state.wal.active.take_if(|active| active.is_resized) {
            state.wal.full.push_back(active);
        }
    }
}

fn empty_ring(place: &ShardPlace, manifest: &Manifest) -> WalRing {
    WalRing {
        shard: place.shard,
        directory: place.superblock.directory,
        file_bytes: place.superblock.wal_file_bytes,
        sizing: Default::default(),
        growth: Default::default(),
        active: None,
        full: VecDeque::new(),
        spares: VecDeque::new(),
        filling: None,
        large_bytes: u64::MAX,
        retiring: Vec::new(),
        next_sequence: WalSequence(last_before(manifest.floor).0 + 1),
        next_group: manifest.floor_group,
        previous: 0,
        durable: GroupNumber(manifest.floor_group.0.saturating_sub(1)),
    }
}

/// The state of a shard without partitions and files.
pub(crate) fn empty_state(
    place: &ShardPlace,
    manifest: &Manifest,
    sizes: &Sizes,
    region: Arc<Region>,
) -> State {
    State {
        shard: place.shard,
        partitions: Partitions::default(),
        wal: empty_ring(place, manifest),
        cache: TailCache::new(region),
        preparation: Preparation::default(),
        arrivals: VecDeque::new(),
        arrival_bytes: 0,
        may_have_accepted: false,
        early: Default::default(),
        appenders: Default::default(),
        open_batches: Vec::new(),
        waiting: FxHashMap::default(),
        waiting_count: 0,
        deferred_fetches: Vec::new(),
        disk_queue: VecDeque::new(),
        disk_fetches: 0,
        segments: Segments::new(sizes.clone()),
        indexes: Indexes::default(),
        scattered: Scattered::default(),
        remote_ranges: FxHashMap::default(),
        prefixes: manifest.prefixes.iter().map(|(id, prefix)| (*id, *prefix)).collect(),
        backlog: None,
        remote_log: None,
        archive: None,
        compaction: FxHashMap::default(),
        triggers: FxHashMap::default(),
        clock: Default::default(),
        created_ms: place.superblock.created_ms,
        derived: DerivedStates::default(),
        catalog: Vec::new(),
        replica_changes: Vec::new(),
        has_replicas: false,
        feeds: Vec::new(),
        shared: None,
        view: None,
        next_partition: manifest.next_partition,
        next_file: manifest.next_file,
        lingering: Vec::new(),
        left_over: Vec::new(),
        quarantined: Vec::new(),
        erasure: Erasure::default(),
        backup: BackupState::default(),
        halted: None,
        out_of_space: false,
        lacks_headroom: false,
        borrows_reserve: false,
        failures: Failures::default(),
        roll_wanted: false,
        ending: Default::default(),
    }
}

/// The state that the manifest and the segments give, without the WAL.
pub(super) fn sealed_state(
    place: &ShardPlace,
    loaded: &StoredManifest,
    runs: &FoundRuns,
    sizes: &Sizes,
    region: Arc<Region>,
) -> State {
    let mut state = empty_state(place, &loaded.manifest, sizes, region);
    for (id, meta) in &loaded.manifest.partitions {
        state.partitions.insert(*id, meta.name.clone(), *meta.config, meta.log_start);
        if let Some(partition) = state.partitions.get_mut(*id) {
            partition.tombstones_end = meta.tombstones_end;
            partition.note_clean_to(meta.tombstones_end);
        }
    }
    for (id, epochs) in &loaded.manifest.epochs {
        if let Some(partition) = state.partitions.get_mut(*id) {
            partition.replica = Some(ReplicaState::new(Offset(0), epochs.clone()));
            state.has_replicas = true;
        }
    }
    add_segments(&mut state, loaded, runs);
    for (_, partition) in state.partitions.iter_mut() {
        let end = partition.sealed_end();
        (partition.flushed, partition.log_end) = (end, end);
    }
    state
}

fn created_partition(control: &Control) -> Option<PartitionId> {
    if let Control::Create { partition, .. } = control { Some(*partition) } else { None }
}

/// Applies a group of the WAL file `number`, which must be in the state's ring.
pub(super) fn replay_group(
    place: &ShardPlace,
    state: &mut State,
    number: FileNumber,
    group: &FoundGroup,
    truncations: &Truncations,
) -> Result<(), RecoverError> {
    let damaged = |reason: String| RecoverError::Damaged {
        path: file_path(&place.dir, number),
        position: group.header.position,
        reason,
    };
    let sequence = group.header.sequence;
    let mut last_atomic = 0;
    for control in &group.controls {
        if let Control::Joint { transaction, .. } = control {
            last_atomic = last_atomic.max(*transaction);
        }
        replay_control(state, control, place.superblock.shards, group.header.written_ms);
    }
    group.replica_controls.iter().for_each(|control| replay_replica_control(state, *control));
    let files = state.wal.full.iter_mut().chain(&mut state.wal.active);
    let Some(file) = files.into_iter().find(|file| file.sequence == sequence) else {
        return Err(damaged("the group's file is not in the ring".into()));
    };
    file.last_atomic = file.last_atomic.max(last_atomic);
    file.created.extend(group.controls.iter().filter_map(created_partition));
    for placed in &group.placed {
        file.batch_bytes += u64::from(placed.len);
        file.batches += 1;
        let Some(partition) = state.partitions.get_mut(placed.partition) else {
            if placed.partition < state.next_partition {
                continue; // deleted since
            }
            return Err(damaged(format!(
                "holds records of partition {}, which was never created",
                placed.partition
            )));
        };
        let remainder = truncations.remainder(group.header.number, placed);
        file.has_truncated |= remainder.is_none_or(|it| it.span < placed.span);
        let Some(placed) = &remainder else { continue };
        if let Some(replica) = &mut partition.replica {
            replica.epochs.record(placed.epoch, placed.base_offset);
        }
        let end = placed.base_offset.plus(u64::from(placed.span));
        if end <= partition.sealed_end() {
            continue; // sealed before the crash; the floor had not moved yet
        }
        // The log start offset may lie inside the first batch that is kept.
        let first = partition.tail.is_empty() && partition.log_end == partition.log_start;
        if placed.base_offset != partition.log_end && !(first && placed.base_offset < partition.log_start) {
            return Err(damaged(format!(
                "partition {}: records {}..{end} follow {}",
                placed.partition, placed.base_offset, partition.log_end
            )));
        }
        partition.push_tail(placed);
        (partition.flushed, partition.log_end) = (end, end);
        if partition.touched != sequence {
            partition.touched = sequence;
            file.touched.push(placed.partition);
            file.seal_within(partition.config.segment_age_max_ms, group.header.written_ms);
        }
    }
    Ok(())
}

/// Checks that every offset from the log start to the log end is in a segment or in the WAL.
pub(super) fn check_coverage(place: &ShardPlace, state: &State) -> Result<(), RecoverError> {
    for (id, partition) in state.partitions.iter() {
        let mut next = partition.log_start;
        let missing = |next: Offset| RecoverError::Damaged {
            path: place.dir.clone(),
            position: 0,
            reason: format!("partition {id} ({}): records from offset {next} on are missing", partition.name),
        };
        for run in partition.runs.iter() {
            if run.base_offset > next {
                return Err(missing(next));
            }
            next = next.max(run.end_offset);
        }
        for entry in &partition.tail {
            if entry.base_offset > next {
                return Err(missing(next));
            }
            next = next.max(entry.end_offset());
        }
        if next > partition.log_end {
            return Err(missing(next));
        }
    }
    Ok(())
}

fn last_before(floor: WalSequence) -> WalSequence {
    WalSequence(floor.0.saturating_sub(1))
}

/// Every segment holds only batches from before the WAL, so a truncation applies to all runs.
fn replay_replica_control(state: &mut State, control: ReplicaControl) {
    match control {
        ReplicaControl::Replicate { partition } => state.replicate(partition),
        ReplicaControl::Truncate { partition, end } => {
            state.start_truncation(partition, end);
            state.finish_truncation(partition);
        }
    }
}

pub(super) fn replay_control(state: &mut State, control: &Control, shards: u16, written_ms: i64) {
    if let Control::TieredTrim { partition, prefix } = *control {
        state.add_prefix(partition, prefix);
    }
    match control {
        Control::Create { partition, config, name } => {
            if *partition < state.next_partition {
                return; // the manifest has it, or it was deleted since
            }
            if !planted(Planted::PartitionIdReused) {
                state.next_partition = PartitionId(partition.0.saturating_add(u32::from(shards)));
            }
            let name: Arc<str> = name.as_str().into();
            state.partitions.insert(*partition, name.clone(), *config, Offset(0));
            state.catalog.push(Change::NextPartition(state.next_partition));
            state.catalog.push(Change::PartitionCreated {
                partition: *partition,
                config: *config,
                log_start: Offset(0),
                name,
            });
        }
        Control::Delete { partition } => {
            if state.remove_partition(*partition) {
                state.catalog.push(Change::PartitionDeleted(*partition));
            }
        }
        Control::Trim { partition, log_start }
        | Control::TieredTrim { partition, prefix: TieredPrefix { end: log_start, .. } } => {
            let Some(known) = state.partitions.get_mut(*partition) else { return };
            if *log_start > known.log_start {
                let before = std::mem::replace(&mut known.log_start, *log_start);
                let end = known.log_end.max(*log_start);
                (known.flushed, known.log_end) = (end, end);
                let (partition, log_start) = (*partition, *log_start);
                state.catalog.push(Change::Trimmed { partition, log_start });
                state.release_trimmed_runs(partition, before);
            }
        }
        Control::Configure { partition, config } => {
            if state.partitions.get(*partition).is_some_and(|known| *known.config != *config) {
                state.configure(*partition, *config, written_ms);
                state.catalog.push(Change::Configured { partition: *partition, config: *config });
            }
        }
        Control::Joint { .. } => {}
    }
}
