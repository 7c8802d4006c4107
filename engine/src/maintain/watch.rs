//! Stops a shard whose files were removed, renamed or replaced while it is open.
//!
//! The kernel goes on writing to an open file that has lost its name, so every commit would succeed and the
//! next start would find none of them. The check runs as a background task, one name at a time.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use thalweg_io::{Backend, FileId, Presence, Reactor};

use crate::mailbox::append::AppendError;
use crate::state::Core;
use crate::superblock::SUPERBLOCK_NAME;

/// Time between two checks, µs: about the longest that a shard acknowledges records into a removed file.
const INTERVAL_US: u64 = 500_000;

/// A path that the next start depends on.
struct Watched {
    path: PathBuf,
    /// The open file that the path must refer to.
    file: Option<FileId>,
    len_min: u64,
}

/// Starts the periodic check, where other programs can touch the backend's files.
pub(super) fn start_watching(core: &Rc<Core>) {
    if presence_of(&core.reactor, Path::new(""), None).is_none() {
        return;
    }
    let task_core = core.clone();
    core.reactor.spawn(async move {
        while !task_core.is_stopping() {
            task_core.reactor.sleep_us(INTERVAL_US).await;
            let mut index = 0;
            while !task_core.is_stopping() && check_name(&task_core, index) {
                index += 1;
                task_core.reactor.yield_now().await;
            }
        }
    });
}

/// Finds what `close` has to report: files that are gone, or a background job that is failing.
pub(crate) fn check_before_close(core: &Core) {
    let mut index = 0;
    while check_name(core, index) {
        index += 1;
    }
    if let Some(reason) = core.state().failures.any() {
        core.mailbox.fail_close(AppendError::BackgroundFailed { shard: core.shard, reason });
    }
}

fn presence_of(reactor: &Reactor, path: &Path, file: Option<FileId>) -> Option<Presence> {
    reactor.with_backend(|backend| backend.presence(path, file))
}

/// Checks one name, and halts the shard if it is wrong. Returns whether to go on with the next.
fn check_name(core: &Core, index: usize) -> bool {
    let Some(Watched { path, file, len_min }) = watched_at(core, index) else { return false };
    let what = match presence_of(&core.reactor, &path, file) {
        Some(Presence::Missing) => "removed or renamed",
        Some(Presence::Replaced) => "replaced",
        Some(Presence::Present { len }) if len < len_min => "truncated",
        _ => return true,
    };
    let root = core.config.data_dir.components();
    let path: PathBuf = root.chain(path.components()).collect();
    core.halt(&format!("{} was {what} while the log was open", path.display()));
    false
}

/// The names in order, outermost first. By index, because the ring may change between two checks.
fn watched_at(core: &Core, index: usize) -> Option<Watched> {
    let name = |path: PathBuf| Watched { path, file: None, len_min: 0 };
    let open = |path, file| Watched { path, file: Some(file), len_min: 0 };
    let state = core.state();
    let wal = &state.wal;
    // A file that is being promoted is a segment, which retention may remove.
    let full = wal.full.iter().filter(|file| !file.is_resized).map(|file| (file.number, file.id, 0));
    let spares = wal.spares.iter().map(|spare| (spare.number, spare.id, 0));
    let active = wal.active.iter().map(|active| (active.number, active.id, wal.end()));
    match index {
        0 => Some(name(PathBuf::new())),
        1 => Some(name(SUPERBLOCK_NAME.into())),
        2 => Some(name(core.dir.clone())),
        3 => {
            // Skip the manifest while an edit is in flight, because the edit may start a new file.
            let pair = core.manifest.try_lock();
            let file = pair.as_ref().and_then(|pair| pair.file.as_ref());
            Some(file.map_or_else(|| name(core.dir.clone()), |file| open(file.path(), file.id())))
        }
        _ => {
            let (number, id, len_min) = active.chain(full).chain(spares).nth(index - 4)?;
            Some(Watched { len_min, ..open(core.path(number), id) })
        }
    }
}
