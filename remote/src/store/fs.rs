//! An object store in a directory: durable, atomic across processes, and readable with `ls`.
//!
//! An object is written to a temporary file (`drafts.rs`), synced, and moved to its name, which fails if the
//! name exists. Each directory above it is then synced. Where those syncs cost too much, small objects are
//! records in one file instead (`journaled.rs`).

mod access;
mod direct;
mod drafts;
mod folders;
mod journal;
mod journaled;
mod mount;
mod place;
mod record;
mod walk;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use self::journal::Journal;
use self::journaled::Journaled;
use self::mount::Mount;
pub(crate) use self::mount::MountCheck;
use self::place::FileStore;
use super::multipart::staged;
use super::{
    Created, Failure, Multipart, ObjectInfo, ObjectStore, Operation, Progress, StoreError, StoreFuture, name,
};

/// Objects as files below one folder.
pub struct Folder {
    url: String,
    place: Arc<dyn Objects>,
}

/// The blocking form of [`ObjectStore`]'s operations. The caller has validated the names.
trait Objects: Send + Sync {
    fn create(&self, name: &str, bytes: &[u8]) -> io::Result<Created>;
    /// Concatenates `parts` into a new object, with one part in memory at a time.
    fn compose(&self, name: &str, parts: &[String]) -> io::Result<()>;
    /// Length and checksum of an object.
    fn read_back(&self, name: &str) -> io::Result<(u64, u32)>;
    /// All of an object, or a range of it.
    fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Bytes>;
    fn info(&self, name: &str) -> io::Result<Option<ObjectInfo>>;
    fn list(&self, prefix: &str, after: &str, max: usize) -> io::Result<Vec<ObjectInfo>>;
    fn delete(&self, name: &str) -> io::Result<()>;
    fn erase_deleted(&self) -> io::Result<()> {
        Ok(())
    }
}

impl Folder {
    /// Opens or creates the store in `root`, and removes the temporary files of crashed writers. What it
    /// creates has the log's permissions, so other users of the host cannot read it.
    ///
    /// # Errors
    /// Any error of the file system.
    pub fn open(root: &Path) -> io::Result<Self> {
        if access::is_public(root) {
            tracing::warn!(
                store = %root.display(),
                "any user of this host can read the records in the store; run `chmod -R o-rwx` on it"
            );
        }
        Self::with(root, Arc::new(FileStore::open(root)?))
    }

    /// Opens an existing store, and changes nothing in it.
    pub(super) fn open_read_only(root: &Path) -> io::Result<Self> {
        Self::with(root, Arc::new(FileStore::open_read_only(root)?))
    }

    /// A store whose directory is opened on demand. Each request fails while `check` fails.
    pub(super) fn open_on_demand(root: &Path, check: MountCheck) -> io::Result<Self> {
        Self::with(root, Arc::new(Mount::new(root, check)))
    }

    /// Opens a store on a log's own disk, where each sync may delay a commit. A small object becomes a record
    /// in a journal, which takes one sync instead of three. This store also finds the files that
    /// [`open`](Self::open) has written, but `open` does not find the journal's objects.
    ///
    /// # Errors
    /// Any error of the file system.
    pub fn open_journaled(root: &Path) -> io::Result<Self> {
        Self::with(root, Arc::new(Journaled::open(root)?))
    }

    /// The names below `prefix` in a journaled store, unsorted. It changes nothing, and delays no writer.
    pub(crate) fn names_in_journaled(root: &Path, prefix: &str) -> io::Result<Vec<String>> {
        let files = match FileStore::open_read_only(root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            files => files?.list(prefix, "", usize::MAX)?,
        };
        let small = Journal::peek(root)?.into_keys().filter(|name| name.starts_with(prefix));
        Ok(small.chain(files.into_iter().map(|it| it.name)).collect())
    }

    /// As [`names_in_journaled`](Self::names_in_journaled), with the contents. The store must exist.
    pub(crate) fn read_journaled(root: &Path, prefix: &str) -> io::Result<Vec<(String, Bytes)>> {
        let small = Journal::peek(root)?.into_iter().filter(|(name, _)| name.starts_with(prefix));
        let files = FileStore::open_read_only(root)?;
        let read = |it: ObjectInfo| files.read(&it.name, None).map(|bytes| (it.name, bytes));
        let large = files.list(prefix, "", usize::MAX)?.into_iter().map(read);
        // The writer may have deleted some since the listing.
        let large =
            large.filter(|it| !it.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound));
        small.map(|(name, object)| Ok((name, object.bytes))).chain(large).collect()
    }

    fn with(root: &Path, place: Arc<dyn Objects>) -> io::Result<Self> {
        Ok(Self { url: format!("file://{}", std::path::absolute(root)?.display()), place })
    }

    /// Runs `work` on a blocking thread, so that a slow sync does not stall the runtime. Dropping the future
    /// does not cancel the work.
    fn blocking<'a, T: Send + 'static>(
        &'a self,
        operation: Operation,
        name: &'a str,
        bytes: usize,
        work: impl FnOnce(&dyn Objects, &str) -> io::Result<T> + Send + 'static,
    ) -> StoreFuture<'a, T> {
        Box::pin(async move {
            if operation != Operation::List {
                name::check(&self.url, operation, name, bytes)?;
            }
            let (place, owned, progress) = (self.place.clone(), name.to_owned(), Progress::nested(None));
            let work = move || progress.watch_blocking(|| work(&*place, &owned));
            let done = tokio::task::spawn_blocking(work).await;
            done.map_err(io::Error::other).flatten().map_err(|error| StoreError {
                store: self.url.clone(),
                operation,
                name: name.to_owned(),
                failure: classify(&error),
                reason: error.to_string(),
            })
        })
    }
}

fn classify(error: &io::Error) -> Failure {
    use io::ErrorKind::{
        InvalidFilename, IsADirectory, NotADirectory, NotFound, PermissionDenied, ReadOnlyFilesystem,
        UnexpectedEof,
    };
    match error.kind() {
        NotFound => Failure::NotFound,
        UnexpectedEof => Failure::Short,
        InvalidFilename | IsADirectory | NotADirectory | PermissionDenied | ReadOnlyFilesystem => {
            Failure::Refused
        }
        _ => Failure::Other,
    }
}

impl ObjectStore for Folder {
    fn url(&self) -> &str {
        &self.url
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> StoreFuture<'a, Created> {
        self.blocking(Operation::Create, name, bytes.len(), move |place, name| place.create(name, &bytes))
    }

    fn enforces_conditional_create(&self) -> StoreFuture<'_, bool> {
        Box::pin(async { Ok(true) })
    }

    fn erase_deleted(&self) -> StoreFuture<'_, ()> {
        self.blocking(Operation::Delete, "journal", 0, |place, _| place.erase_deleted())
    }

    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Bytes> {
        self.blocking(Operation::Get, name, 0, |place, name| place.read(name, None))
    }

    fn read_back<'a>(&'a self, name: &'a str) -> StoreFuture<'a, (u64, u32)> {
        self.blocking(Operation::Get, name, 0, |place, name| place.read_back(name))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        self.blocking(Operation::GetRange, name, 0, |place, name| place.read(name, Some(range)))
    }

    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
        self.blocking(Operation::Info, name, 0, |place, name| place.info(name))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        if !name::can_begin(prefix) {
            return Box::pin(async { Ok(Vec::new()) });
        }
        let after = after.to_owned();
        self.blocking(Operation::List, prefix, 0, move |place, prefix| place.list(prefix, &after, max))
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String> {
        Box::pin(staged(self, name, step, move |parts| async move {
            parts.iter().try_for_each(|part| name::check(&self.url, Operation::Multipart, part, 0))?;
            let parts = parts.to_vec();
            self.blocking(Operation::Multipart, name, 0, move |place, name| place.compose(name, &parts)).await
        }))
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        self.blocking(Operation::Delete, name, 0, |place, name| place.delete(name))
    }
}
