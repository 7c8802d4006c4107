//! Decides whether a restore may take an object store over.

use thalweg_cluster::node::BackupLabel;
use thalweg_remote::internal::tier::read_catalog_root;
use thalweg_remote::store::ObjectStore;

use crate::recovery::restore::{NodeBackup, RestoreError};
use crate::tiering::{has_manifest, has_stateless_broker, roll_call};

/// An empty object that says whose store a restore has taken over, so that the restore can be repeated.
pub(super) fn mark(label: &BackupLabel) -> String {
    format!("restored/{:032x}", label.founder())
}

/// Returns whether the store has the cluster's data. Otherwise it is empty.
pub(super) async fn check(
    store: &dyn ObjectStore,
    backups: &[&NodeBackup],
    is_new_cluster: bool,
) -> Result<bool, RestoreError> {
    let refuse = |why: &str| Err(RestoreError::Refused(format!("{} {why}", store.url())));
    if is_new_cluster && backups.iter().any(|it| it.store_url() == Some(store.url())) {
        return refuse("is the original cluster's store; give the new cluster a copy of it, or an empty one");
    }
    if roll_call::is_in_use(store).await? {
        return refuse(
            "is in use: a cluster still runs on it. To restore that cluster, stop all its nodes. To test a \
             backup, use --new-cluster with a copy of the store, or an empty one",
        );
    }
    if !has_manifest(store).await? {
        return if has_stateless_broker(store).await? {
            refuse("is a stateless broker's")
        } else {
            Ok(false)
        };
    }
    let label = &backups[0].label;
    if read_catalog_root(store).await?.owner != label.founder() && store.info(&mark(label)).await?.is_none() {
        return refuse("belongs to another cluster than the backup; check store.url, or use an empty store");
    }
    Ok(true)
}
