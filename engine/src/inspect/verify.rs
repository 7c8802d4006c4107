//! Checks every checksum and invariant of a closed data directory, without changing it.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use futures_util::future::LocalBoxFuture;
use serde::Serialize;
use thalweg_io::{Backend, Op, OpenMode, Reactor};

use crate::files::names::{file_number, file_path};
use crate::files::reread;
use crate::ids::{FileNumber, ShardId};
use crate::inspect::catalog::plan_catalog;
use crate::inspect::remains::Remains;
use crate::inspect::segments::examine;
use crate::inspect::{Access, InspectError, Progress, open, read_superblock, read_wal};
use crate::manifest::{Change, Loaded, Manifest, ManifestError, SegmentMeta, load_stored, manifest_name};
use crate::record::{BatchKind, unpack};
use crate::recovery::open::{AtomicsOfShard, decide_atomics};
use crate::recovery::recover::{RecoverError, ShardPlace, atomics, dropped_from, wal_identity};
use crate::recovery::replay::{FoundSegment, check_files};
use crate::segment::{Origin, Run, read_trailer};
use crate::superblock::Superblock;
use crate::wal::control::Control;
use crate::wal::decide::{Decision, decide, dropped};
use crate::wal::group::{Placed, check_batches};
use crate::wal::life::strays;
use crate::wal::scan::Scan;

/// A problem that verification found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Damage {
    /// The file or directory.
    pub path: PathBuf,
    /// The byte position in the file.
    pub position: u64,
    /// What is wrong.
    pub reason: String,
    /// Whether the directory must be restored from a copy, because a repair cannot fix this problem.
    pub copy_needed: bool,
}

/// What a verification found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct VerifyReport {
    /// Files read.
    pub files: u64,
    /// Bytes read.
    pub bytes: u64,
    /// Segments found, including corrupt ones.
    pub segments: u64,
    /// Intact groups in the WAL.
    pub groups: u64,
    /// Intact batches in segments and in the WAL. A compressed unit counts once.
    pub batches: u64,
    /// The stored bytes of the batches in intact segments and in an intact WAL.
    pub batch_bytes: u64,
    /// The bytes of the same batches before compression.
    pub unpacked_bytes: u64,
    /// The number of partitions. If a manifest is corrupt, only those with records in segments count.
    pub partitions: u64,
    /// Incomplete writes and leftover files that opening would discard. They were never acknowledged.
    pub unfinished: Vec<Damage>,
    /// Corruption that prevents the log from opening, or a part of it from being read.
    pub damage: Vec<Damage>,
}

impl VerifyReport {
    /// Whether nothing is corrupt.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.damage.is_empty()
    }
}

/// Verifies the data directory at `data_dir`, and reports to `progress` as files are read.
///
/// # Errors
/// [`InspectError`] if the directory can't be read. Corruption is in the report, and is not an error.
pub fn verify(data_dir: &Path, progress: &mut dyn FnMut(&Progress)) -> Result<VerifyReport, InspectError> {
    let (_lock, reactor) = open(data_dir, Access::Look)?;
    reactor.block_on(verify_boxed(&reactor, progress))
}

/// Like [`verify`], but on a backend that the caller provides.
///
/// # Errors
/// As [`verify`].
pub async fn verify_on<B: Backend>(
    reactor: &Reactor<B>,
    progress: &mut dyn FnMut(&Progress),
) -> Result<VerifyReport, InspectError> {
    verify_boxed(&reactor.erased(), progress).await
}

fn verify_boxed<'a>(
    reactor: &'a Reactor,
    progress: &'a mut dyn FnMut(&Progress),
) -> LocalBoxFuture<'a, Result<VerifyReport, InspectError>> {
    Box::pin(verify_shards(reactor, progress))
}

async fn verify_shards(
    reactor: &Reactor,
    progress: &mut dyn FnMut(&Progress),
) -> Result<VerifyReport, InspectError> {
    let report = VerifyReport::default();
    let mut verifier = Verifier { reactor, progress, report, total: 0, atomics: Vec::new(), failure: None };
    let superblock = match read_superblock(reactor).await {
        Ok(superblock) => superblock,
        Err(InspectError::Superblock { path, reason }) => {
            let reason = format!("{reason}; the rest of the directory can't be checked without it");
            verifier.hopeless(path, 0, reason);
            return Ok(verifier.report);
        }
        Err(error) => return Err(error),
    };
    let places: Vec<_> =
        (0..superblock.shards).map(|shard| ShardPlace::new(ShardId(shard), superblock)).collect();
    for place in &places {
        for entry in reactor.list(&place.dir).await.unwrap_or_default() {
            verifier.total += entry.len;
        }
    }
    for place in places {
        verifier.shard(&superblock, place).await;
        verifier.failure.take().map_or(Ok(()), Err)?;
    }
    verifier.atomics();
    Ok(verifier.report)
}

struct Verifier<'a> {
    reactor: &'a Reactor,
    progress: &'a mut dyn FnMut(&Progress),
    report: VerifyReport,
    total: u64,
    /// Each shard's atomic appends, and the path of the file where its WAL ends.
    atomics: Vec<(AtomicsOfShard, PathBuf)>,
    /// The first error that says nothing about the data, and so leaves the report incomplete.
    failure: Option<InspectError>,
}

impl Verifier<'_> {
    fn damaged(&mut self, path: PathBuf, position: u64, reason: impl ToString) {
        let (reason, copy_needed) = (reason.to_string(), false);
        self.report.damage.push(Damage { path, position, reason, copy_needed });
    }

    fn unreadable(&mut self, path: PathBuf, source: io::Error) {
        match Origin::of(&source) {
            Origin::Host => _ = self.failure.get_or_insert(InspectError::Io { path, source }),
            Origin::Data | Origin::Device => self.damaged(path, 0, source),
        }
    }

    fn hopeless(&mut self, path: PathBuf, position: u64, reason: String) {
        self.report.damage.push(Damage { path, position, reason, copy_needed: true });
    }

    fn unfinished(&mut self, path: PathBuf, position: u64, reason: String) {
        self.report.unfinished.push(Damage { path, position, reason, copy_needed: false });
    }

    fn read(&mut self, path: PathBuf, bytes: u64) {
        self.report.files += 1;
        self.report.bytes += bytes;
        let (bytes_done, bytes_total) = (self.report.bytes, self.total);
        (self.progress)(&Progress { path, bytes_done, bytes_total });
    }

    fn count_bytes(&mut self, bytes: u64, unpacked_bytes: u64) {
        self.report.batch_bytes = self.report.batch_bytes.saturating_add(bytes);
        self.report.unpacked_bytes = self.report.unpacked_bytes.saturating_add(unpacked_bytes);
    }

    async fn shard(&mut self, superblock: &Superblock, place: ShardPlace) {
        let before = self.report.damage.len();
        let loaded =
            load_stored(self.reactor, &place.dir, place.shard, superblock.directory, OpenMode::Read).await;
        let loaded = match loaded {
            Ok(loaded) => loaded,
            Err(error) => return self.without_manifest(&place, error).await,
        };
        let path = place.dir.join(manifest_name(loaded.generation));
        self.read(path.clone(), loaded.end);
        if let Some((position, reason)) = &loaded.torn {
            self.unfinished(path, *position, format!("the last edit is incomplete: {reason}"));
        }
        let mut footers = Vec::new();
        for meta in loaded.manifest.segments.values() {
            if let Some(runs) = self.segment(&place, meta.file, Some((meta, &loaded.manifest))).await {
                footers.push(FoundSegment { file: meta.file, created_ms: 0, runs });
            }
        }
        let found = self.wal(&place, &loaded).await;
        self.strangers(&place, &loaded).await;
        let Some((scan, controls)) = found else {
            self.report.partitions += loaded.manifest.partitions.len() as u64;
            return;
        };
        let there = partitions(&loaded.manifest, place.shard, superblock.shards, &controls);
        let whole = self.report.damage.len() == before;
        let checked = if whole { check_files(&place, &loaded, &scan, footers) } else { Ok(there) };
        match checked {
            Ok(partitions) => self.report.partitions += partitions,
            Err(error) => {
                self.report.partitions += there;
                match error {
                    RecoverError::Damaged { path, position, reason } => self.damaged(path, position, reason),
                    error => self.damaged(place.dir.clone(), 0, error),
                }
            }
        }
    }

    /// Verifies a shard whose manifest cannot be loaded. Segments describe themselves, so they are still
    /// checked. The WAL is not, because only the manifest records where it starts.
    async fn without_manifest(&mut self, place: &ShardPlace, error: ManifestError) {
        let (path, position, reason) = match error {
            ManifestError::Damaged { path, position, reason } => (path, position, reason),
            ManifestError::Io { path, source } if source.kind() == io::ErrorKind::NotFound => {
                (path, 0, "there is no manifest".to_owned())
            }
            ManifestError::Io { path, source } if source.raw_os_error().is_some() => {
                return self.unreadable(path, source);
            }
            error => return self.damaged(place.dir.clone(), 0, error),
        };
        let reason =
            format!("{reason}; without it the WAL can't be read, and records may be missing unnoticed");
        self.hopeless(path, position, reason);
        let names = self.reactor.list(&place.dir).await.unwrap_or_default();
        let mut there = BTreeSet::new();
        for number in names.iter().filter_map(|entry| file_number(&entry.name)) {
            let Ok((file, len)) = self.reactor.open(&file_path(&place.dir, number), OpenMode::Read).await
            else {
                continue;
            };
            let segment = read_trailer(self.reactor, file, len).await.is_ok();
            let _ = self.reactor.run(Op::Close { file }).await;
            if segment {
                let runs = self.segment(place, number, None).await.unwrap_or_default();
                there.extend(runs.iter().map(|run| run.partition));
            }
        }
        self.report.partitions += there.len() as u64;
    }

    /// Reads a whole segment. Returns its runs if it is intact.
    async fn segment(
        &mut self,
        place: &ShardPlace,
        number: FileNumber,
        named: Option<(&SegmentMeta, &Manifest)>,
    ) -> Option<Vec<Run>> {
        let path = file_path(&place.dir, number);
        let (file, len) = match self.reactor.open(&path, OpenMode::Read).await {
            Ok(opened) => opened,
            Err(error) => {
                self.unreadable(path, error);
                return None;
            }
        };
        let examined = examine(self.reactor, place, named, file, len).await;
        let _ = self.reactor.run(Op::Close { file }).await;
        if let Some(error) = examined.host_error() {
            self.unreadable(path, error);
            return None;
        }
        self.read(path.clone(), len);
        self.report.segments += 1;
        self.report.batches += examined.batches;
        let whole = examined.flaws.is_empty();
        for flaw in examined.flaws {
            self.damaged(path.clone(), flaw.position, flaw.reason);
        }
        let runs = examined.footer.filter(|_| whole)?.runs;
        runs.iter().for_each(|run| self.count_bytes(run.bytes, run.unpacked_bytes()));
        Some(runs)
    }

    /// Reads the whole WAL, continuing past corruption. Also returns its partition table changes.
    async fn wal(&mut self, place: &ShardPlace, loaded: &Loaded) -> Option<(Scan, Vec<Control>)> {
        let manifest = &loaded.manifest;
        let strays = strays(self.reactor, &place.dir, |file| manifest.knows(file)).await.unwrap_or_default();
        let (scan, gone) = match read_wal(self.reactor, place, manifest, &strays).await {
            Ok(found) => found,
            Err(error) => {
                self.unreadable(place.dir.clone(), error);
                return None;
            }
        };
        self.read(place.dir.join("WAL"), scan.bytes);
        let (path, position) = (file_path(&place.dir, scan.tail.file), scan.tail.position);
        let found =
            AtomicsOfShard { shard: place.shard, found: atomics(&scan), resolved: manifest.joint_resolved };
        self.atomics.push((found, path.clone()));
        let decision = decide(&scan.tail);
        let mut controls: Vec<_> = scan.groups.iter().flat_map(|group| group.controls.clone()).collect();
        let refused = match decision {
            Decision::Refuse(ref reason) => Some(reason.clone()),
            Decision::Cut { .. } | Decision::End => {
                if let Some(dropped) = dropped(&decision, &scan.tail) {
                    self.unfinished(path.clone(), position, dropped);
                }
                None
            }
        };
        if refused.is_some() || !gone.is_empty() {
            let remains = Remains::read(self.reactor, &scan, &gone, &wal_identity(place, manifest)).await;
            let remains = remains.map_err(|error| self.unreadable(place.dir.clone(), error)).ok()?;
            controls = remains.controls();
            let flaws = remains.flaws();
            // A missing file that may have held groups is already in `flaws`. Report the other ones here.
            for file in gone.iter().filter(|file| flaws.iter().all(|flaw| flaw.file != **file)) {
                let reason = "the file is not there, and is part of the WAL";
                self.damaged(file_path(&place.dir, *file), 0, reason);
            }
            self.damaged_wal(place, &remains, refused.map(|reason| (path, position, reason)));
        } else {
            self.report.groups += scan.groups.len() as u64;
            for batch in scan.groups.iter().flat_map(|group| &group.placed) {
                self.report.batches += 1;
                self.count_bytes(batch.len.into(), batch.unpacked_len.into());
            }
            self.wal_units(place, &scan).await;
        }
        for file in &scan.files {
            let _ = self.reactor.run(Op::Close { file: file.id }).await;
        }
        Some((scan, controls))
    }

    /// Unpacks the units of an intact WAL. A repair goes by their checksums, which are valid.
    async fn wal_units(&mut self, place: &ShardPlace, scan: &Scan) {
        for group in scan.groups.iter().filter(|group| group.placed.iter().any(Placed::is_unit)) {
            let (file, start) = (&scan.files[group.file], group.header.position);
            let path = file_path(&place.dir, file.number);
            let bytes = match reread::read(self.reactor, file.id, start, group.header.len as usize).await {
                Ok(bytes) => bytes,
                Err(error) => return self.unreadable(path, error),
            };
            let checked = check_batches(&group.header, &bytes, |at, header| {
                if header.is_unit()
                    && let Err(error) = unpack(header, &bytes[at..at + header.len as usize])
                {
                    self.hopeless(path.clone(), start + at as u64, error.to_string());
                }
            });
            if let Err(error) = checked {
                self.damaged(path, start, error);
            }
        }
    }

    /// Reports the atomic appends that opening would drop because another shard lacks its part.
    fn atomics(&mut self) {
        if !self.report.is_clean() {
            return; // the log would not open, so recovery would drop nothing
        }
        let (shards, paths): (Vec<_>, Vec<_>) = std::mem::take(&mut self.atomics).into_iter().unzip();
        let cuts = decide_atomics(&shards);
        for (shard, path) in shards.iter().zip(paths) {
            if let Some(cut) = cuts.get(&shard.shard) {
                self.unfinished(path, 0, dropped_from(*cut));
            }
        }
    }

    /// Reports every corruption in a WAL. Recovery's reason for refusing the WAL is added to the first.
    fn damaged_wal(
        &mut self,
        place: &ShardPlace,
        remains: &Remains,
        refused: Option<(PathBuf, u64, String)>,
    ) {
        let mut flaws = remains.flaws().into_iter();
        if let Some((path, position, why)) = refused {
            match flaws.next() {
                None => self.damaged(path, position, why),
                Some(first) => {
                    let path = file_path(&place.dir, first.file);
                    self.damaged(path, first.position, format!("{}; {why}", first.reason));
                }
            }
        }
        for flaw in flaws {
            self.damaged(file_path(&place.dir, flaw.file), flaw.position, flaw.reason);
        }
        for group in remains.groups() {
            self.report.groups += u64::from(group.whole().count() == group.parts.len());
            let records = group.whole().filter(|(.., header)| header.kind != BatchKind::Control);
            self.report.batches += records.count() as u64;
        }
    }

    /// Reports temporary files, and files that are not in the manifest.
    async fn strangers(&mut self, place: &ShardPlace, loaded: &Loaded) {
        let manifest = &loaded.manifest;
        let known: BTreeSet<_> = manifest.wal_files.iter().chain(manifest.segments.keys()).copied().collect();
        for entry in self.reactor.list(&place.dir).await.unwrap_or_default() {
            let stranger = file_number(&entry.name).is_some_and(|number| !known.contains(&number));
            if !entry.is_dir && (stranger || crate::recovery::leftovers::is_temporary(&entry.name)) {
                let reason = "not in the manifest; opening moves or removes it".to_owned();
                self.unfinished(place.dir.join(entry.name), 0, reason);
            }
        }
    }
}

/// The number of partitions after the WAL's `controls` are applied to the manifest.
fn partitions(manifest: &Manifest, shard: ShardId, shards: u16, controls: &[Control]) -> u64 {
    let changes = plan_catalog(manifest, shard, shards, controls, &BTreeSet::new());
    let count = |made: fn(&Change) -> bool| changes.iter().filter(|change| made(change)).count();
    let made = count(|change| matches!(change, Change::PartitionCreated { .. }));
    let deleted = count(|change| matches!(change, Change::PartitionDeleted(_)));
    (manifest.partitions.len() + made).saturating_sub(deleted) as u64
}
