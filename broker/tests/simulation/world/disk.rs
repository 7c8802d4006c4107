//! A node's data directory.

use std::io::BufRead;
use std::time::Duration;

use thalweg::internal::segment::{TRAILER_BYTES, Trailer};
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimDisk, SimOptions, system};
use thalweg_remote::store::{Memory, ObjectStore};
use tokio::time::timeout;

use super::store::at_once;
use super::{Sim, pass};
use crate::client::Producer;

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

    /// Shrinks the disk until so many bytes are free. It must have its original size.
    pub(crate) fn leave_free(&self, bytes: u64) {
        self.files.set_capacity(SimOptions::random().capacity_bytes - self.files.free_bytes() + bytes);
    }

    /// Nothing completes for so long.
    pub(crate) fn hang(&self, ms: u64) {
        self.files.hang_until(system::now().plus_us(ms * 1000));
    }

    pub(crate) fn delay_writes(&self, ms: u64) {
        self.files.plan(FaultRule::new(OpKind::Write, Effect::Delay(ms * 1_000_000)).always());
    }

    pub(crate) fn run_out_of_descriptors(&self) {
        let error = Effect::Error(rustix::io::Errno::MFILE.raw_os_error());
        self.files.plan(FaultRule::new(OpKind::Open, error).always());
    }

    /// The next reads of the segments that have `text` fail. Returns how many there are.
    pub(crate) fn fail_reads(&self, text: &str, errno: rustix::io::Errno, times: u64) -> usize {
        let is_segment =
            |bytes: &[u8]| Trailer::read(&bytes[bytes.len().saturating_sub(TRAILER_BYTES)..]).is_ok();
        let mut files = self.files.files();
        files.retain(|(path, _)| {
            self.files.contents(path).is_some_and(|it| is_segment(&it) && !positions(&it, text).is_empty())
        });
        for (path, _) in &files {
            let error = Effect::Error(errno.raw_os_error());
            self.files.plan(FaultRule::new(OpKind::Read, error).on(path.to_string_lossy()).times(times));
        }
        files.len()
    }

    /// Undoes the faults above. A hang ends by itself.
    pub(crate) fn repair(&self) {
        self.files.clear_faults();
        self.files.set_capacity(SimOptions::random().capacity_bytes);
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

impl Sim {
    /// Writes to a topic's first partition until not even a small record fits.
    pub(crate) async fn fill(&self, topic: &str) {
        for bytes in [500_000, 10] {
            let (mut producer, record) = (Producer::plain(self), ["x".repeat(bytes)]);
            while timeout(Duration::from_secs(3), producer.send(topic, 0, &record)).await.is_ok() {
                pass(30).await;
            }
        }
    }
}

pub(super) fn positions(bytes: &[u8], text: &str) -> Vec<usize> {
    let (text, mut rest, mut found) = (text.as_bytes(), bytes, Vec::new());
    // `skip_until` uses the standard library's memchr, which is optimised even in a test build.
    while rest.skip_until(text[0]).unwrap() > 0 {
        let at = bytes.len() - rest.len() - 1;
        if bytes[at..].starts_with(text) {
            found.push(at);
        }
    }
    found
}
