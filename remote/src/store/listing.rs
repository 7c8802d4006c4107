//! Listings, page by page.
//!
//! Stores differ: Azure cannot start a listing after a name, and S3 Express returns names in no particular
//! order. So nothing is assumed about the pages, and they are filtered and sorted here.
//!
//! S3 Express also lists only whole folders. After a restart, that takes 12,000 requests at 100 TB, and
//! retention waits for them.

use std::collections::{BTreeMap, BTreeSet};

use super::{Failure, ObjectInfo, ObjectStore, Operation, StoreError, StoreFuture};

/// Most objects requested in one page: the largest page of S3 and Google Cloud Storage.
pub(super) const PAGE_OBJECTS_MAX: usize = 1000;

/// Small requests that one task sends concurrently. Fewer than the default of `requests_max`, which leaves
/// room for readers.
pub(crate) const CONCURRENT_REQUESTS: usize = 16;

/// The response to one request of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    /// Objects in any order, possibly with some that were not requested. May be empty before the last page.
    pub objects: Vec<ObjectInfo>,
    /// The continuation token for the next page; none on the last page.
    pub next: Option<String>,
}

impl Page {
    /// A page with these objects, followed by the page that `next` continues with.
    #[must_use]
    pub fn new(objects: Vec<ObjectInfo>, next: Option<String>) -> Page {
        Page { objects, next }
    }
}

/// Implements [`ObjectStore::list_page`] for a store that implements [`ObjectStore::list`] itself.
pub(super) fn page_of_list<'a, S: ObjectStore + ?Sized>(
    store: &'a S,
    prefix: &'a str,
    after: &'a str,
    max: usize,
) -> StoreFuture<'a, Page> {
    Box::pin(async move {
        let objects = store.list(prefix, after, max.min(PAGE_OBJECTS_MAX)).await?;
        let has_more = objects.len() >= PAGE_OBJECTS_MAX && max > PAGE_OBJECTS_MAX;
        let next = objects.last().filter(|_| has_more).map(|last| last.name.clone());
        Ok(Page { objects, next })
    })
}

/// Implements [`ObjectStore::list`] for a store that implements [`ObjectStore::list_page`] itself.
///
/// # Errors
/// The error of the first page that fails.
pub(super) async fn list_of_pages(
    store: &dyn ObjectStore,
    prefix: &str,
    after: &str,
    max: usize,
) -> Result<Vec<ObjectInfo>, StoreError> {
    let mut found = BTreeMap::new();
    let keep = |object: ObjectInfo| {
        found.insert(object.name.clone(), object);
        if found.len() > max {
            found.pop_last();
        }
    };
    for_each_listed(store, prefix, after, max, keep).await?;
    Ok(found.into_values().collect())
}

/// Shows at least what [`ObjectStore::list`] returns, in any order, without keeping it in memory.
///
/// # Errors
/// The error of the first page that fails.
pub(crate) async fn for_each_listed(
    store: &dyn ObjectStore,
    prefix: &str,
    after: &str,
    max: usize,
    mut each: impl FnMut(ObjectInfo),
) -> Result<(), StoreError> {
    for_each_page(store, prefix, after, max, |Page { objects, .. }| {
        objects.into_iter().filter(|it| it.name.starts_with(prefix) && *it.name > *after).for_each(&mut each);
        true
    })
    .await
}

/// Shows the pages of a listing as the store sends them, while `goes_on` returns true.
///
/// # Errors
/// The error of the first page that fails.
pub(crate) async fn for_each_page(
    store: &dyn ObjectStore,
    prefix: &str,
    after: &str,
    max: usize,
    mut goes_on: impl FnMut(Page) -> bool,
) -> Result<(), StoreError> {
    let (mut token, mut tokens) = (None, BTreeSet::new());
    loop {
        let page = store.list_page(prefix, after, max, token.as_deref()).await?;
        let (next, is_wanted) = (page.next.clone(), goes_on(page));
        let Some(next) = next.filter(|_| is_wanted) else { return Ok(()) };
        if !tokens.insert(next.clone()) {
            let reason = "the store repeated a continuation token, so the listing would never end";
            return Err(StoreError::new(store.url(), Operation::List, prefix, Failure::Other, reason));
        }
        token = Some(next);
    }
}
