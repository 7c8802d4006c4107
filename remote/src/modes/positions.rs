//! Remembers in the data directory how far each mode has committed, to recognize an older copy of the store.
//!
//! Each commit of the object WAL overwrites a small file. No acknowledgement waits for that, and the file is
//! not synced: a position that lags can miss an older copy, but never refuses the right store.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};
use thalweg_io::small_file;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use super::StorageMode;
use crate::store::{ObjectStore, Prefixed};
use crate::stretches::checksum;
use crate::threads::spawn_blocking;
use crate::throttle::LogThrottle;
use crate::tier::{Roles, Tier, TierError, numbers_after};
use crate::wal::{StreamEnd, Wal};

/// A broker's folders of the store for hybrid and for diskless partitions.
pub(super) const FOLDERS: [&str; 2] = ["", "diskless"];
const MODES: [StorageMode; 2] = [StorageMode::Hybrid, StorageMode::Diskless];
const MAGIC: &[u8; 8] = b"TLWPOS\x00\x01";
const BYTES: usize = 40;
/// The manifest also changes without a commit of the WAL.
const CHECK_EVERY: Duration = Duration::from_secs(1);

fn file_name(mode: StorageMode) -> String {
    format!("position-{mode}")
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Position {
    wal: StreamEnd,
    /// The manifest's version; 0 if the directory has a copy of that manifest.
    version: u64,
}

impl Position {
    fn encode(self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.put_u64_le(self.wal.writer);
        out.put_u64_le(self.wal.objects);
        out.put_u64_le(self.version);
        out.put_u32_le(self.wal.stream);
        out.put_u32_le(checksum(&out));
        out
    }

    fn decode(bytes: &[u8]) -> Option<Position> {
        let (body, crc) = bytes.split_last_chunk().filter(|_| bytes.len() == BYTES)?;
        let mut fields = body.strip_prefix(MAGIC).filter(|_| checksum(body) == u32::from_le_bytes(*crc))?;
        let (writer, objects, version) = (fields.get_u64_le(), fields.get_u64_le(), fields.get_u64_le());
        Some(Position { wal: StreamEnd { writer, stream: fields.get_u32_le(), objects }, version })
    }

    /// A file that is missing or corrupt demands nothing of the store.
    fn read(data_dir: &Path, mode: StorageMode) -> Position {
        let bytes = small_file::read(data_dir, &file_name(mode));
        bytes.ok().and_then(|bytes| Position::decode(&bytes)).unwrap_or_default()
    }

    async fn is_in(self, store: &dyn ObjectStore) -> Result<bool, TierError> {
        Ok(self.wal.is_in(store).await?
            && (self.version == 0 || !numbers_after(store, self.version - 1, 1).await?.is_empty()))
    }
}

/// How far a data directory has seen its hybrid and its diskless partitions committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Positions([Position; 2]);

impl Positions {
    /// Reads those of a directory.
    pub async fn read(data_dir: &Path) -> Positions {
        let data_dir = data_dir.to_owned();
        let reading = spawn_blocking(move || Positions(MODES.map(|mode| Position::read(&data_dir, mode))));
        reading.await.unwrap_or_default()
    }

    /// Makes a directory accept any store. It blocks.
    ///
    /// # Errors
    /// An I/O error.
    pub fn forget(data_dir: &Path) -> io::Result<()> {
        let mut names = MODES.map(file_name).into_iter().filter(|name| small_file::exists(data_dir, name));
        let bytes = Position::default().encode();
        // Only the first way is durable, and only the second works on a full disk.
        names.try_for_each(|name| {
            small_file::replace(data_dir, &name, &bytes)
                .or_else(|_| small_file::overwrite(data_dir, &name, &bytes))
        })
    }

    /// Checks that a broker's store has got this far.
    ///
    /// # Errors
    /// [`TierError::StaleStore`], and the store's.
    pub async fn check(self, store: &Arc<dyn ObjectStore>) -> Result<(), TierError> {
        self.check_in(store, FOLDERS).await
    }

    pub(super) async fn check_in(
        self,
        store: &Arc<dyn ObjectStore>,
        folders: [&'static str; 2],
    ) -> Result<(), TierError> {
        for at in 0..MODES.len() {
            if !self.0[at].is_in(&*Prefixed::wrap(store.clone(), folders[at])).await? {
                let lacks = format!("the last {} commits", MODES[at]);
                return Err(TierError::StaleStore { store: store.url().to_owned(), lacks });
            }
        }
        Ok(())
    }
}

/// Keeps the position of one mode current.
pub(super) struct PositionWriter {
    data_dir: PathBuf,
    mode: StorageMode,
    commits: watch::Receiver<Option<StreamEnd>>,
    /// Dangling if the directory has a copy of the manifest.
    tier: Weak<Tier>,
    roles: Option<Arc<dyn Roles>>,
    /// The commit and the version that were written last.
    written: Mutex<(Option<StreamEnd>, u64)>,
    warnings: LogThrottle,
}

impl PositionWriter {
    pub(super) fn new(
        data_dir: PathBuf,
        mode: StorageMode,
        (wal, has_copy): (&Wal, bool),
        roles: Option<Arc<dyn Roles>>,
    ) -> Arc<PositionWriter> {
        let tier = if has_copy { Weak::new() } else { Arc::downgrade(wal.tier()) };
        let (commits, (written, warnings)) = (wal.commits(), Default::default());
        Arc::new(PositionWriter { data_dir, mode, commits, tier, roles, written, warnings })
    }

    pub(super) async fn run(self: Arc<Self>) {
        let mut commits = self.commits.clone();
        commits.mark_changed();
        while !matches!(timeout(CHECK_EVERY, commits.changed()).await, Ok(Err(_))) {
            self.update().await;
        }
    }

    pub(super) async fn update(&self) {
        let mut written = self.written.lock().await;
        let version = self.tier.upgrade().map_or(written.1, |tier| tier.version());
        let commit = *self.commits.borrow();
        // The manifest of a store that may be another says nothing about the right one.
        if (commit, version) == *written || self.roles.as_ref().is_some_and(|it| !it.trusts_store()) {
            return;
        }
        let (data_dir, mode) = (self.data_dir.clone(), self.mode);
        let writing = spawn_blocking(move || {
            let wal = commit.unwrap_or_else(|| Position::read(&data_dir, mode).wal);
            small_file::overwrite(&data_dir, &file_name(mode), &Position { wal, version }.encode())
        });
        match writing.await {
            Ok(Err(error)) if self.warnings.allows() => {
                tracing::warn!(%error, "cannot record the store's position in the data directory; retrying");
            }
            Ok(Ok(())) => *written = (commit, version),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &[u8] = include_bytes!("../../golden/position");

    #[test]
    fn the_golden_position_is_read_and_written_and_a_corrupt_one_is_ignored() {
        let position = Position { wal: StreamEnd { writer: 0x0102, stream: 3, objects: 40 }, version: 5 };
        assert_eq!((Position::decode(GOLDEN), &position.encode()[..]), (Some(position), GOLDEN));
        for at in 0..GOLDEN.len() {
            let mut flipped = GOLDEN.to_vec();
            flipped[at] ^= 1;
            assert_eq!((Position::decode(&flipped), Position::decode(&GOLDEN[..at])), (None, None));
        }
    }
}
