//! Stops a shard whose files were removed, renamed or replaced while it is open.
//!
//! The kernel goes on writing to an open file that has lost its name, so every commit would succeed and the
//! next start would find none of them. The check runs as a background task, one name at a time.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use thalweg_io::{Backend, FileId, Presence};

use crate::mailbox::append::AppendError;
use crate::state::Core;
use crate::superblock::SUPERBLOCK_NAME;

/// Time between two checks, µs: about the longest that a shard acknowledges records into a removed file.
const INTERVAL_US: u64 = 500_000;

/// A name that the next start depends on.
struct Watched {
    path: PathBuf,
    /// The open file that it must lead to.
    file: Option<FileId>,
    len_min: u64,
}

impl<B: Backend> Core<B> {
    /// Starts the periodic check, where other programs can touch the backend's files.
    pub(super) fn start_watching(self: &Rc<Self>) {
        if self.presence(Path::new(""), None).is_none() {
            return;
        }
        let core = self.clone();
        self.reactor.spawn(async move {
            while !core.ends() {
                core.reactor.sleep_us(INTERVAL_US).await;
                let mut index = 0;
                while !core.ends() && core.check_name(index) {
                    index += 1;
                    core.reactor.yield_now().await;
                }
            }
        });
    }

    /// Finds what `close` has to report: files that are gone, or a background job that is failing.
    pub(crate) fn check_before_close(&self) {
        let mut index = 0;
        while self.check_name(index) {
            index += 1;
        }
        if let Some(reason) = self.state().failures.any() {
            self.mailbox.fail_close(AppendError::BackgroundFailed { shard: self.shard, reason });
        }
    }

    fn presence(&self, path: &Path, file: Option<FileId>) -> Option<Presence> {
        self.reactor.with_backend(|backend| backend.presence(path, file))
    }

    /// Checks one name, and halts the shard if it is wrong. Returns whether to go on with the next.
    fn check_name(&self, index: usize) -> bool {
        let Some(Watched { path, file, len_min }) = self.watched(index) else { return false };
        let what = match self.presence(&path, file) {
            Some(Presence::Missing) => "removed or renamed",
            Some(Presence::Replaced) => "replaced",
            Some(Presence::Present { len }) if len < len_min => "truncated",
            _ => return true,
        };
        let root = self.config.data_dir.components();
        let path: PathBuf = root.chain(path.components()).collect();
        self.halt(&format!("{} was {what} while the log was open", path.display()));
        false
    }

    /// The names in order, outermost first. By index, because the ring may change between two checks.
    fn watched(&self, index: usize) -> Option<Watched> {
        let name = |path: PathBuf| Watched { path, file: None, len_min: 0 };
        let open = |path, file| Watched { path, file: Some(file), len_min: 0 };
        let state = self.state();
        let wal = &state.wal;
        // A file that is being promoted is a segment, which retention may remove.
        let full = wal.full.iter().filter(|file| !file.shortened).map(|file| (file.number, file.id, 0));
        let spares = wal.spares.iter().map(|spare| (spare.number, spare.id, 0));
        let active = wal.active.iter().map(|active| (active.number, active.id, wal.file_bytes));
        match index {
            0 => Some(name(PathBuf::new())),
            1 => Some(name(SUPERBLOCK_NAME.into())),
            2 => Some(name(self.dir.clone())),
            3 => {
                // Not while an edit is in flight, which may start a new file.
                let pair = self.manifest.try_lock();
                let file = pair.as_ref().and_then(|pair| pair.file.as_ref());
                Some(file.map_or_else(|| name(self.dir.clone()), |file| open(file.path(), file.id())))
            }
            _ => {
                let (number, id, len_min) = active.chain(full).chain(spares).nth(index - 4)?;
                Some(Watched { len_min, ..open(self.path(number), id) })
            }
        }
    }
}
