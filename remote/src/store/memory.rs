//! A store in memory: for tests and the simulator.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use thalweg_io::wall_ms;

use super::multipart::staged;
use super::{Created, Failure, Multipart, ObjectInfo, ObjectStore, Operation, StoreError, StoreFuture, name};

/// Objects in one map behind one lock, which makes a create atomic. Clones share it.
#[derive(Clone)]
pub struct Memory {
    objects: Arc<Mutex<BTreeMap<String, Object>>>,
    clock_ms: Arc<dyn Fn() -> i64 + Send + Sync>,
}

struct Object {
    bytes: Bytes,
    modified_ms: i64,
}

impl Default for Memory {
    fn default() -> Self {
        Self::new(wall_ms)
    }
}

impl Memory {
    /// An empty store that dates its objects by `clock_ms`, in ms since the Unix epoch.
    pub fn new(clock_ms: impl Fn() -> i64 + Send + Sync + 'static) -> Self {
        Self { objects: Arc::default(), clock_ms: Arc::new(clock_ms) }
    }

    fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Object>> {
        self.objects.lock().expect("no holder of this lock panics")
    }

    fn error(&self, operation: Operation, name: &str, failure: Failure, reason: String) -> StoreError {
        StoreError { store: self.url().to_owned(), operation, name: name.to_owned(), failure, reason }
    }

    fn create_now(&self, name: &str, bytes: Bytes) -> Result<Created, StoreError> {
        name::check(self.url(), Operation::Create, name, bytes.len())?;
        self.insert(name, bytes)
    }

    fn insert(&self, name: &str, bytes: Bytes) -> Result<Created, StoreError> {
        let mut objects = self.objects();
        if objects.contains_key(name) {
            return Ok(Created::Exists);
        }
        // As in a file system, so that a test finds what would fail there.
        let mut above = name.match_indices('/').map(|(at, _)| &name[..at]);
        let folder = format!("{name}/");
        let below =
            objects.range(folder.clone()..).next().is_some_and(|(other, _)| other.starts_with(&folder));
        if below || above.any(|part| objects.contains_key(part)) {
            let reason = "one object's name is the folder of another".to_owned();
            return Err(self.error(Operation::Create, name, Failure::Refused, reason));
        }
        objects.insert(name.to_owned(), Object { bytes, modified_ms: (self.clock_ms)() });
        Ok(Created::Yes)
    }

    fn read(&self, operation: Operation, name: &str) -> Result<Bytes, StoreError> {
        name::check(self.url(), operation, name, 0)?;
        let found = self.objects().get(name).map(|object| object.bytes.clone());
        found.ok_or_else(|| self.error(operation, name, Failure::NotFound, "no such object".to_owned()))
    }

    fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        let bytes = self.read(Operation::GetRange, name)?;
        if range.end > bytes.len() as u64 {
            let reason = format!(
                "the object has {} B, but bytes {}..{} were requested",
                bytes.len(),
                range.start,
                range.end
            );
            return Err(self.error(Operation::GetRange, name, Failure::Short, reason));
        }
        Ok(bytes.slice(range.start.min(range.end) as usize..range.end as usize))
    }

    fn list_now(&self, prefix: &str, after: &str, max: usize) -> Vec<ObjectInfo> {
        if !name::can_begin(prefix) {
            return Vec::new();
        }
        let start = if after >= prefix { Bound::Excluded(after) } else { Bound::Included(prefix) };
        let objects = self.objects();
        let from = objects.range::<str, _>((start, Bound::Unbounded));
        from.take_while(|(name, _)| name.starts_with(prefix)).take(max).map(describe).collect()
    }
}

fn describe((name, object): (&String, &Object)) -> ObjectInfo {
    ObjectInfo { name: name.clone(), bytes: object.bytes.len() as u64, modified_ms: object.modified_ms }
}

impl ObjectStore for Memory {
    fn url(&self) -> &str {
        "memory:"
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> StoreFuture<'a, Created> {
        Box::pin(async move { self.create_now(name, bytes) })
    }

    fn enforces_conditional_create(&self) -> StoreFuture<'_, bool> {
        Box::pin(async { Ok(true) })
    }

    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Bytes> {
        Box::pin(async move { self.read(Operation::Get, name) })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        Box::pin(async move { self.read_range(name, range) })
    }

    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
        Box::pin(async move {
            name::check(self.url(), Operation::Info, name, 0)?;
            Ok(self.objects().get_key_value(name).map(describe))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        Box::pin(async move { Ok(self.list_now(prefix, after, max)) })
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String> {
        Box::pin(staged(self, name, step, move |parts| async move {
            let parts: Result<Vec<_>, _> =
                parts.iter().map(|part| self.read(Operation::Multipart, part)).collect();
            self.insert(name, parts?.concat().into()).map(drop)
        }))
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            name::check(self.url(), Operation::Delete, name, 0)?;
            self.objects().remove(name);
            Ok(())
        })
    }
}
