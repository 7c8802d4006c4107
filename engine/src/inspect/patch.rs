//! Applies a repair: writes the salvaged batches to new segments, commits one manifest edit, and moves the
//! replaced files to quarantine.

use std::io;
use std::path::PathBuf;

use thalweg_io::{AlignedBuf, BLOCK, Entry, Op, OpenMode, Reactor};

use crate::files::names::{file_name, file_path};
use crate::ids::{FileNumber, GroupNumber, Offset, PartitionId, WalSequence};
use crate::inspect::InspectError;
use crate::inspect::repair::Work;
use crate::inspect::salvage::Saved;
use crate::manifest::{Change, ManifestError, ManifestFile, SegmentKind, SegmentMeta};
use crate::paging::format::index_number;
use crate::recovery::leftovers::is_temporary;
use crate::recovery::quarantine::{Kind, Quarantine};
use crate::scheduler::Scheduler;
use crate::segment::{Repacker, SegmentIdentity, SegmentWriter};
use crate::wal::life::{Life, read_file};

/// A run to be written: a gap in a partition's offsets, and the batches salvaged for it.
pub(super) struct Patch {
    pub partition: PartitionId,
    pub base: Offset,
    pub end: Offset,
    pub batches: Vec<Saved>,
}

impl Work<'_> {
    /// Applies the plan. Marks atomic appends up to `last_atomic` as resolved, so their remaining parts stay.
    pub(super) async fn apply(&mut self, last_atomic: u64) -> Result<(), InspectError> {
        let io = |source| InspectError::Io { path: self.place.dir.clone(), source };
        let fail = |error: ManifestError| InspectError::Repair(error.to_string());
        let directory = self.place.superblock.directory;
        let (reactor, dir, shard) = (self.reactor, &self.place.dir, self.place.shard);
        // Index files omit removed runs, and the repair may lose a removal. Opening the log rebuilds them.
        // An interrupted repair may have left a temporary file under the name that this one needs.
        let is_stale =
            |it: &&Entry| !it.is_dir && (index_number(&it.name).is_some() || is_temporary(&it.name));
        for entry in reactor.list(dir).await.map_err(io)?.iter().filter(is_stale) {
            reactor.run(Op::Remove { path: dir.join(&entry.name) }).await.map_err(io)?;
        }
        let proven = self.scan.revision.map_or(0, |witnessed| witnessed.revision);
        let resumed =
            ManifestFile::resume(reactor, dir, shard, directory, &mut self.loaded, proven, None).await;
        let mut file: ManifestFile = resumed.map_err(fail)?;
        // If the manifest lost an edit, a file may exist with a number at or above its `next_file`.
        let first = self.loaded.manifest.next_file.max(self.next_file);
        let rounds = rounds(std::mem::take(&mut self.patches));
        let mut changes = vec![Change::NextFile(FileNumber(first.0 + rounds.len() as u64))];
        changes.append(&mut self.catalog);
        changes.extend(self.damaged_segments.iter().map(|file| Change::SegmentRemoved(*file)));
        // A WAL file that is missing or partly unreadable cannot be recycled.
        let sound = self.scan.files.iter().filter(|file| file.flaw.is_none());
        let scanned: Vec<_> = sound.map(|file| file.number).collect();
        let gone = self.loaded.manifest.wal_files.iter().filter(|file| !scanned.contains(file));
        changes.extend(gone.map(|file| Change::WalFileRemoved(*file)));
        for (index, patches) in rounds.iter().enumerate() {
            let number = FileNumber(first.0 + index as u64);
            let identity = SegmentIdentity {
                file: number,
                directory,
                shard,
                kind: SegmentKind::Merged,
                created_ms: reactor.wall_ms(),
                sequence_end: 0,
            };
            let built = write_patches(reactor, file_path(dir, number), identity, patches);
            changes.push(Change::SegmentAdded(built.await.map_err(io)?));
        }
        if self.wal_damaged {
            changes.push(self.floor());
            changes.push(Change::JointResolved(last_atomic.max(self.loaded.manifest.joint_resolved)));
        }
        let quarantine = Quarantine::new(self.reactor, &self.place.dir);
        quarantine.make().await.map_err(io)?;
        self.keep_note(&quarantine).await.map_err(io)?;
        self.keep_wal(&quarantine).await.map_err(io)?;
        changes.extend(self.replica_changes.iter().cloned().map(Change::Replica));
        file.commit(&mut self.loaded.loaded.manifest, changes).await.map_err(fail)?;
        for number in &self.damaged_segments {
            match quarantine.take(Kind::Repair, &file_name(*number)).await {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(io(error)),
                _ => {}
            }
        }
        self.reactor.run(Op::SyncDir { path: self.place.dir.clone() }).await.map_err(io)
    }

    /// A floor that restarts the WAL past every group number that may have been used, so none is reused.
    fn floor(&self) -> Change {
        let manifest = &self.loaded.manifest;
        let sequence = self.scan.last_sequence.0.max(manifest.floor.0);
        let sequence = WalSequence(sequence + 1 + manifest.wal_files.len() as u64);
        let last = self.scan.tail.later_durable.map_or(GroupNumber(0), |proof| proof.said_by);
        let group = last
            .max(self.last_group)
            .max(self.scan.tail.missing)
            .max(manifest.floor_group)
            .max(manifest.durable.next());
        let blocks = self.place.superblock.wal_file_bytes / BLOCK as u64;
        Change::Floor { sequence, group: GroupNumber(group.0.saturating_add(blocks)) }
    }

    /// Lists the repairs in quarantine before any file leaves the manifest. After a crash, the next open can
    /// then tell those files from leftovers.
    async fn keep_note(&self, quarantine: &Quarantine<'_>) -> io::Result<()> {
        if !self.wal_damaged {
            return Ok(());
        }
        let lines = self.repairs.iter().map(|it| format!("{}: {}\n", it.path.display(), it.what));
        let mut text = lines.collect::<String>().into_bytes();
        text.resize(text.len().next_multiple_of(BLOCK), b' ');
        match quarantine.keep(Kind::Repair, "note.txt", AlignedBuf::padded(&text)).await {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => Ok(()),
        }
    }

    /// Copies the WAL files to quarantine before they can be overwritten.
    async fn keep_wal(&self, quarantine: &Quarantine<'_>) -> io::Result<()> {
        for file in self.scan.files.iter().filter(|file| self.wal_damaged && file.life != Life::Spare) {
            let (from, len) =
                self.reactor.open(file_path(&self.place.dir, file.number), OpenMode::Read).await?;
            let read = read_file(self.reactor, from, len).await;
            self.reactor.run(Op::Close { file: from }).await?;
            let (bytes, _) = read?;
            let name = format!("{}.bin", file_name(file.number));
            quarantine.keep(Kind::Repair, &name, AlignedBuf::padded(&bytes)).await?;
        }
        Ok(())
    }
}

/// Distributes patches over segments. A segment holds one run per partition, so a second gap needs another.
fn rounds(patches: Vec<Patch>) -> Vec<Vec<Patch>> {
    let mut rounds: Vec<Vec<Patch>> = Vec::new();
    for patch in patches {
        let free =
            rounds.iter().position(|round| round.last().is_none_or(|last| last.partition < patch.partition));
        match free {
            Some(index) => rounds[index].push(patch),
            None => rounds.push(vec![patch]),
        }
    }
    rounds
}

async fn write_patches(
    reactor: &Reactor,
    path: PathBuf,
    identity: SegmentIdentity,
    patches: &[Patch],
) -> io::Result<SegmentMeta> {
    let scheduler = Scheduler::offline(reactor.clone());
    let mut writer = SegmentWriter::create(&scheduler, path, identity).await?;
    // A repair compresses only what was compressed.
    let mut repacker = Repacker::new(&scheduler, true);
    for patch in patches {
        writer.begin_run(patch.partition, patch.base);
        for kept in patch.batches.chunk_by(Saved::is_stored_with) {
            let (header, stored) = kept[0].stored();
            if kept.iter().map(|it| it.header.len).sum::<u32>() == header.unpacked_len() {
                repacker.add(&mut writer, &header, stored).await?;
            } else {
                let is_kept = |base| kept.binary_search_by_key(&base, |it| it.header.base_offset).is_ok();
                repacker.add_some(&mut writer, &header, stored, is_kept).await?;
            }
        }
        repacker.flush(&mut writer).await?;
        // Not marked as compacted: salvaged batches may still hold several values for a key.
        writer.end_run(patch.end, false);
    }
    Ok(writer.finish().await?.meta)
}
