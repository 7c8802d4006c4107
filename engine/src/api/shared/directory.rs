//! A data directory that another process may write.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use thalweg_io::fork::ProcessLocal;
use thalweg_io::mutex::lock;
use thalweg_io::progress::{ProgressFinder, Seen};
use thalweg_io::shared::RingReader;
use thalweg_io::{BlockingBackend, DirIdentity, Reactor, settled_change_time};

use super::ring_name;
use crate::config::Config;
use crate::ids::{GroupNumber, ShardId};
use crate::recovery::host::{Host, Published};
use crate::recovery::open::{OpenError, existing_superblock};
use crate::recovery::recover::ShardPlace;
use crate::superblock::{SUPERBLOCK_NAME, Superblock};

/// A reactor for the calling thread.
pub(super) fn reactor(root: &Path) -> Result<Reactor, OpenError> {
    let backend = BlockingBackend::without_threads(root);
    if let (Err(_), Some((scheme, _))) = (&backend, root.to_string_lossy().split_once("://")) {
        let reason = "this is a store's URL, and this reader needs the log's data directory. To read a store \
                      alone, open it as an archive, whose readers keep no position";
        // The rest of the URL may have a credential.
        let source = std::io::Error::new(ErrorKind::InvalidInput, reason);
        return Err(OpenError::Io { path: format!("{scheme}://").into(), source });
    }
    Ok(Reactor::new(backend.map_err(|source| OpenError::Io { path: root.to_owned(), source })?).erased())
}

pub(super) struct DataDirectory {
    /// Absolute, because the program may change its working directory.
    pub root: PathBuf,
    pub superblock: Superblock,
    /// A restored copy has the same superblock, and may have other records at the same offsets.
    shards: Vec<DirIdentity>,
    /// When the superblock's file was written, which tells such a copy apart without an open descriptor.
    /// None if that is unknown or too recent.
    pub written_ns: Option<i64>,
    progress: Mutex<Progress>,
    /// The maps that this process's readers share. Each takes page tables for the whole ring.
    rings: ProcessLocal<Mutex<BTreeMap<ShardId, Weak<RingReader>>>>,
}

struct Progress {
    finder: ProgressFinder,
    /// The writer's page when the view last read it.
    seen: Option<Seen>,
}

impl DataDirectory {
    pub(super) fn open(root: &Path) -> Result<DataDirectory, OpenError> {
        let (reactor, written_ns) = (reactor(root)?, settled_change_time(&root.join(SUPERBLOCK_NAME)));
        let superblock = reactor.block_on(existing_superblock(&reactor, &Config::new(root)))?;
        let root =
            std::path::absolute(root).map_err(|source| OpenError::Io { path: root.to_owned(), source })?;
        let identity = |shard| {
            let path = root.join(ShardPlace::new(ShardId(shard), superblock).dir);
            match DirIdentity::of(&path) {
                // The view reports the shard, and serves the others.
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                found => Some(found.map_err(|source| OpenError::Io { path, source })),
            }
        };
        let shards = (0..superblock.shards).filter_map(identity).collect::<Result<_, _>>()?;
        let finder = ProgressFinder::open(&root, superblock.shards.into());
        let finder = finder.map_err(|source| OpenError::Io { path: root.clone(), source })?;
        let progress = Mutex::new(Progress { finder, seen: None });
        Ok(DataDirectory {
            root,
            superblock,
            shards,
            written_ns,
            progress,
            rings: ProcessLocal::new(Mutex::default()),
        })
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The writer's page when the view last read it.
    pub(super) fn seen(&self) -> Option<Seen> {
        self.progress().seen.clone()
    }

    /// The running writer's page as it is now.
    pub(super) fn page(&self) -> Option<Seen> {
        self.progress().finder.find().map(Seen::of)
    }

    /// The ring of a running writer.
    pub(super) fn ring(&self, shard: ShardId) -> Result<Option<Arc<RingReader>>, OpenError> {
        let open = || {
            let ring = RingReader::open(&self.root, &ring_name(shard));
            ring.map(|ring| ring.map(Arc::new))
                .map_err(|source| OpenError::Io { path: self.root.clone(), source })
        };
        if self.rings.is_inherited() {
            return open();
        }
        let mut rings = lock(&self.rings);
        let known = rings.entry(shard).or_default();
        if let Some(ring) = known.upgrade().filter(|ring| !ring.is_closed() && ring.has_writer()) {
            return Ok(Some(ring));
        }
        open().inspect(|ring| *known = ring.as_ref().map_or_else(Weak::new, Arc::downgrade))
    }

    /// The ring, if this process can follow it now. A reader that cannot open it falls back to the files.
    pub(super) fn usable_ring(&self, shard: ShardId) -> Option<Arc<RingReader>> {
        self.ring(shard).ok().flatten().filter(|ring| ring.progress().is_some())
    }
}

impl Host for Arc<DataDirectory> {
    fn published(&self) -> Option<Published> {
        let seen = self.page();
        self.progress().seen.clone_from(&seen);
        let page = seen.as_ref()?.page();
        Some(Published { writer: page.token(), groups: page.values().map(GroupNumber).collect() })
    }

    fn has_news(&self) -> bool {
        self.progress().seen.as_ref().is_some_and(Seen::has_changed)
    }

    fn followers(&self) -> Option<u64> {
        self.seen().map(|seen| seen.page().readers())
    }

    fn is_replaced(&self) -> bool {
        self.shards.iter().any(DirIdentity::is_replaced)
    }

    fn change_time(&self, path: &Path) -> Option<i64> {
        settled_change_time(&self.root.join(path))
    }
}
