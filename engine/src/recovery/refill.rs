//! Preallocates WAL files again that were cut short, or copied with holes (`cp --sparse`, `rsync -S`).
//!
//! A commit into a hole changes the file system's metadata too, which is slower, and it can fail on a full
//! disk, which stops the shard.

use std::io;

use thalweg_io::{BLOCK, Backend, FileId, Op};

use crate::maintain::prepare::zero_fill;
use crate::manifest::is_full;
use crate::recovery::recover::Recovering;
use crate::scheduler::Scheduler;
use crate::wal::life::Life;
use crate::wal::ring::WalRing;

impl Recovering {
    /// Writes zeros wherever the WAL will write and has no blocks.
    pub(super) async fn refill(&self, wal: &WalRing) -> io::Result<()> {
        let scheduler = Scheduler::offline(self.reactor.clone());
        for spare in &wal.spares {
            let found = self.scan.files.iter().find(|found| found.number == spare.number);
            // Until a cut is recorded, the groups after it must stay intact, even in an extended file.
            let found = found.filter(|found| !matches!(found.life, Life::Live(_)));
            if let Some(found) = found.filter(|found| found.len != spare.len) {
                let from = found.len.min(spare.len) / BLOCK as u64 * BLOCK as u64;
                zero_fill(&scheduler, spare.id, from, spare.len).await?;
                self.reactor.run(Op::Truncate { file: spare.id, len: spare.len }).await?;
                self.reactor.run(Op::Sync { file: spare.id }).await?;
            }
        }
        // Fill only after the last group: a failed write could corrupt acknowledged records.
        let used = wal.active.iter().chain(&wal.full).filter(|file| !file.is_resized);
        let used = used.map(|file| (file.id, file.position));
        let (shard, mut bytes) = (self.place.shard.0, 0);
        for (file, from) in used.chain(wal.spares.iter().map(|spare| (spare.id, 0))) {
            match self.fill_holes(&scheduler, file, from).await {
                // The shard must still open, to serve reads and to free space.
                Err(error) if is_full(&error) => {
                    tracing::warn!(shard, %error, "no space to fill the holes of sparse WAL files");
                    return Ok(());
                }
                filled => bytes += filled?,
            }
        }
        if bytes > 0 {
            tracing::info!(shard, bytes, "the WAL files were sparse; their holes are filled");
        }
        Ok(())
    }

    /// Records which WAL blocks are allocated but unwritten, so that they can be zero-filled or avoided.
    pub(super) fn find_unwritten(&self, wal: &mut WalRing) {
        let written =
            |file| self.reactor.with_backend(|backend| backend.written_bytes(file)).unwrap_or(u64::MAX);
        // The other spares may hold groups after a cut, which must stay intact.
        let is_free = |number| self.scan.files.iter().any(|it| it.number == number && it.life == Life::Spare);
        for spare in wal.spares.iter_mut().filter(|spare| is_free(spare.number)) {
            spare.filled_to = written(spare.id).min(spare.len);
        }
        for file in wal.full.iter_mut().chain(&mut wal.active) {
            file.filled_to = written(file.id).min(file.len);
        }
    }

    /// Fills the holes of a file from byte `from` on. Returns the bytes written.
    async fn fill_holes(&self, scheduler: &Scheduler, file: FileId, from: u64) -> io::Result<u64> {
        let holes = self.reactor.with_backend(|backend| backend.holes(file));
        let mut bytes = 0;
        for hole in holes.into_iter().filter(|hole| hole.end > from) {
            let start = hole.start.max(from);
            zero_fill(scheduler, file, start, hole.end).await?;
            bytes += hole.end - start;
        }
        if bytes > 0 {
            self.reactor.run(Op::Sync { file }).await?;
        }
        Ok(bytes)
    }
}
