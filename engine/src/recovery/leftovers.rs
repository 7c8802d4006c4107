//! Cleans up the files that the manifest does not list, when a shard opens. Only files with the engine's own
//! name patterns are touched: any other file or folder stays where it is.

use std::io;
use std::path::Path;

use thalweg_io::{BLOCK, Entry, Op, OpenMode};

use crate::files::names::file_number;
use crate::files::reread::read;
use crate::maintain::clock::CLOCK_NAME;
use crate::maintain::schedule::SCHEDULE_NAME;
use crate::manifest::{generation_of, is_full};
use crate::paging::format::index_number;
use crate::recovery::quarantine::Quarantine;
use crate::recovery::recover::Recovering;
use crate::segment::read_trailer;
use crate::wal::file_header::FileHeader;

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
        let manifest = &self.loaded.manifest;
        let quarantine = Quarantine::new(&self.reactor, &self.place.dir);
        let mut moved = false;
        for entry in entries {
            let path = self.place.dir.join(&entry.name);
            if file_number(&entry.name).is_none_or(|number| manifest.knows(number)) {
                continue;
            }
            let made = if moved { Ok(()) } else { quarantine.make().await };
            match made {
                Err(error) if is_full(&error) => {
                    tracing::warn!(
                        file = %path.display(),
                        "file is not in the manifest, and there is no space to quarantine it"
                    );
                    continue;
                }
                made => made?,
            }
            moved = true;
            tracing::warn!(file = %path.display(), "not in the manifest; moved to quarantine");
            match self.is_foreign(&path).await {
                true => quarantine.take_foreign(&entry.name).await?,
                false => quarantine.take(&entry.name).await?,
            }
        }
        quarantine.prune().await
    }

    /// Whether a file is a segment or a WAL file of another data directory or shard.
    async fn is_foreign(&self, path: &Path) -> bool {
        let Ok((file, len)) = self.reactor.open(path, OpenMode::Read).await else { return false };
        let identity = match read_trailer(&self.reactor, file, len).await {
            Ok(trailer) => Some((trailer.directory, trailer.shard)),
            Err(_) => {
                let first = read(&self.reactor, file, 0, BLOCK.min(len as usize)).await.ok();
                let header = first.and_then(|bytes| FileHeader::read(&bytes).ok());
                header.map(|header| (header.directory, header.shard))
            }
        };
        let _ = self.reactor.run(Op::Close { file }).await;
        identity.is_some_and(|identity| identity != (self.place.superblock.directory, self.place.shard))
    }
}
