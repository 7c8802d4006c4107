//! The reading end of a progress page.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::fence;
use std::time::Duration;

use rustix::thread::futex::{self, Flags, Timespec};

use super::segment::{MAGIC, Name, Segment};
use crate::descriptors::reserve_stdio;
use crate::fork::ProcessLocal;

/// Completes a relaxed load to an acquiring one, in the form that read-only memory allows.
fn acquired<T>(loaded: T) -> T {
    fence(Acquire);
    loaded
}

/// Finds the pages of a data directory's successive writers.
pub struct ProgressFinder {
    directory: File,
    slots: usize,
    name: Option<Name>,
    page: Option<Arc<ProgressReader>>,
}

impl ProgressFinder {
    /// For pages of `slots` values in the data directory `root`.
    ///
    /// # Errors
    /// The directory cannot be opened.
    pub fn open(root: &Path, slots: usize) -> io::Result<ProgressFinder> {
        reserve_stdio();
        Ok(ProgressFinder { directory: File::open(root)?, slots, name: None, page: None })
    }

    /// The page of the writer that runs now, if there is one and this process can attach it. It makes one
    /// system call, unless the writer is new.
    pub fn find(&mut self) -> Option<Arc<ProgressReader>> {
        let name = Name::announced(self.directory.as_fd());
        if name != self.name {
            let attach =
                |name| ProgressReader::attach(name, self.slots, self.directory.metadata().ok()?.uid());
            (self.name, self.page) = (name, name.and_then(attach));
        }
        self.page.clone()
    }
}

/// Reads a progress page. A forked child may only drop it.
pub struct ProgressReader(ProcessLocal<Segment>);

impl ProgressReader {
    fn attach(name: Name, slots: usize, directory_owner: u32) -> Option<Arc<ProgressReader>> {
        let page = ProgressReader(ProcessLocal::new(Segment::attach(name.id, slots, libc::SHM_RDONLY).ok()?));
        let is_named =
            acquired(page.0.header().magic.load(Relaxed)) == MAGIC && page.token() == name.token as u64;
        // Whoever can read the directory can announce a page, whose values count as proof of durability.
        let trusted = [0, directory_owner, rustix::process::geteuid().as_raw()];
        (is_named && trusted.contains(&page.0.status().ok()?.shm_perm.cuid)).then(|| Arc::new(page))
    }

    /// A random number that differs for each writer.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.0.header().token.load(Relaxed)
    }

    /// The values that the writer has published.
    pub fn values(&self) -> impl Iterator<Item = u64> {
        self.0.values().iter().map(|value| acquired(value.load(Relaxed)))
    }

    /// How many readers have attached the page, at least one. It makes a system call.
    #[must_use]
    pub fn readers(&self) -> u64 {
        self.0.status().map_or(1, |status| status.shm_nattch.saturating_sub(1).max(1))
    }

    fn changes(&self) -> u32 {
        acquired(self.0.header().changes.load(Relaxed))
    }

    pub(super) fn wake_all(&self) {
        let _ = futex::wake(&self.0.header().changes, Flags::empty(), i32::MAX as u32);
    }
}

/// A page at one moment. Take it before reading whatever the page's changes announce.
#[derive(Clone)]
pub struct Seen {
    page: Arc<ProgressReader>,
    changes: u32,
}

impl Seen {
    /// The page as it is now.
    #[must_use]
    pub fn of(page: Arc<ProgressReader>) -> Seen {
        Seen { changes: page.changes(), page }
    }

    /// The page itself.
    #[must_use]
    pub fn page(&self) -> &Arc<ProgressReader> {
        &self.page
    }

    /// Whether the writer has marked a change since that moment.
    #[must_use]
    pub fn has_changed(&self) -> bool {
        self.page.changes() != self.changes
    }

    /// Sleeps until the page changes. It may return early.
    pub(super) fn wait(&self, timeout: Duration) {
        let (word, timeout) = (&self.page.0.header().changes, Timespec::try_from(timeout).ok());
        // The writer wakes only one reader.
        if futex::wait(word, Flags::empty(), self.changes, timeout.as_ref()).is_ok() && self.has_changed() {
            self.page.wake_all();
        }
    }
}
