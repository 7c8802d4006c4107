//! One promise, many stores: what a log may build on, whoever keeps the objects.

#[cfg(feature = "remote")]
mod access;
#[cfg(feature = "remote")]
mod checksums;
#[cfg(feature = "remote")]
pub(crate) mod counted;
#[cfg(feature = "remote")]
pub(crate) mod distant;
#[cfg(feature = "remote")]
pub(crate) mod elsewhere;
mod files;
#[cfg(feature = "remote")]
pub(crate) mod google;
#[cfg(feature = "remote")]
mod listing;
#[cfg(feature = "remote")]
mod remote;
#[cfg(feature = "remote")]
mod renewal;
#[cfg(feature = "remote")]
mod responses;
#[cfg(feature = "remote")]
pub(crate) mod server;
#[cfg(feature = "remote")]
mod sockets;
mod suite;
#[cfg(feature = "remote")]
mod trial;
mod waiting;

use std::sync::Arc;

use thalweg_remote::store::{Folder, Memory, ObjectStore, StoreOptions, open};

fn opened(url: &str) -> Arc<dyn ObjectStore> {
    open(url, &StoreOptions::default()).unwrap_or_else(|error| panic!("{error}"))
}

#[tokio::test]
async fn memory_is_an_object_store() {
    suite::all(&opened("memory:")).await;
    let clock = Memory::new(|| 1_700_000_000_001);
    suite::all(&(Arc::new(clock) as Arc<dyn ObjectStore>)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_is_an_object_store() {
    let folder = tempfile::tempdir().unwrap();
    suite::all(&opened(&format!("file://{}/new/store", folder.path().display()))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_with_a_journal_is_an_object_store() {
    let folder = tempfile::tempdir().unwrap();
    let store: Arc<dyn ObjectStore> = Arc::new(Folder::open_journaled(&folder.path().join("new")).unwrap());
    suite::all(&store).await;
}

#[cfg(not(feature = "remote"))]
#[test]
fn without_the_feature_it_is_named() {
    use std::io::Write;

    let error = open("s3://bucket/prefix?region=x", &StoreOptions::default()).err().unwrap();
    assert!(error.to_string().contains("--features remote"), "{error}");
    let _ = writeln!(std::io::stderr(), "!! NOT RUN: remote object stores (the feature `remote` is off)");
}
