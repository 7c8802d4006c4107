//! Copies a data directory's files to another directory, for a backup or a restore.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use thalweg_io::{AlignedBuf, Backend, Durability, FileId, Op, OpenMode};

use crate::backup::check::ShardCheck;
use crate::backup::{BackupError, Status, Tree};
use crate::ids::GroupNumber;
use crate::inspect::Depth;
use crate::manifest::{BACKUP_GENERATION, Manifest, SegmentMeta, encode_edit, manifest_name};
use crate::planted::{Planted, planted};
use crate::recovery::recover::ShardPlace;
use crate::scheduler::{Class, REQUEST_BYTES_MAX, Scheduler};
use crate::segment::ReadFault;
use crate::superblock::{SUPERBLOCK_NAME, Superblock};

pub(super) struct Copier<'a, B: Backend> {
    pub source: &'a Tree<B>,
    pub target: &'a Tree<B>,
    /// The new data directory, in `target`.
    pub dir: &'a Path,
    /// Runs on the reactor of `target`.
    pub scheduler: &'a Scheduler,
    pub status: &'a Status,
    /// Called before each I/O request. An error aborts the copy.
    pub check_wanted: &'a dyn Fn() -> Result<(), BackupError>,
}

impl<B: Backend> Copier<'_, B> {
    /// Returns the source's superblock, both decoded and as a raw block.
    pub(super) async fn read_superblock(&self) -> Result<(Superblock, Vec<u8>), BackupError> {
        let path = Path::new(SUPERBLOCK_NAME);
        let block = self.source.last_block(path).await?;
        let decoded = Superblock::decode(&block);
        Ok((decoded.map_err(|error| self.source.corrupt(path, ReadFault::data(0, error)))?, block))
    }

    /// Checks a shard's copied WAL, which must have all groups before `end`.
    pub(super) async fn check_wal<'a>(
        &'a self,
        place: &ShardPlace,
        manifest: &'a Manifest,
        end: GroupNumber,
    ) -> Result<ShardCheck<'a, B>, BackupError> {
        (self.check_wanted)()?;
        let (copy, source) = (self.dir.join(&place.dir), self.source.root.join(&place.dir));
        let copy = ShardPlace { dir: copy, ..place.clone() };
        ShardCheck::of_wal((self.target, self.scheduler), copy, manifest, end, &source).await
    }

    /// Copies a segment, and checks all of the copy.
    pub(super) async fn copy_segment(
        &self,
        path: &Path,
        meta: &SegmentMeta,
        check: &ShardCheck<'_, B>,
    ) -> Result<(), BackupError> {
        self.copy(path, meta.file_bytes, meta.file_bytes).await?;
        check.flaw(meta, Depth::Records).await?.map_or(Ok(()), |flaw| Err(self.source.corrupt(path, flaw)))
    }

    /// Writes a shard's manifest, and syncs its directory so that all its file names are durable.
    pub(super) async fn finish_shard(
        &self,
        place: &ShardPlace,
        manifest: &Manifest,
    ) -> Result<(), BackupError> {
        let (dir, identity) = (self.dir.join(&place.dir), place.superblock.directory);
        let (bytes, _) = encode_edit(&manifest.snapshot(), place.shard, identity, 0);
        self.target.write(&dir.join(manifest_name(BACKUP_GENERATION)), &bytes).await?;
        if planted(Planted::BackupNamesNotSynced) {
            return Ok(());
        }
        self.target.sync_dir(&dir).await
    }

    /// Copies the first `len` bytes of a file, and pads the copy to `len_min` with a hole.
    pub(super) async fn copy(&self, path: &Path, len: u64, len_min: u64) -> Result<(), BackupError> {
        let (tree, to) = (self.target, self.dir.join(path));
        let fill = async |file, _| {
            let truncate = Op::Truncate { file, len: len.max(len_min) };
            tree.reactor.run(truncate).await.map_err(tree.error(&to))?;
            let transfer = async |from, _| self.transfer((path, from), (&to, file), len).await;
            self.source.with_file(path, OpenMode::Read, transfer).await
        };
        tree.with_file(&to, OpenMode::CreateNew, fill).await
    }

    async fn transfer(
        &self,
        (from_path, from): (&Path, FileId),
        (to_path, to): (&Path, FileId),
        len: u64,
    ) -> Result<(), BackupError> {
        let request_bytes = |at: u64| (len - at).min(REQUEST_BYTES_MAX as u64) as usize;
        let (tree, mut at, mut buf) = (self.target, 0, AlignedBuf::to_fill(request_bytes(0)));
        while at < len {
            (self.check_wanted)()?;
            // The permit covers the write too, because the target may be on the same device.
            let permit = self.scheduler.permit(Class::Backup, request_bytes(at)).await;
            buf.set_len(permit.bytes());
            let (filled, read) = self.source.reactor.read(from, at, buf).await;
            let read = read.map_err(self.source.error(from_path))?;
            if read < filled.len() {
                let flaw = ReadFault::data(at + read as u64, format!("the file ends before its {len} B"));
                return Err(self.source.corrupt(from_path, flaw));
            }
            let (back, written) = tree.reactor.write(to, at, filled, Durability::Volatile).await;
            written.map_err(tree.error(to_path))?;
            buf = back;
            at += buf.len() as u64;
            self.status.copied_bytes.fetch_add(buf.len() as u64, Relaxed);
        }
        Ok(())
    }
}
