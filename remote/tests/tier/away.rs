//! A store that is out of reach at times.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use thalweg_remote::store::{
    Created, Failure, Memory, Multipart, ObjectInfo, ObjectStore, Operation, StoreError, StoreFuture,
};

pub(crate) struct Away {
    url: &'static str,
    store: Arc<dyn ObjectStore>,
    away: AtomicBool,
}

impl Default for Away {
    fn default() -> Away {
        Away::at("away:")
    }
}

impl Away {
    pub(crate) fn at(url: &'static str) -> Away {
        Away::over(url, Arc::new(Memory::default()))
    }

    pub(crate) fn over(url: &'static str, store: Arc<dyn ObjectStore>) -> Away {
        Away { url, store, away: AtomicBool::new(false) }
    }

    pub(crate) fn go(&self, away: bool) {
        self.away.store(away, Ordering::Relaxed);
    }

    fn if_there<'a, T: Send + 'a>(&'a self, name: &'a str, answer: StoreFuture<'a, T>) -> StoreFuture<'a, T> {
        if !self.away.load(Ordering::Relaxed) {
            return answer;
        }
        let error = StoreError {
            store: self.url.to_owned(),
            operation: Operation::Get,
            name: name.to_owned(),
            failure: Failure::Unreachable,
            reason: "nobody answers".to_owned(),
        };
        Box::pin(async { Err(error) })
    }
}

impl ObjectStore for Away {
    fn url(&self) -> &str {
        self.url
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> StoreFuture<'a, Created> {
        self.if_there(name, self.store.create(name, bytes))
    }

    fn enforces_conditional_create(&self) -> StoreFuture<'_, bool> {
        self.if_there("trial/", Box::pin(async { Ok(true) }))
    }

    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Bytes> {
        self.if_there(name, self.store.get(name))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        self.if_there(name, self.store.get_range(name, range))
    }

    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
        self.if_there(name, self.store.info(name))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        self.if_there(prefix, self.store.list(prefix, after, max))
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String> {
        self.if_there(name, self.store.multipart(name, step))
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        self.if_there(name, self.store.delete(name))
    }
}
