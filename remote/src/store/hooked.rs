//! A store whose requests pass through a hook, so that a test can count, delay or fail them.

use std::any::Any;
use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::Bytes;

use super::{
    Created, Failure, Memory, Multipart, ObjectInfo, ObjectStore, Operation, StoreError, StoreFuture,
};
use crate::stretches::checksum;

/// What a test does with each request.
pub trait Hook: Send + Sync + 'static {
    /// Handles a request. The store receives it only if the hook awaits `send`.
    fn handle<T: Any + Send>(
        &self,
        request: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> impl Future<Output = Result<T, StoreError>> + Send;

    /// Replaces the store's URL.
    fn url(&self) -> Option<&str> {
        None
    }

    /// Whether the store reports checksums, as S3 does. The hook then sees an `Info` that returns the bytes.
    fn attests(&self) -> bool {
        false
    }
}

/// A request, as a hook sees it.
#[non_exhaustive]
pub struct Request<'a> {
    /// Its kind.
    pub operation: Operation,
    /// The object's name, or the prefix of a listing.
    pub name: &'a str,
    /// The object to create.
    pub body: Option<Bytes>,
    /// The length of a range, or the most objects to list.
    pub limit: u64,
    url: &'a str,
}

impl Request<'_> {
    /// Whether it stands for the whole trial of conditional create, which passes unless the hook fails it.
    pub fn is_trial(&self) -> bool {
        self.operation == Operation::Create && self.body.is_none()
    }

    /// An error for this request.
    pub fn error(&self, failure: Failure) -> StoreError {
        StoreError::new(self.url, self.operation, self.name, failure, "an injected fault")
    }
}

/// A store behind a hook. It dereferences to the hook, and the default store is in memory.
#[non_exhaustive]
pub struct Hooked<H> {
    store: Arc<dyn ObjectStore>,
    hook: H,
}

impl<H: Hook> Hooked<H> {
    /// Puts `hook` in front of `store`.
    pub fn new(store: Arc<dyn ObjectStore>, hook: H) -> Arc<Self> {
        Arc::new(Hooked { store, hook })
    }

    fn request<'a>(&'a self, operation: Operation, name: &'a str) -> Request<'a> {
        Request { operation, name, body: None, limit: 0, url: self.url() }
    }

    fn pass<'a, T: Any + Send>(
        &'a self,
        request: Request<'a>,
        send: StoreFuture<'a, T>,
    ) -> StoreFuture<'a, T> {
        Box::pin(self.hook.handle(request, send))
    }
}

impl<H: Default> Default for Hooked<H> {
    fn default() -> Self {
        Hooked { store: Arc::new(Memory::default()), hook: H::default() }
    }
}

impl<H> Deref for Hooked<H> {
    type Target = H;

    fn deref(&self) -> &H {
        &self.hook
    }
}

impl<H: Hook> ObjectStore for Hooked<H> {
    fn url(&self) -> &str {
        self.hook.url().unwrap_or(self.store.url())
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> StoreFuture<'a, Created> {
        let request = Request { body: Some(bytes.clone()), ..self.request(Operation::Create, name) };
        self.pass(request, self.store.create(name, bytes))
    }

    /// The real trial makes more requests than most tests, and would use up their faults.
    fn enforces_conditional_create(&self) -> StoreFuture<'_, bool> {
        self.pass(self.request(Operation::Create, "trial/"), Box::pin(async { Ok(true) }))
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String> {
        self.pass(self.request(Operation::Multipart, name), self.store.multipart(name, step))
    }

    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Bytes> {
        self.pass(self.request(Operation::Get, name), self.store.get(name))
    }

    fn attest<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<(u64, u32)>> {
        Box::pin(async move {
            if !self.hook.attests() {
                return Ok(None);
            }
            let bytes = self.pass(self.request(Operation::Info, name), self.store.get(name)).await?;
            Ok(Some((bytes.len() as u64, checksum(&bytes))))
        })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        let limit = range.end.saturating_sub(range.start);
        let request = Request { limit, ..self.request(Operation::GetRange, name) };
        self.pass(request, self.store.get_range(name, range))
    }

    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
        Box::pin(async move {
            match self.pass(self.request(Operation::Info, name), self.store.info(name)).await {
                Err(error) if error.failure == Failure::NotFound => Ok(None),
                found => found,
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        let request = Request { limit: max as u64, ..self.request(Operation::List, prefix) };
        self.pass(request, self.store.list(prefix, after, max))
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        self.pass(self.request(Operation::Delete, name), self.store.delete(name))
    }
}
