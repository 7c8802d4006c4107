//! Cleans up the files that the manifest does not list, when a shard opens. Only files with the engine's own
//! name patterns are touched: any other file or folder stays where it is.

use std::io;
use std::path::Path;

use thalweg_io::{AlignedBuf, BLOCK, Entry, Op, OpenMode};

use crate::files::names::{REPAIRED_NAME, file_number};
use crate::files::reread::read;
use crate::ids::ShardId;
use crate::maintain::clock::CLOCK_NAME;
use crate::maintain::schedule::SCHEDULE_NAME;
use crate::manifest::{generation_of, is_full};
use crate::paging::format::index_number;
use crate::recovery::quarantine::{Kind, Quarantine, Quarantined};
use crate::recovery::recover::Recovering;
use crate::scheduler::{Class, Scheduler};
use crate::segment::{SegmentReader, check_segment, read_trailer};
use crate::state::Leftover;
use crate::wal::file_header::FileHeader;
use crate::wal::growth::first_bytes;

/// The most bytes of a dropped WAL tail that are copied to quarantine.
const QUARANTINE_BYTES_MAX: usize = 1 << 20;

/// Whether `name` is a temporary name, which the engine gives to a file until it is complete.
pub(crate) fn is_temporary(name: &str) -> bool {
    let is_ours = |stem: &str| {
        let is_numbered = file_number(&format!("{stem}.log")).or(index_number(stem)).is_some();
        is_numbered || generation_of(stem).is_some() || [SCHEDULE_NAME, CLOCK_NAME].contains(&stem)
    };
    name.strip_suffix(".tmp").is_some_and(is_ours)
}

impl Recovering {
    /// Removes the files that an earlier process left half written.
    pub(super) async fn remove_unfinished(&self, entries: &[Entry]) -> io::Result<()> {
        for entry in entries.iter().filter(|entry| !entry.is_dir && is_temporary(&entry.name)) {
            self.reactor.run(Op::Remove { path: self.place.dir.join(&entry.name) }).await?;
        }
        Ok(())
    }

    /// Moves files to quarantine whose numbers the shard may use again: a segment that was finished just
    /// before a crash, or a file from another data directory.
    pub(super) async fn set_aside_unknown(&self, entries: &[Entry]) -> io::Result<()> {
        let is_unknown =
            |entry: &&Entry| file_number(&entry.name).is_some_and(|it| !self.loaded.manifest.knows(it));
        let unknown: Vec<_> = entries.iter().filter(is_unknown).collect();
        let quarantine = Quarantine::new(&self.reactor, &self.place.dir);
        // A repair restarts the WAL. Until that has a commit, a file that the manifest lacks may be one that
        // the repair has dropped, with the only copy of some records.
        let follows_repair = !unknown.is_empty()
            && self.scan.live().next().is_none()
            && quarantine.list().await?.iter().any(|it| it.kind == Kind::Repair);
        let mut has_folder = false;
        for entry in unknown {
            let path = self.place.dir.join(&entry.name);
            let made = if has_folder { Ok(()) } else { quarantine.make().await };
            let kind = if follows_repair { Kind::Repair } else { self.identify(&path).await };
            match made {
                // Its space is needed, and it would otherwise stay past its purge.
                Err(error) if is_full(&error) && kind == Kind::Leftover => {
                    self.reactor.run(Op::Remove { path }).await?;
                }
                Err(error) if is_full(&error) => {
                    tracing::warn!(
                        file = %path.display(),
                        "file is not in the manifest, and there is no space to quarantine it"
                    );
                }
                made => {
                    made?;
                    has_folder = true;
                    tracing::warn!(file = %path.display(), "not in the manifest; moved to quarantine");
                    quarantine.take(kind, &entry.name).await?;
                }
            }
        }
        if follows_repair && has_folder { quarantine.sync().await } else { Ok(()) }
    }

    /// Bounds the quarantine, and returns those of its files that the purge removes.
    pub(super) async fn find_leftovers(&self) -> io::Result<Vec<Leftover>> {
        let files = Quarantine::new(&self.reactor, &self.place.dir).prune().await?;
        let has_unmarked = files.iter().any(|it| it.kind == Kind::Unmarked);
        let is_repaired = has_unmarked && self.has_been_repaired(&files).await;
        let mut leftovers = Vec::new();
        for Quarantined { kind, file, .. } in files {
            let is_leftover = match kind {
                Kind::Leftover | Kind::TornWrite => true,
                // A read may have failed when it was set aside.
                Kind::Unknown => self.identify(&file.path).await == Kind::Leftover,
                // A repair sets aside corrupt segments, and intact ones only if the manifest lost an edit.
                Kind::Unmarked => !is_repaired && self.is_intact(&file.path).await,
                Kind::Foreign | Kind::Repair => false,
            };
            leftovers.extend(is_leftover.then_some(file));
        }
        Ok(leftovers)
    }

    /// Copies the dropped bytes to quarantine, so that an operator can inspect them.
    pub(super) async fn keep_dropped(&self) -> io::Result<Option<Leftover>> {
        let tail = &self.scan.tail;
        let Some(file) = self.scan.files.iter().find(|file| file.number == tail.file) else {
            return Ok(None);
        };
        let len = (file.len.saturating_sub(tail.position) as usize).min(QUARANTINE_BYTES_MAX) / BLOCK * BLOCK;
        if len == 0 {
            return Ok(None);
        }
        let (buf, read) = self.reactor.read(file.id, tail.position, AlignedBuf::zeroed(len)).await;
        if read.is_err() {
            return Ok(None); // the decision did not depend on these bytes
        }
        let quarantine = Quarantine::new(&self.reactor, &self.place.dir);
        let name = format!("{:016x}-{:08x}-{:016x}.bin", tail.file.0, tail.position, tail.missing.0);
        let kept = async {
            quarantine.make().await?;
            quarantine.keep(Kind::TornWrite, &name, buf).await
        };
        match kept.await {
            // The copy is optional: a full disk must not keep the log from opening.
            Err(error) if is_full(&error) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(None),
            kept => kept.map(Some),
        }
    }

    /// Whose segment or WAL file this is.
    async fn identify(&self, path: &Path) -> Kind {
        let Ok((file, len)) = self.reactor.open(path, OpenMode::Read).await else { return Kind::Unknown };
        let kind_of = |directory, shard| match (directory, shard) == self.identity() {
            true => Kind::Leftover,
            false => Kind::Foreign,
        };
        let kind = match read_trailer(&self.reactor, file, len).await {
            Ok(trailer) => kind_of(trailer.directory, trailer.shard),
            Err(_) => {
                let first = read(&self.reactor, file, 0, BLOCK.min(len as usize)).await.ok();
                let is_blank = first.as_ref().is_some_and(|bytes| bytes.iter().all(|byte| *byte == 0));
                let file_bytes = self.place.superblock.wal_file_bytes;
                let is_wal_length =
                    (first_bytes(file_bytes)..=file_bytes).contains(&len) && len.is_multiple_of(BLOCK as u64);
                match first.and_then(|bytes| FileHeader::read(&bytes).ok()) {
                    Some(header) => kind_of(header.directory, header.shard),
                    // A WAL file gets its header with its first commit.
                    None if is_blank && is_wal_length => Kind::Leftover,
                    None => Kind::Unknown,
                }
            }
        };
        let _ = self.reactor.run(Op::Close { file }).await;
        kind
    }

    fn identity(&self) -> (u128, ShardId) {
        (self.place.superblock.directory, self.place.shard)
    }

    /// Whether a repair has left files in quarantine, or may have recorded a loss.
    async fn has_been_repaired(&self, quarantined: &[Quarantined]) -> bool {
        let has_no_record = |entries: Vec<Entry>| entries.iter().all(|entry| entry.name != REPAIRED_NAME);
        quarantined.iter().any(|it| it.kind == Kind::Repair)
            || !self.reactor.list(Path::new("")).await.is_ok_and(has_no_record)
    }

    /// Whether a file is a segment of this shard, and passes all its checksums.
    async fn is_intact(&self, path: &Path) -> bool {
        let Ok((file, len)) = self.reactor.open(path, OpenMode::Read).await else { return false };
        let scheduler = Scheduler::offline(self.reactor.clone());
        let check = async {
            let trailer = read_trailer(&self.reactor, file, len).await.ok();
            let trailer = trailer.filter(|it| (it.directory, it.shard) == self.identity())?;
            let reader = SegmentReader::new(&scheduler, Class::Maintenance, file, len);
            let footer = reader.load_footer(&trailer).await.ok()?;
            check_segment(&scheduler, file, &trailer, &footer, |_, _| false).await.ok()
        };
        let is_intact = check.await.is_some();
        let _ = self.reactor.run(Op::Close { file }).await;
        is_intact
    }
}
