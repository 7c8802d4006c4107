//! Fills the staging directory with the files of a snapshot.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use thalweg_io::staging::StagingBackend;
use thalweg_io::{AlignedBuf, BLOCK, Durability, FileId, Op, OpenMode};

use crate::backup::snapshot::Snapshot;
use crate::backup::target::{GENERATION, MARKER_NAME, Target};
use crate::backup::{BackupError, Tree};
use crate::files::names::file_path;
use crate::ids::ShardId;
use crate::mailbox::backup::ShardImage;
use crate::manifest::{encode_any_edit, manifest_name};
use crate::planted::{Planted, planted};
use crate::recovery::recover::ShardPlace;
use crate::scheduler::{Class, REQUEST_BYTES_MAX, Scheduler};
use crate::superblock::{SUPERBLOCK_NAME, Superblock};

pub(super) struct Copier<'a, B: StagingBackend> {
    pub source: &'a Tree<B>,
    pub target: &'a Target<'a, B>,
    pub scheduler: &'a Scheduler,
    pub snapshot: &'a Snapshot<'a>,
}

impl<B: StagingBackend> Copier<'_, B> {
    /// Leaves a complete and durable data directory.
    pub(super) async fn stage(
        &self,
        images: &[ShardImage],
        identity: u128,
        origin: &str,
    ) -> Result<(), BackupError> {
        let (tree, staging) = (self.target.tree, &self.target.staging);
        let wal_bytes = images.iter().flat_map(|image| &image.wal).map(|prefix| prefix.len);
        let segment_bytes =
            images.iter().flat_map(|it| it.manifest.segments.values()).map(|it| it.file_bytes);
        self.snapshot.status.total_bytes.store(wal_bytes.chain(segment_bytes).sum(), Relaxed);
        // It is read after the cut, so its format version covers all that the snapshot has.
        let block = self.source.last_block(SUPERBLOCK_NAME.as_ref()).await?;
        let Some(superblock) = Superblock::decode(&block).ok().filter(|it| it.directory == identity) else {
            let error = io::Error::new(ErrorKind::InvalidData, "it is corrupt, or that of another log");
            return Err(self.source.error(SUPERBLOCK_NAME.as_ref())(error));
        };
        let places = (0..superblock.shards).map(|shard| ShardPlace::new(ShardId(shard), superblock));
        let shards = places.zip(images).zip(&self.snapshot.pins);
        // The WAL goes first, because a shard must replace a pinned file instead of recycling it.
        for ((place, image), pins) in shards.clone() {
            tree.create_dir(&staging.join(&place.dir)).await?;
            for prefix in &image.wal {
                self.copy(&file_path(&place.dir, prefix.file), prefix.len, superblock.wal_file_bytes).await?;
                pins.unpin(prefix.file);
            }
        }
        // Another copy of the log may have punched out records that are live in this one.
        let marker = tree.last_block(&self.target.name.join(MARKER_NAME)).await;
        let may_reuse = marker.is_ok_and(|marker| marker.starts_with(origin.as_bytes()));
        for ((place, ShardImage { manifest, replicas, .. }), pins) in shards {
            for meta in manifest.segments.values() {
                self.add_segment(&file_path(&place.dir, meta.file), meta.file_bytes, may_reuse).await?;
                pins.unpin(meta.file);
            }
            let (bytes, _) =
                encode_any_edit(&manifest.snapshot(), &replicas.snapshot(), place.shard, identity, 0);
            let dir = staging.join(&place.dir);
            tree.write(&dir.join(manifest_name(GENERATION)), &bytes).await?;
            if !planted(Planted::BackupNamesNotSynced) {
                tree.sync_dir(&dir).await?;
            }
        }
        self.snapshot.check()?;
        tree.write(&staging.join(MARKER_NAME), origin.as_bytes()).await?;
        // Without a superblock the directory does not open, so that comes last.
        tree.sync_dir(staging).await?;
        tree.write(&staging.join(SUPERBLOCK_NAME), &block).await?;
        tree.sync_dir(staging).await
    }

    /// Links a segment from the log or from the previous backup, or else copies it.
    async fn add_segment(&self, path: &Path, len: u64, may_reuse: bool) -> Result<(), BackupError> {
        self.snapshot.check()?;
        let (Target { tree, name, staging, .. }, status) = (self.target, self.snapshot.status);
        let (previous, to) = (name.join(path), staging.join(path));
        let link =
            |source: Option<&B>, from: &Path| tree.reactor.with_backend(|it| it.link(source, from, &to));
        let permit = self.scheduler.permit(Class::Backup, BLOCK).await;
        if self.source.reactor.with_backend(|source| link(Some(source), path)).is_ok() {
            status.linked_bytes.fetch_add(len, Relaxed);
            return Ok(());
        }
        // A recycled file keeps its name, so only the trailer identifies a segment.
        if may_reuse
            && let Ok(trailer) = tree.last_block(&previous).await
            && (trailer == self.source.last_block(path).await? || planted(Planted::BackupReusesByName))
            && link(None, &previous).is_ok()
        {
            status.reused_bytes.fetch_add(len, Relaxed);
            return Ok(());
        }
        drop(permit);
        self.copy(path, len, len).await
    }

    /// Copies the first `len` bytes of a file, and pads the copy to `len_min` with a hole.
    async fn copy(&self, path: &Path, len: u64, len_min: u64) -> Result<(), BackupError> {
        let (tree, to) = (self.target.tree, self.target.staging.join(path));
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
        let (tree, mut at, mut buf) = (self.target.tree, 0, AlignedBuf::to_fill(request_bytes(0)));
        while at < len {
            self.snapshot.check()?;
            // It covers the write too, because another file system may be on the same device.
            let permit = self.scheduler.permit(Class::Backup, request_bytes(at)).await;
            buf.set_len(permit.bytes());
            let (filled, read) = self.source.reactor.read(from, at, buf).await;
            if read.map_err(self.source.error(from_path))? < filled.len() {
                return Err(self.source.error(from_path)(ErrorKind::UnexpectedEof.into()));
            }
            let (back, written) = tree.reactor.write(to, at, filled, Durability::Volatile).await;
            written.map_err(tree.error(to_path))?;
            buf = back;
            at += buf.len() as u64;
            self.snapshot.status.copied_bytes.fetch_add(buf.len() as u64, Relaxed);
        }
        Ok(())
    }
}
