//! The part of a store below a prefix, as a store of its own.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::listing::list_of_pages;
use super::{Created, Multipart, ObjectInfo, ObjectStore, Page, StoreFuture};

/// The objects of a store in one of its folders.
pub struct Prefixed {
    store: Arc<dyn ObjectStore>,
    /// Ends with a slash.
    prefix: String,
    url: String,
}

impl Prefixed {
    /// The objects of `store` in `folder`; all of them if that is empty.
    pub fn wrap(store: Arc<dyn ObjectStore>, folder: &str) -> Arc<dyn ObjectStore> {
        if folder.is_empty() {
            return store;
        }
        let url = format!("{} (in {folder}/)", store.url());
        Arc::new(Prefixed { store, prefix: format!("{folder}/"), url })
    }

    fn full(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn relative(&self, info: ObjectInfo) -> Option<ObjectInfo> {
        Some(ObjectInfo { name: info.name.strip_prefix(&self.prefix)?.to_owned(), ..info })
    }
}

impl ObjectStore for Prefixed {
    fn url(&self) -> &str {
        &self.url
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> StoreFuture<'a, Created> {
        Box::pin(async move { self.store.create(&self.full(name), bytes).await })
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String> {
        Box::pin(async move { self.store.multipart(&self.full(name), step).await })
    }

    fn erase_deleted(&self) -> StoreFuture<'_, ()> {
        self.store.erase_deleted()
    }

    fn enforces_conditional_create(&self) -> StoreFuture<'_, bool> {
        self.store.enforces_conditional_create()
    }

    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Bytes> {
        Box::pin(async move { self.store.get(&self.full(name)).await })
    }

    fn read_back<'a>(&'a self, name: &'a str) -> StoreFuture<'a, (u64, u32)> {
        Box::pin(async move { self.store.read_back(&self.full(name)).await })
    }

    fn attest<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<(u64, u32)>> {
        Box::pin(async move { self.store.attest(&self.full(name)).await })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        Box::pin(async move { self.store.get_range(&self.full(name), range).await })
    }

    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
        Box::pin(async move { Ok(self.store.info(&self.full(name)).await?.and_then(|it| self.relative(it))) })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        Box::pin(list_of_pages(self, prefix, after, max))
    }

    fn list_page<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
        max: usize,
        token: Option<&'a str>,
    ) -> StoreFuture<'a, Page> {
        Box::pin(async move {
            let after = if after.is_empty() { String::new() } else { self.full(after) };
            let Page { objects, next } = self.store.list_page(&self.full(prefix), &after, max, token).await?;
            Ok(Page { objects: objects.into_iter().filter_map(|info| self.relative(info)).collect(), next })
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(async move { self.store.delete(&self.full(name)).await })
    }
}
