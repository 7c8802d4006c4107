//! What a shard keeps for a backup: its state at the cut, and the files whose removal has to wait.

use std::sync::Arc;

use crate::ids::{FileNumber, GroupNumber};
use crate::mailbox::backup::{Pins, WalImage, WalPrefix};
use crate::manifest::Manifest;
use crate::planted::{Planted, planted};
use crate::wal::ring::WalRing;

/// The parts of the state that are saved so far.
#[derive(Default)]
pub(crate) struct Capture {
    pub wal: Option<WalImage>,
    pub manifest: Option<Manifest>,
}

#[derive(Default)]
pub(crate) struct BackupState {
    pins: Option<Arc<Pins>>,
    /// The last group that was published since the shard opened.
    pub published: GroupNumber,
    /// Present from the start of a backup until it takes the image.
    pub capture: Option<Capture>,
    /// Pinned files that have left the manifest, and whether each has no readers.
    pub deferred: Vec<(FileNumber, bool)>,
}

impl BackupState {
    pub(crate) fn begin(&mut self, pins: Arc<Pins>) {
        self.release();
        (self.pins, self.capture) = (Some(pins), Some(Capture::default()));
    }

    /// Fails the backup in progress, if there is one.
    pub(crate) fn release(&mut self) {
        self.capture = None;
        if let Some(pins) = self.pins.take() {
            pins.release();
        }
    }

    pub(crate) fn is_pinned(&self, file: FileNumber) -> bool {
        self.pins.as_ref().is_some_and(|pins| pins.contains(file))
    }

    /// To be called before a group is added to the WAL.
    pub(crate) fn save_wal(&mut self, wal: &WalRing) {
        if !planted(Planted::BackupShardsCutApart) {
            self.capture_if_cut(wal);
        }
    }

    /// To be called before the manifest changes.
    pub(crate) fn save_all(&mut self, wal: &WalRing, manifest: &Manifest) {
        if let Some(capture) = self.capture_if_cut(wal) {
            capture.manifest.get_or_insert_with(|| manifest.clone());
        }
    }

    fn capture_if_cut(&mut self, wal: &WalRing) -> Option<&mut Capture> {
        let capture = self.capture.as_mut().filter(|_| self.pins.as_ref().is_some_and(|it| it.is_cut()))?;
        capture.wal.get_or_insert_with(|| {
            let used = wal.full.iter().chain(&wal.active).filter(|file| file.position > 0);
            let files = used.map(|it| WalPrefix { file: it.number, sequence: it.sequence, len: it.position });
            WalImage { files: files.collect(), next_group: wal.next_group }
        });
        Some(capture)
    }
}
