//! Fills the staging directory with the files of a snapshot, and checks each there.
//!
//! A segment comes from the first of these sources that gives an intact file: a hard link to the log's file,
//! a hard link to the previous backup's file, or a copy of the log's file. The backup therefore survives
//! corruption on one side, and fails only if both sides are corrupt.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use thalweg_io::staging::StagingBackend;
use thalweg_io::{BLOCK, Op, OpenMode, Presence};

use crate::backup::BackupError;
use crate::backup::check::ShardCheck;
use crate::backup::copy::Copier;
use crate::backup::marker::{MARKER_NAME, Marker};
use crate::backup::recheck::Recheck;
use crate::backup::snapshot::Snapshot;
use crate::files::names::file_path;
use crate::files::store_record::{STORE_NAME, of_copy};
use crate::ids::ShardId;
use crate::inspect::Depth;
use crate::mailbox::backup::ShardImage;
use crate::manifest::SegmentMeta;
use crate::planted::{Planted, planted};
use crate::recovery::recover::ShardPlace;
use crate::scheduler::Class;
use crate::segment::{ReadFault, TRAILER_BYTES, Trailer};
use crate::superblock::SUPERBLOCK_NAME;

pub(super) struct Stager<'a, B: StagingBackend> {
    pub copier: Copier<'a, B>,
    /// The backup that is to be replaced, if there is one.
    pub previous: &'a Path,
    pub snapshot: &'a Snapshot<'a>,
    pub recheck: Recheck,
}

impl<B: StagingBackend> Stager<'_, B> {
    /// Builds a complete, verified and durable data directory in the staging directory. `store` is the URL of
    /// the log's object store.
    pub(super) async fn stage(
        &self,
        images: &[ShardImage],
        identity: u128,
        marker: &Marker,
        store: Option<&str>,
    ) -> Result<(), BackupError> {
        let copier @ Copier { source, target, dir, status, .. } = &self.copier;
        let wal_bytes: u64 = images.iter().flat_map(|image| &image.wal).map(|prefix| prefix.len).sum();
        let segments = images.iter().flat_map(|image| image.manifest.segments.values());
        let segment_bytes: u64 = segments.map(|meta| meta.file_bytes).sum();
        status.total_bytes.store(wal_bytes + segment_bytes, Relaxed);
        // The superblock is read after the cut, so its format version covers everything in the snapshot.
        let (superblock, block) = copier.read_superblock().await?;
        if superblock.directory != identity {
            let flaw = ReadFault::data(0, "it belongs to another log");
            return Err(source.corrupt(SUPERBLOCK_NAME.as_ref(), flaw));
        }
        let places = (0..superblock.shards).map(|shard| ShardPlace::new(ShardId(shard), superblock));
        let shards = places.zip(images).zip(&self.snapshot.pins);
        // Copy the WAL first: while a WAL file is pinned, its shard must replace it instead of recycling it.
        for ((place, image), pins) in shards.clone() {
            target.create_dir(&dir.join(&place.dir)).await?;
            for prefix in &image.wal {
                let path = file_path(&place.dir, prefix.file);
                let listed = image.manifest.wal_file_bytes(prefix.file, superblock.wal_file_bytes);
                copier.copy(&path, prefix.len, listed).await?;
                pins.unpin(prefix.file);
            }
        }
        for ((place, image), pins) in shards {
            let check = copier.check_wal(&place, &image.manifest, image.next_group).await?;
            for meta in image.manifest.segments.values() {
                let is_due = image.corrupt.contains(&meta.file) || self.recheck.is_due(meta, segment_bytes);
                let depth = if is_due { Depth::Records } else { Depth::Index };
                self.add_segment(&file_path(&place.dir, meta.file), meta, &check, depth).await?;
                pins.unpin(meta.file);
            }
            copier.finish_shard(&place, &image.manifest).await?;
        }
        self.snapshot.check()?;
        target.write(&dir.join(MARKER_NAME), &marker.encode()).await?;
        if let Some(url) = store {
            target.write(&dir.join(STORE_NAME), of_copy(url).as_bytes()).await?;
        }
        // Write the superblock last, so that an incomplete directory does not open.
        target.sync_dir(dir).await?;
        target.write(&dir.join(SUPERBLOCK_NAME), &block).await?;
        target.sync_dir(dir).await
    }

    /// `known_depth` says how much to read of a file that the previous backup has checked.
    async fn add_segment(
        &self,
        path: &Path,
        meta: &SegmentMeta,
        check: &ShardCheck<'_, B>,
        mut known_depth: Depth,
    ) -> Result<(), BackupError> {
        let Copier { source, target, dir, scheduler, status, .. } = self.copier;
        let (previous, to) = (self.previous.join(path), dir.join(path));
        let link = |tree: Option<&B>, from: &Path| target.reactor.with_backend(|it| it.link(tree, from, &to));
        let unlink =
            async || target.reactor.run(Op::Remove { path: to.clone() }).await.map_err(target.error(&to));
        self.snapshot.check()?;
        let permit = scheduler.permit(Class::Backup, BLOCK).await;
        let is_linked = source.reactor.with_backend(|log| link(Some(log), path)).is_ok();
        drop(permit);
        let mut flaw_in_log = None;
        if is_linked {
            let depth = if self.is_same_file(&to, &previous).await? { known_depth } else { Depth::Records };
            let Some(flaw) = check.flaw(meta, depth).await? else {
                status.linked_bytes.fetch_add(meta.file_bytes, Relaxed);
                return Ok(());
            };
            unlink().await?;
            (flaw_in_log, known_depth) = (Some(source.corrupt(path, flaw)), Depth::Records);
        }
        if self.previous_has(path, meta).await && link(None, &previous).is_ok() {
            let flaw = check
                .flaw(meta, known_depth)
                .await
                .unwrap_or_else(|it| Some(ReadFault::io(0, &std::io::Error::other(it))));
            let Some(flaw) = flaw.filter(|_| !planted(Planted::BackupReusesByName)) else {
                if let Some(error) = flaw_in_log {
                    tracing::error!(%error, "a segment fails its check; the backup keeps its previous copy");
                }
                status.reused_bytes.fetch_add(meta.file_bytes, Relaxed);
                return Ok(());
            };
            let error = target.corrupt(&previous, flaw);
            tracing::warn!(%error, "a segment of the previous backup fails its check");
            unlink().await?;
        }
        match flaw_in_log {
            Some(error) => Err(error),
            None => self.copier.copy_segment(path, meta, check).await,
        }
    }

    async fn is_same_file(&self, staged: &Path, previous: &Path) -> Result<bool, BackupError> {
        let tree = self.copier.target;
        let compare = async |file, _| Ok(tree.reactor.with_backend(|it| it.presence(previous, Some(file))));
        Ok(matches!(tree.with_file(staged, OpenMode::Read, compare).await?, Some(Presence::Present { .. })))
    }

    /// Whether the previous backup has this segment. The name is no proof, as a recycled file keeps its name.
    async fn previous_has(&self, path: &Path, meta: &SegmentMeta) -> bool {
        let matching = |block: Result<Vec<u8>, BackupError>| {
            let trailer = Trailer::read(&block.ok()?[BLOCK - TRAILER_BYTES..]).ok()?;
            let found = (trailer.file, trailer.footer_crc, trailer.file_bytes());
            (found == (meta.file, meta.footer_crc, meta.file_bytes)).then_some(trailer)
        };
        let block = self.copier.target.last_block(&self.previous.join(path)).await;
        if planted(Planted::BackupReusesByName) {
            return block.is_ok();
        }
        let Some(previous) = matching(block) else { return false };
        // Compare trailers too: a manifest entry covers only the index, which two copies of a log may share.
        matching(self.copier.source.last_block(path).await).is_none_or(|own| own == previous)
    }
}
