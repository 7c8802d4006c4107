//! Finds out whether a log still owns its store, without waiting for the worker or writing anything.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use thalweg::Retention;
use tokio::time::{Instant, sleep};

use super::error::TierError;
use super::manifest::edit::edit_name;
use super::manifest::root::SharedCatalog;
use super::manifest::version::Header;
use super::manifest::versions::{Stored, numbers_after};
use super::roles::Roles;
use crate::store::ObjectStore;

/// How often [`fenced`](super::TierExt::fenced) asks the store.
pub const OWNER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A listing costs more than asking for one name, but a new owner eventually deletes its first versions.
const LIST_EVERY: Duration = Duration::from_secs(60);

/// The owner of a manifest. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Owner {
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) catalog: SharedCatalog,
    pub(super) identity: u128,
}

impl Owner {
    /// Succeeds only if no other owner had taken the manifest when the call began.
    pub(crate) async fn check(&self) -> Result<(), TierError> {
        let (mut owner, mut epoch, mut number) = {
            let catalog = self.catalog.read();
            (catalog.owner, catalog.epoch, catalog.number)
        };
        if let Some(last) = numbers_after(&*self.store, number, usize::MAX).await?.pop() {
            Header { owner, epoch, number, .. } = Stored::read(&*self.store, last).await?.header;
        }
        if number == 0 || owner == self.identity {
            return Ok(());
        }
        Err(TierError::Fenced { store: self.store.url().to_owned(), owner, epoch, number })
    }

    /// Resolves when another owner has taken the manifest. It waits out an outage.
    pub(super) async fn replaced(&self) -> TierError {
        let mut list_at = Instant::now();
        loop {
            if Instant::now() >= list_at || !self.seems_current().await {
                list_at = match self.check().await {
                    Ok(()) => Instant::now() + LIST_EVERY,
                    Err(fenced @ TierError::Fenced { .. }) => return fenced,
                    Err(_) => Instant::now(),
                };
            }
            sleep(OWNER_CHECK_INTERVAL).await;
        }
    }

    async fn seems_current(&self) -> bool {
        let (is_own, next) = {
            let catalog = self.catalog.read();
            (catalog.number == 0 || catalog.owner == self.identity, edit_name(catalog.number + 1))
        };
        is_own && matches!(self.store.info(&next).await, Ok(None))
    }

    /// The same roles, except that they delete nothing once this owner is replaced. It does not know its
    /// successor's partitions, and would take them for deleted ones.
    pub(crate) fn guard(self, roles: Arc<dyn Roles>) -> Arc<dyn Roles> {
        Arc::new(Guarded { owner: self, roles })
    }
}

struct Guarded {
    owner: Owner,
    roles: Arc<dyn Roles>,
}

impl Roles for Guarded {
    fn leads(&self, partition: &str) -> bool {
        self.roles.leads(partition)
    }

    fn maintains(&self) -> bool {
        self.roles.maintains()
    }

    fn replaces_new_maintainer(&self, wait: Duration) -> bool {
        self.roles.replaces_new_maintainer(wait)
    }

    fn forward_commit(&self, request: Bytes) -> BoxFuture<'_, Option<Bytes>> {
        self.roles.forward_commit(request)
    }

    fn retentions(&self, partitions: Vec<String>) -> BoxFuture<'_, BTreeMap<String, Retention>> {
        Box::pin(async move {
            let retentions = self.roles.retentions(partitions).await;
            if retentions.is_empty() || self.owner.check().await.is_ok() {
                retentions
            } else {
                BTreeMap::new()
            }
        })
    }

    fn deleted(&self, partitions: Vec<String>) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async move {
            let deleted = self.roles.deleted(partitions).await;
            if deleted.is_empty() || self.owner.check().await.is_ok() { deleted } else { Vec::new() }
        })
    }
}
