//! A store in a folder: durable, atomic among processes, and readable with `ls`.
//!
//! An object is written aside (`drafts.rs`), flushed, and then moved to its name, which fails if there is
//! one. After that every folder above it is flushed too.

mod direct;
mod drafts;
mod folders;
mod place;
mod walk;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use self::place::Place;
use super::multipart::staged;
use super::{Answer, Created, Failure, Multipart, ObjectInfo, ObjectStore, Operation, StoreError, name};

/// Objects as files below one folder.
pub struct Folder {
    url: String,
    place: Arc<Place>,
}

impl Folder {
    /// Opens the store in `root`, makes the folder if it is missing, and removes what writers left there
    /// that no longer live.
    ///
    /// # Errors
    /// What the file system says.
    pub fn open(root: &Path) -> io::Result<Self> {
        let url = format!("file://{}", std::path::absolute(root)?.display());
        Ok(Self { url, place: Arc::new(Place::open(root)?) })
    }

    /// Does `work` on a thread that may block: a flush takes as long as the disk likes, and the runtime's own
    /// threads have other requests to go on with. A caller who stops waiting does not stop the work.
    fn blocking<'a, T: Send + 'static>(
        &'a self,
        operation: Operation,
        name: &'a str,
        bytes: usize,
        work: impl FnOnce(&Place, &str) -> io::Result<T> + Send + 'static,
    ) -> Answer<'a, T> {
        Box::pin(async move {
            if operation != Operation::List {
                name::check(&self.url, operation, name, bytes)?;
            }
            let (place, owned) = (self.place.clone(), name.to_owned());
            let done = tokio::task::spawn_blocking(move || work(&place, &owned)).await;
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

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> Answer<'a, Created> {
        self.blocking(Operation::Create, name, bytes.len(), move |place, name| place.create(name, &bytes))
    }

    fn get<'a>(&'a self, name: &'a str) -> Answer<'a, Bytes> {
        self.blocking(Operation::Get, name, 0, |place, name| place.read(name, None))
    }

    fn read_back<'a>(&'a self, name: &'a str) -> Answer<'a, (u64, u32)> {
        self.blocking(Operation::Get, name, 0, |place, name| place.read_back(name))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Answer<'a, Bytes> {
        self.blocking(Operation::GetRange, name, 0, |place, name| place.read(name, Some(range)))
    }

    fn info<'a>(&'a self, name: &'a str) -> Answer<'a, Option<ObjectInfo>> {
        self.blocking(Operation::Info, name, 0, |place, name| place.info(name))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> Answer<'a, Vec<ObjectInfo>> {
        if !name::can_begin(prefix) {
            return Box::pin(async { Ok(Vec::new()) });
        }
        let after = after.to_owned();
        self.blocking(Operation::List, prefix, 0, move |place, prefix| place.list(prefix, &after, max))
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> Answer<'a, String> {
        Box::pin(staged(self, name, step, move |parts| async move {
            parts.iter().try_for_each(|part| name::check(&self.url, Operation::Multipart, part, 0))?;
            let parts = parts.to_vec();
            self.blocking(Operation::Multipart, name, 0, move |place, name| place.compose(name, &parts)).await
        }))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Answer<'a, ()> {
        self.blocking(Operation::Delete, name, 0, |place, name| place.delete(name))
    }
}
