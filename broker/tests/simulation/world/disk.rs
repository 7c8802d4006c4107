//! A node's data directory.

use thalweg_io::sim::SimDisk;
use thalweg_remote::store::{Memory, ObjectStore};

use super::store::at_once;

/// Clones share it.
#[derive(Clone)]
pub(crate) struct Disk {
    pub files: SimDisk,
    /// The local copy of the remote manifest.
    pub(super) manifest: Memory,
}

impl Disk {
    pub(super) fn empty() -> Disk {
        Disk { files: SimDisk::new(fastrand::u64(..)), manifest: Memory::default() }
    }

    /// An independent copy, as a power cut at this moment could leave it.
    pub(crate) fn snapshot(&self) -> Disk {
        let copy = Disk { files: self.files.snapshot(), manifest: Memory::default() };
        copy.files.crash();
        for object in at_once(self.manifest.list("", "", usize::MAX)) {
            at_once(copy.manifest.create(&object.name, at_once(self.manifest.get(&object.name))));
        }
        copy
    }

    /// Flips a bit wherever a file whose path contains `path_part` has `text`. Returns how often.
    pub(crate) fn corrupt(&self, path_part: &str, text: &str) -> usize {
        let mut flipped = 0;
        for (path, _) in self.files.files().iter().filter(|it| it.0.to_string_lossy().contains(path_part)) {
            for at in positions(&self.files.contents(path).unwrap(), text) {
                self.files.flip_bit(path, at as u64 * 8);
                flipped += 1;
            }
        }
        flipped
    }
}

pub(super) fn positions(bytes: &[u8], text: &str) -> Vec<usize> {
    let text = text.as_bytes();
    (0..bytes.len()).filter(|at| bytes[*at] == text[0] && bytes[*at..].starts_with(text)).collect()
}
