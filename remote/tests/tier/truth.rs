//! What is really in a store, found out without the code that is tested.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use thalweg_remote::internal::tier::catalog::{Catalog, PartitionEntry, Placed};
use thalweg_remote::internal::tier::read_catalog;
use thalweg_remote::store::{Failure, ObjectStore};

use crate::tier::manifest::{Manifest, Partition, Run, Stored, snapshot_of};
use crate::tier::world::{World, wait};

/// How many times as much as in the everyday run the longer tests do.
pub(crate) fn rounds() -> u64 {
    std::env::var("THALWEG_TIER_ROUNDS").map_or(1, |rounds| rounds.parse().expect("a number"))
}

/// All names that begin like this.
pub(crate) fn names(store: &dyn ObjectStore, prefix: &str) -> BTreeSet<String> {
    let listed = wait(async { Ok(store.list(prefix, "", usize::MAX).await.unwrap()) }).unwrap();
    listed.into_iter().map(|info| info.name).collect()
}

/// None if the store's owner has deleted it meanwhile.
fn get(store: &dyn ObjectStore, name: &str) -> Option<Bytes> {
    match wait(async { Ok(store.get(name).await) }).unwrap() {
        Err(error) if error.failure == Failure::NotFound => None,
        found => Some(found.unwrap()),
    }
}

fn try_load_root(store: &dyn ObjectStore) -> Option<Manifest> {
    let mut root = Manifest::default();
    let Some(last) = names(store, "catalog/").pop_last() else { return Some(root) };
    for number in snapshot_of(&get(store, &last)?)..=last["catalog/".len()..].parse().unwrap() {
        root.apply(number, &get(store, &format!("catalog/{number:020}"))?);
    }
    Some(root)
}

/// The manifest in a store, with the runs of its index pages.
pub(crate) fn load(store: &dyn ObjectStore) -> Manifest {
    let try_load = || {
        let mut manifest = try_load_root(store)?;
        for page in manifest.live_pages() {
            manifest.expand(page, &get(store, &format!("index/{page:016x}"))?);
        }
        Some(manifest)
    };
    (0..100).find_map(|_| try_load()).expect("a version of the manifest or an index page is lost")
}

fn object_name(file: u64) -> String {
    format!("segment/{file:016x}.log")
}

/// What a manifest refers to is in the store as it was written, and no offset is there twice.
#[track_caller]
pub(crate) fn check_objects(store: &dyn ObjectStore, manifest: &Manifest) {
    for file in BTreeSet::from_iter(manifest.runs().map(|run| run.file)) {
        let name = object_name(file);
        let bytes = get(store, &name).unwrap_or_else(|| panic!("{name} is lost"));
        assert_eq!(Stored::of(&bytes), manifest.files[&file], "{name}");
    }
    for partition in manifest.partitions.values() {
        assert!(partition.runs.is_sorted_by(|a, b| a.end <= b.base), "{partition:?}");
    }
}

/// The product's catalog says the same as the manifest.
#[track_caller]
pub(crate) fn check_catalog(catalog: &Catalog, manifest: &Manifest) {
    let run = |Placed { file, run }: &Placed| Run {
        file: file.0,
        base: run.base_offset.0,
        end: run.end_offset.0,
        bytes: run.bytes,
        records: run.records,
    };
    let partition = |PartitionEntry { meta, runs }: &PartitionEntry| Partition {
        id: meta.id.0,
        name: meta.name.clone(),
        start: meta.start.0,
        runs: runs.iter().map(run).collect(),
    };
    let partitions = BTreeMap::from_iter(catalog.partitions.iter().map(|(at, it)| (*at, partition(it))));
    assert_eq!((catalog.number, &partitions), (manifest.version, &manifest.partitions));
}

impl World {
    /// What is no longer on disk is in the store.
    #[track_caller]
    pub(crate) fn check_gone(&self, store: &dyn ObjectStore, partitions: &[&str]) {
        let infos: Vec<_> = partitions.iter().map(|name| self.info(name)).collect();
        let manifest = load(store);
        check_objects(store, &manifest);
        for info in infos.iter().filter(|info| info.local_start.0 > 0) {
            let stored = manifest.partitions.values().rfind(|it| it.id == info.id.0);
            let end = stored.expect("what left the disk is in the manifest").end();
            assert!(end >= info.local_start.0, "{}: {end} < {}", info.name, info.local_start);
        }
    }

    /// Once everything is uploaded: the store has what the log believes, whole, and nothing else.
    #[track_caller]
    pub(crate) fn check_store(&self, store: &dyn ObjectStore) {
        self.flush();
        self.until("nothing is left over", |world| {
            world.run_maintenance();
            names(store, "segment/")
                == BTreeSet::from_iter(load(store).runs().map(|run| object_name(run.file)))
        });
        assert_eq!(names(store, "upload/"), BTreeSet::new(), "of an upload in parts");
        let (manifest, catalog) = (load(store), self.catalog());
        check_catalog(&catalog, &manifest);
        assert!(wait(read_catalog(store)).unwrap() == catalog, "a restart would find the same");
        let root = try_load_root(store).unwrap();
        assert_eq!(try_load_root(&*self.copy()).as_ref(), Some(&root), "the log has a copy of the root");
        let pages = root.live_pages().into_iter().map(|page| format!("index/{page:016x}"));
        assert_eq!(names(store, "index/"), BTreeSet::from_iter(pages));
        check_objects(store, &manifest);
    }
}
