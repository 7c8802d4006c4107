//! The state shared by a backup and a shard. `backup/snapshot.rs` describes the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};

use crate::ids::{FileNumber, GroupNumber, WalSequence};
use crate::manifest::Manifest;

/// The files of a shard that a backup still needs, and that the shard must neither change nor remove. It has
/// no lock, because a shard must not wait for the backup's thread, which yields.
pub(crate) struct Pins {
    /// Set at the *cut*, the moment that the backup captures. All shards share it.
    is_cut: Arc<AtomicBool>,
    /// Whether each file is still needed. Until this is set, all files are.
    files: OnceLock<BTreeMap<FileNumber, AtomicBool>>,
    is_released: AtomicBool,
}

impl Pins {
    pub(crate) fn new(is_cut: Arc<AtomicBool>) -> Pins {
        Pins { is_cut, files: OnceLock::new(), is_released: false.into() }
    }

    pub(crate) fn is_cut(&self) -> bool {
        self.is_cut.load(SeqCst)
    }

    pub(crate) fn contains(&self, file: FileNumber) -> bool {
        let files = self.files.get();
        !self.is_released() && files.is_none_or(|files| files.get(&file).is_some_and(|it| it.load(SeqCst)))
    }

    pub(crate) fn restrict_to(&self, files: impl Iterator<Item = FileNumber>) {
        self.files.get_or_init(|| files.map(|file| (file, true.into())).collect());
    }

    pub(crate) fn unpin(&self, file: FileNumber) {
        if let Some(is_pinned) = self.files.get().and_then(|files| files.get(&file)) {
            is_pinned.store(false, SeqCst);
        }
    }

    /// Unpins all files. If the shard calls it, the backup fails.
    pub(crate) fn release(&self) {
        self.is_released.store(true, SeqCst);
    }

    pub(crate) fn is_released(&self) -> bool {
        self.is_released.load(SeqCst)
    }
}

/// The part of a WAL file that has groups.
pub(crate) struct WalPrefix {
    pub file: FileNumber,
    pub sequence: WalSequence,
    pub len: u64,
}

/// The WAL at the cut.
pub(crate) struct WalImage {
    pub files: Vec<WalPrefix>,
    pub next_group: GroupNumber,
}

/// A shard's state at the cut, all of which is durable.
pub(crate) struct ShardImage {
    pub manifest: Manifest,
    pub wal: Vec<WalPrefix>,
    /// The WAL has all groups before this one.
    pub next_group: GroupNumber,
    /// The segments that the scrub has found corrupt.
    pub corrupt: BTreeSet<FileNumber>,
}
