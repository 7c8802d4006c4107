//! Repairs a corrupt data directory so that it opens again. Readable records keep their offsets. Lost records
//! are reported, and their offsets stay empty for ever. Replaced files are moved to quarantine.
//!
//! An offset that may have been acknowledged is never reused. If a partition's end is unknown, its next
//! offset skips every offset that the missing bytes could have held.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use futures_util::future::LocalBoxFuture;
use serde::Serialize;
use thalweg_io::{Backend, Op, OpenMode, Reactor, small_file};

use crate::files::names::{REPAIRED_NAME, file_path};
use crate::ids::{FileNumber, GroupNumber, Offset, PartitionId, ShardId};
use crate::inspect::catalog::{atomics, plan_catalog};
use crate::inspect::ledger::Ledger;
use crate::inspect::patch::Patch;
use crate::inspect::remains::Remains;
use crate::inspect::replicas::{RepairedReplicas, live_part};
use crate::inspect::salvage::{Pool, Saved};
use crate::inspect::segments::{Range, examine, salvage};
use crate::inspect::{Access, InspectError, open, read_superblock, read_wal};
use crate::manifest::{Change, Edit, ReplicaChange, SegmentKind, StoredManifest, load_stored};
use crate::recovery::recover::{ShardPlace, wal_identity};
use crate::recovery::replay::check_revision;
use crate::segment::Run;
use crate::wal::decide::{Decision, decide};
use crate::wal::life::{WalIdentity, read_file, strays};
use crate::wal::scan::Scan;

/// A repair never skips past this offset, so that later offsets cannot overflow.
const OFFSET_END: Offset = Offset(1 << 62);

/// Records that can't be read any more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Lost {
    /// The partition.
    pub partition: PartitionId,
    /// The partition's name.
    pub name: String,
    /// First offset lost.
    pub from: Offset,
    /// The offset after the last lost record. `None` if unknown: all records from `from` on may then be lost,
    /// but it is also possible that there were none.
    pub end: Option<Offset>,
    /// The offset that the next record gets, if `end` is unknown. Every offset that may have been assigned is
    /// below it, and the skipped offsets stay empty.
    pub next_offset: Option<Offset>,
}

/// One change that a repair made, or would make.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Repaired {
    /// The file.
    pub path: PathBuf,
    /// What is wrong with the file, and how it is repaired.
    pub what: String,
}

/// What a repair does, or did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RepairReport {
    /// Whether the repair was applied, rather than only planned.
    pub applied: bool,
    /// The changes. Empty if nothing needs repair.
    pub repairs: Vec<Repaired>,
    /// Records that are lost, or may be. Their offsets stay empty.
    pub lost: Vec<Lost>,
    /// Bytes of the log that are missing, and whose contents are unknown.
    pub missing_bytes: u64,
}

impl RepairReport {
    /// Whether it is certain that every acknowledged record is still there.
    #[must_use]
    pub fn is_lossless(&self) -> bool {
        self.lost.is_empty() && self.missing_bytes == 0
    }
}

/// When a repair last gave up records in a data directory, ms since the Unix epoch.
///
/// # Errors
/// An I/O error.
pub fn repaired_ms(data_dir: &Path) -> io::Result<Option<i64>> {
    match small_file::read(data_dir, REPAIRED_NAME) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => String::from_utf8_lossy(&read?).trim_end().parse().map(Some).map_err(io::Error::other),
    }
}

/// Plans a repair of the data directory at `data_dir`, and applies it if `apply` is set.
///
/// # Errors
/// [`InspectError`]; [`InspectError::Superblock`] and [`InspectError::Manifest`] for corruption that needs a
/// backup.
pub fn repair(data_dir: &Path, apply: bool) -> Result<RepairReport, InspectError> {
    let (_lock, reactor) = open(data_dir, if apply { Access::Change } else { Access::Look })?;
    let report = reactor.block_on(repair_boxed(&reactor, apply))?;
    if apply && !report.is_lossless() {
        let recorded =
            small_file::replace(data_dir, REPAIRED_NAME, format!("{}\n", reactor.wall_ms()).as_bytes());
        if let Err(error) = recorded {
            tracing::warn!(%error, "could not record the repair; move the earlier backups away");
        }
    }
    Ok(report)
}

/// Like [`repair`], but on a backend that the caller provides.
///
/// # Errors
/// As [`repair`].
pub async fn repair_on<B: Backend>(reactor: &Reactor<B>, apply: bool) -> Result<RepairReport, InspectError> {
    repair_boxed(&reactor.erased(), apply).await
}

fn repair_boxed(reactor: &Reactor, apply: bool) -> LocalBoxFuture<'_, Result<RepairReport, InspectError>> {
    Box::pin(repair_shards(reactor, apply))
}

async fn repair_shards(reactor: &Reactor, apply: bool) -> Result<RepairReport, InspectError> {
    let superblock = read_superblock(reactor).await?;
    let mut report = RepairReport { applied: apply, ..RepairReport::default() };
    let mut works = Vec::new();
    for shard in 0..superblock.shards {
        let place = ShardPlace::new(ShardId(shard), superblock);
        let mode = if apply { OpenMode::ReadWrite } else { OpenMode::Read };
        let loaded = load_stored(reactor, &place.dir, place.shard, superblock.directory, mode).await;
        let loaded = loaded.map_err(InspectError::Manifest)?;
        works.push(Work::find(reactor, place, loaded).await?);
    }
    // No shard may drop its part of an atomic append just because another shard's part is unreadable.
    let last_atomic = works.iter().map(|work| work.last_atomic).max().unwrap_or(0);
    for work in &mut works {
        work.plan(&mut report);
        if apply && !work.is_empty() {
            work.apply(last_atomic).await?;
        }
        report.repairs.append(&mut work.repairs);
    }
    Ok(report)
}

/// The error for a file that cannot be opened. It may be intact, so only the operator may discard it.
fn unopened(path: PathBuf, error: &io::Error) -> InspectError {
    let remedy = "nothing was changed; make the file readable, or move it away to give up its records";
    InspectError::Io { path, source: io::Error::new(error.kind(), format!("{error}: {remedy}")) }
}

/// The repair of one shard.
pub(super) struct Work<'a> {
    pub reactor: &'a Reactor,
    pub place: ShardPlace,
    pub loaded: StoredManifest,
    pub scan: Scan,
    pub wal_damaged: bool,
    has_lost_an_edit: bool,
    replicas: RepairedReplicas,
    pub damaged_segments: Vec<FileNumber>,
    /// Higher than the number of every WAL file and stray file on disk.
    pub next_file: FileNumber,
    /// The last group that can be read.
    pub last_group: GroupNumber,
    /// The highest atomic append id in the WAL.
    last_atomic: u64,
    /// The runs of corrupt segments whose footers are intact. They show which offsets those segments covered.
    covered: Vec<Run>,
    /// Offset ranges of those runs where a gap is not a loss, for example because of compaction.
    accounted: Vec<Range>,
    /// The runs of the intact segments.
    runs: BTreeMap<PartitionId, Vec<Run>>,
    /// Bytes missing from corrupt segments, and the partitions they belong to, if known.
    missing: Vec<(u64, Option<BTreeSet<PartitionId>>)>,
    pool: Pool,
    remains: Remains,
    pub repairs: Vec<Repaired>,
    pub patches: Vec<Patch>,
    pub catalog: Vec<Change>,
    pub replica_changes: Vec<ReplicaChange>,
    /// The contents of the segments, before the WAL's truncations are applied.
    sealed: Vec<Sealed>,
}

/// What was found in one segment.
struct Sealed {
    file: FileNumber,
    runs: Vec<Run>,
    /// For a segment that is replaced: its readable batches, and the ranges where a gap is not a loss.
    salvaged: Option<(Pool, Vec<Range>)>,
}

impl<'a> Work<'a> {
    async fn find(
        reactor: &'a Reactor,
        place: ShardPlace,
        loaded: StoredManifest,
    ) -> Result<Work<'a>, InspectError> {
        let io = |source| InspectError::Io { path: place.dir.clone(), source };
        let manifest = &loaded.manifest;
        let identity = wal_identity(&place, manifest);
        let strays = strays(reactor, &place.dir, |file| manifest.knows(file)).await.map_err(io)?;
        let (scan, gone) = read_wal(reactor, &place, manifest, &strays).await.map_err(io)?;
        let files = scan.files.iter().map(|file| file.number).chain(strays.iter().copied());
        let next_file = files.max().map_or(FileNumber(0), |last| FileNumber(last.0.saturating_add(1)));
        let mut work = Work {
            reactor,
            place,
            loaded,
            scan,
            wal_damaged: false,
            has_lost_an_edit: false,
            replicas: RepairedReplicas::default(),
            damaged_segments: Vec::new(),
            next_file,
            last_group: GroupNumber(0),
            last_atomic: 0,
            covered: Vec::new(),
            accounted: Vec::new(),
            runs: BTreeMap::new(),
            missing: Vec::new(),
            pool: Pool::default(),
            remains: Remains::default(),
            repairs: Vec::new(),
            patches: Vec::new(),
            catalog: Vec::new(),
            replica_changes: Vec::new(),
            sealed: Vec::new(),
        };
        work.find_segments().await?;
        let found = work.find_wal(&gone, &identity).await;
        found.map_err(|source| InspectError::Io { path: work.place.dir.clone(), source })?;
        if work.wal_damaged {
            let checked = work.remains.check_against(&work.scan);
            checked.map_err(|source| InspectError::Io { path: work.place.dir.clone(), source })?;
            work.find_strays(&strays).await?;
        }
        work.gather();
        Ok(work)
    }

    /// Combines the contents of the segments and the WAL, leaving out truncated batches.
    fn gather(&mut self) {
        let stored = &self.loaded.manifest;
        let replicas = RepairedReplicas::new(stored, &self.remains);
        // Every intact batch in the WAL goes to a segment, whether before or after the corruption.
        self.pool.add_wal(&self.remains, &replicas);
        for Sealed { file, runs, salvaged } in std::mem::take(&mut self.sealed) {
            // When the manifest dropped a segment, it also dropped the record of its truncations.
            let is_dropped = !self.loaded.manifest.segments.contains_key(&file) && !self.has_lost_an_edit;
            let clip = |partition| match is_dropped && replicas.has(partition) {
                true => Some(Offset(0)),
                false => replicas.clip(stored, file, partition),
            };
            let live = runs.iter().filter_map(|run| live_part(run, clip(run.partition)));
            let Some((mut pool, accounted)) = salvaged else {
                live.for_each(|run| self.runs.entry(run.partition).or_default().push(run));
                self.replica_changes.extend(runs.iter().filter_map(
                    |&Run { partition, end_offset, .. }| {
                        let end = clip(partition).filter(|end| *end < end_offset)?;
                        Some(ReplicaChange::Clipped { file, partition, end })
                    },
                ));
                continue;
            };
            self.covered.extend(live);
            for partition in pool.partitions() {
                pool.truncate(partition, clip(partition).unwrap_or(Offset(u64::MAX)));
            }
            self.pool.absorb(pool);
            self.accounted.extend(accounted.into_iter().filter_map(|(partition, from, end)| {
                let end = clip(partition).map_or(end, |clip| clip.min(end));
                (from < end).then_some((partition, from, end))
            }));
        }
        self.replica_changes.extend(replicas.changes());
        self.replicas = replicas;
    }

    async fn find_segments(&mut self) -> Result<(), InspectError> {
        for meta in self.loaded.manifest.segments.values().cloned().collect::<Vec<_>>() {
            let path = file_path(&self.place.dir, meta.file);
            let reason = match self.reactor.open(&path, OpenMode::Read).await {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(unopened(path, &error)),
                Err(error) => {
                    self.missing.push((meta.batch_bytes, None));
                    error.to_string()
                }
                Ok((file, len)) => {
                    let named = Some((&meta, &self.loaded.manifest));
                    let examined = examine(self.reactor, &self.place, named, file, len).await;
                    if let Some(error) = examined.host_error() {
                        let _ = self.reactor.run(Op::Close { file }).await;
                        return Err(unopened(path, &error));
                    }
                    let (flaws, footer) = (&examined.flaws, &examined.footer);
                    if flaws.is_empty()
                        && let Some(footer) = footer
                    {
                        self.sealed.push(Sealed {
                            file: meta.file,
                            runs: footer.runs.clone(),
                            salvaged: None,
                        });
                        let _ = self.reactor.run(Op::Close { file }).await;
                        continue;
                    }
                    let read = read_file(self.reactor, file, len).await;
                    let _ = self.reactor.run(Op::Close { file }).await;
                    let (bytes, _) = read.map_err(|error| unopened(path.clone(), &error))?;
                    let mut found = Pool::default();
                    let salvaged = salvage(&mut found, bytes, &examined, &meta);
                    // If each run has a salvaged partition, the missing bytes belong to those partitions.
                    let owners = found.partitions();
                    let all = owners.len() == meta.runs as usize && meta.kind != SegmentKind::Promoted;
                    self.missing.push((salvaged.missing, all.then_some(owners)));
                    let runs = footer.iter().flat_map(|footer| &footer.runs).copied().collect();
                    self.sealed.push(Sealed {
                        file: meta.file,
                        runs,
                        salvaged: Some((found, salvaged.accounted)),
                    });
                    examined.flaws.first().map_or_else(String::new, ToString::to_string)
                }
            };
            let what = format!("{reason}: replaced by a segment of the readable batches");
            self.repairs.push(Repaired { path, what });
            self.damaged_segments.push(meta.file);
        }
        Ok(())
    }

    async fn find_wal(&mut self, gone: &[FileNumber], identity: &WalIdentity) -> io::Result<()> {
        for number in gone {
            let path = file_path(&self.place.dir, *number);
            self.repairs.push(Repaired { path, what: "missing: removed from the WAL ring".into() });
        }
        let refused = match decide(&self.scan.tail) {
            Decision::Refuse(reason) => Some(reason),
            Decision::End | Decision::Cut { .. } => None,
        };
        let behind = check_revision(&self.place, &self.loaded, &self.scan).err();
        let behind = behind.map(|error| error.to_string());
        self.has_lost_an_edit = behind.is_some();
        let torn = refused.is_some() || !gone.is_empty();
        self.wal_damaged = torn || behind.is_some() || !self.damaged_segments.is_empty();
        if let Some(reason) = refused.or(behind) {
            let path = file_path(&self.place.dir, self.scan.tail.file);
            let what = format!("byte {}: {reason}; the readable batches are sealed", self.scan.tail.position);
            self.repairs.push(Repaired { path, what });
        }
        if torn {
            self.remains = Remains::read(self.reactor, &self.scan, gone, identity).await?;
        } else if self.wal_damaged {
            self.remains = Remains::read_clean(self.reactor, &self.scan, identity).await?;
        }
        for flaw in self.remains.flaws() {
            let path = file_path(&self.place.dir, flaw.file);
            let what = format!("byte {}: {}", flaw.position, flaw.reason);
            self.repairs.push(Repaired { path, what });
        }
        let scanned = self.scan.groups.iter().flat_map(|group| &group.controls);
        self.last_atomic = atomics(scanned).max(atomics(&self.remains.controls()));
        self.last_group = self.remains.groups().map(|group| group.header.number).max().unwrap_or_default();
        for file in &self.scan.files {
            let _ = self.reactor.run(Op::Close { file: file.id }).await;
        }
        Ok(())
    }

    /// Salvages segments that are not in the manifest, which may have lost the edit that added them.
    async fn find_strays(&mut self, strays: &[FileNumber]) -> Result<(), InspectError> {
        for number in strays {
            let path = file_path(&self.place.dir, *number);
            let opened = self.reactor.open(&path, OpenMode::Read).await;
            let (file, len) = opened.map_err(|error| unopened(path.clone(), &error))?;
            let examined = examine(self.reactor, &self.place, None, file, len).await;
            if let Some(error) = examined.host_error() {
                return Err(unopened(path, &error));
            }
            if let Some(footer) = &examined.footer {
                let read = read_file(self.reactor, file, len).await;
                let (bytes, _) = read.map_err(|error| unopened(path, &error))?;
                let mut found = Pool::default();
                let accounted = found.search_entries(bytes, footer);
                self.sealed.push(Sealed {
                    file: *number,
                    runs: footer.runs.clone(),
                    salvaged: Some((found, accounted)),
                });
            }
            let _ = self.reactor.run(Op::Close { file }).await;
        }
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.repairs.is_empty()
    }

    /// Finds the gaps in every partition, and the salvaged batches that fill them.
    fn plan(&mut self, report: &mut RepairReport) {
        if self.is_empty() {
            return;
        }
        let (shard, shards) = (self.place.shard, self.place.superblock.shards);
        let manifest = &self.loaded.manifest;
        self.catalog =
            plan_catalog(manifest, shard, shards, &self.remains.controls(), &self.pool.partitions());
        let mut after = manifest.clone();
        let edit = Edit { revision: after.revision + 1, snapshot: false, changes: self.catalog.clone() };
        if after.apply(&edit).is_err() {
            self.catalog.clear(); // changes that do not fit were never durable
        }
        let mut accounted: BTreeMap<PartitionId, Vec<&Range>> = BTreeMap::new();
        self.accounted.iter().for_each(|range| accounted.entry(range.0).or_default().push(range));
        let ledger = self.ledger();
        report.missing_bytes += ledger.missing_bytes();
        for (id, meta) in &after.partitions {
            let mut runs = self.runs.get(id).cloned().unwrap_or_default();
            runs.sort_unstable_by_key(|run| run.base_offset);
            let (end, more) = ledger.end(*id);
            let end = end.max(meta.log_start);
            let mut lost = Vec::new();
            let mut next = meta.log_start;
            let stops = runs.iter().map(|run| (run.base_offset, run.end_offset)).chain([(end, end)]);
            let before = self.patches.len();
            for (base, run_end) in stops {
                if base > next {
                    let batches = self.pool.between(*id, next, base, meta.log_start);
                    lost_between(&batches, next, base, &mut lost);
                    self.patches.push(Patch { partition: *id, base: next, end: base, batches });
                }
                next = next.max(run_end);
            }
            for range in accounted.get(id).into_iter().flatten() {
                lost = without(lost, range);
            }
            let (partition, name) = (*id, meta.name.to_string());
            report.lost.extend(lost.into_iter().map(|(from, end)| {
                let (name, end) = (name.clone(), Some(end));
                Lost { partition, name, from, end, next_offset: None }
            }));
            if more > 0 {
                // Extend a run past the last record, so that the skipped offsets are never reused.
                let past = next.plus(more).min(OFFSET_END).max(next);
                match self.patches[before..].last_mut().filter(|patch| patch.end == next) {
                    Some(patch) => patch.end = past,
                    None => {
                        self.patches.push(Patch { partition, base: next, end: past, batches: Vec::new() })
                    }
                }
                report.lost.push(Lost { partition, name, from: next, end: None, next_offset: Some(past) });
            }
        }
    }

    /// Works out the end offset of every partition.
    fn ledger(&self) -> Ledger {
        let mut ledger = Ledger::default();
        for (id, meta) in &self.loaded.manifest.partitions {
            ledger.reaches(*id, meta.log_start);
        }
        for run in self.runs.values().flatten().chain(&self.covered) {
            ledger.reaches(run.partition, run.end_offset);
        }
        self.missing.iter().for_each(|(bytes, owners)| ledger.miss(*bytes, owners.as_ref()));
        ledger.walk(&self.remains, &self.replicas);
        for (id, end) in self.pool.ends() {
            ledger.reaches(id, end);
        }
        ledger
    }
}

/// Adds to `lost` the parts of `[from, end)` that no batch covers.
fn lost_between(batches: &[Saved], from: Offset, end: Offset, lost: &mut Vec<(Offset, Offset)>) {
    let mut next = from;
    let stops = batches.iter().map(|saved| (saved.header.base_offset, saved.header.end_offset()));
    for (base, batch_end) in stops.chain([(end, end)]) {
        if base > next {
            lost.push((next, base));
        }
        next = next.max(batch_end);
    }
}

/// Subtracts `range` from the ranges in `lost`.
fn without(lost: Vec<(Offset, Offset)>, range: &Range) -> Vec<(Offset, Offset)> {
    let (_, start, stop) = *range;
    let rest = lost.into_iter().flat_map(|(from, end)| [(from, end.min(start)), (from.max(stop), end)]);
    rest.filter(|(from, end)| from < end).collect()
}
