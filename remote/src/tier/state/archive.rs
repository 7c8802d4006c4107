//! The bundles in the store, and the latest snapshot of each partition among them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use futures_util::{StreamExt, TryStreamExt, stream};
use thalweg::Offset;
use thalweg::internal::StateSnapshot;
use thalweg_io::mutex::lock;

use super::bundle::{Bundle, Entry, decode, encode};
use crate::store::confirmed::{CONFIRMED_READS_MAX, read_confirmed};
use crate::store::{Deleter, Deletion, Failure, ObjectStore, StoreError};

const PREFIX: &str = "state/";
/// More bundles than this are merged into one.
const BUNDLES_MAX: usize = 8;
/// How often a refresh lists the bundles again because a merge has deleted a listed bundle.
const LISTINGS_MAX: u32 = 4;

#[derive(Default)]
struct Known {
    latest: Bundle,
    /// The bundles that `latest` includes.
    objects: BTreeSet<String>,
    /// The bundles that cannot be read or decoded. A merge keeps them, because another reader may succeed.
    undecodable: BTreeSet<String>,
    /// The bundles that were reported as archived. Each refresh tries them again: they may be restored.
    archived: BTreeSet<String>,
    /// The bundles that this process has merged, and that wait for their deletion.
    merged: BTreeMap<String, Deletion>,
    /// Whether a bundle has vanished that this process has not merged, so that the store may lack snapshots.
    may_be_lost: bool,
    is_loaded: bool,
    /// How many refreshes have started.
    refreshes: u64,
}

pub(crate) struct Archive {
    store: Arc<dyn ObjectStore>,
    known: Mutex<Known>,
    /// The number of the last refresh that has succeeded. One runs at a time.
    refreshed: tokio::sync::Mutex<u64>,
}

impl Archive {
    pub(crate) fn new(store: Arc<dyn ObjectStore>) -> Archive {
        Archive { store, known: Mutex::default(), refreshed: Default::default() }
    }

    pub(crate) fn entry(&self, name: &str) -> Entry {
        lock(&self.known).latest.get(name).cloned().unwrap_or_default()
    }

    pub(crate) fn snapshot(&self, name: &str) -> Option<StateSnapshot> {
        Some(self.entry(name).snapshot).filter(|snapshot| snapshot.end > Offset(0))
    }

    /// The offset up to which a snapshot is known to cover a partition.
    pub(crate) fn end(&self, name: &str) -> Offset {
        self.entry(name).snapshot.end
    }

    fn include(&self, bundles: Vec<(String, Bundle)>) {
        let mut known = lock(&self.known);
        known.objects.extend(bundles.iter().map(|(object, _)| object.clone()));
        for (name, entry) in bundles.into_iter().flat_map(|(_, bundle)| bundle) {
            if known.latest.get(&name).is_none_or(|latest| entry.replaces(latest)) {
                known.latest.insert(name, entry);
            }
        }
    }

    /// Reads the bundles, unless this process has done so before.
    pub(crate) async fn load(&self) -> Result<(), StoreError> {
        // The uploader must not wait for a later refresh.
        let is_loaded = lock(&self.known).is_loaded;
        if is_loaded { Ok(()) } else { self.refresh_after(0).await }
    }

    /// Reads the bundles that are new. Concurrent callers share the requests.
    pub(crate) async fn refresh(&self) -> Result<(), StoreError> {
        let started = lock(&self.known).refreshes;
        self.refresh_after(started).await
    }

    async fn refresh_after(&self, started: u64) -> Result<(), StoreError> {
        let (mut refreshed, mut listings) = (self.refreshed.lock().await, 0);
        while *refreshed <= started {
            lock(&self.known).refreshes += 1;
            listings += 1;
            match self.read_new().await {
                Ok(()) => *refreshed = lock(&self.known).refreshes,
                Err(error) if error.failure == Failure::NotFound && listings < LISTINGS_MAX => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn read_new(&self) -> Result<(), StoreError> {
        let earlier = lock(&self.known).objects.clone();
        let listed = self.store.list(PREFIX, "", usize::MAX).await?;
        let mut new = BTreeSet::from_iter(listed.into_iter().map(|info| info.name));
        {
            let mut known = lock(&self.known);
            known.archived.retain(|name| new.contains(name));
            known.may_be_lost |= !earlier.intersection(&known.objects).all(|name| new.contains(name));
            known.objects.retain(|name| new.remove(name) || !earlier.contains(name));
            known.undecodable.retain(|name| new.remove(name));
            known.merged.retain(|name, _| new.remove(name));
        }
        let reading = stream::iter(new).map(|name| self.read(name)).buffer_unordered(CONFIRMED_READS_MAX);
        // All at once, or the snapshot of a deleted partition could seem to be the latest.
        let bundles: Vec<_> = reading.try_collect().await?;
        self.include(bundles.into_iter().flatten().collect());
        lock(&self.known).is_loaded = true;
        Ok(())
    }

    async fn read(&self, object: String) -> Result<Option<(String, Bundle)>, StoreError> {
        let bundle = match read_confirmed(&*self.store, &object, None, |bytes| decode(bytes)).await {
            Err(error) if error.failure == Failure::Archived => {
                if lock(&self.known).archived.insert(object.clone()) {
                    tracing::error!(object, %error, "ignoring archived snapshots of derived state");
                }
                return Ok(None);
            }
            Err(error) if error.failure == Failure::Damaged => Err(error.reason),
            read => read?.map_err(|error| error.to_string()),
        };
        if let Err(error) = &bundle {
            tracing::error!(object, %error, "ignoring snapshots of derived state that cannot be decoded");
            lock(&self.known).undecodable.insert(object.clone());
        }
        Ok(bundle.ok().map(|bundle| (object, bundle)))
    }

    pub(crate) async fn write(&self, bundle: Bundle) -> Result<(), StoreError> {
        if !bundle.is_empty() {
            let object = format!("{PREFIX}{}", uuid::Uuid::new_v4().simple());
            self.store.create(&object, encode(&bundle)).await?;
            self.include(vec![(object, bundle)]);
        }
        Ok(())
    }

    /// Replaces a partition's snapshot, if that has the same end and the partition `exists`.
    pub(crate) async fn replace(
        &self,
        name: &str,
        snapshot: StateSnapshot,
        exists: impl Future<Output = bool>,
    ) -> Result<(), StoreError> {
        self.refresh().await?;
        let stored = self.entry(name);
        // Checked last, or the entry could be that of a new partition with the same name.
        if stored.snapshot.end != snapshot.end || !exists.await {
            return Ok(());
        }
        let entry = Entry { generation: stored.generation, version: stored.version + 1, snapshot };
        self.write([(name.to_owned(), entry)].into()).await
    }

    /// Replaces the bundles by one, if they are many, have entries that are not needed, or may lack some.
    pub(crate) async fn merge(
        &self,
        deleter: &Deleter,
        is_needed: impl Fn(&str, &Entry) -> bool,
    ) -> Result<(), StoreError> {
        let (mut merged, inputs, may_be_lost) = {
            let known = &mut *lock(&self.known);
            for (object, deletion) in known.merged.iter_mut().filter(|(_, it)| it.is_dropped()) {
                *deletion = deleter.delete(object.clone());
            }
            (known.latest.clone(), known.objects.clone(), std::mem::take(&mut known.may_be_lost))
        };
        let dropped = Vec::from_iter(merged.extract_if(.., |name, entry| !is_needed(name, entry)));
        if inputs.len() <= BUNDLES_MAX && dropped.is_empty() && !may_be_lost {
            return Ok(());
        }
        self.write(merged).await.inspect_err(|_| lock(&self.known).may_be_lost |= may_be_lost)?;
        for object in inputs {
            let mut known = lock(&self.known);
            known.objects.remove(&object);
            known.merged.insert(object.clone(), deleter.delete(object));
        }
        lock(&self.known).latest.retain(|name, entry| is_needed(name, entry));
        Ok(())
    }

    /// Forgets unneeded snapshots, on a node that leaves the merges to another node. Such a node rarely lists
    /// the bundles, so it would never learn that its own bundles are deleted.
    pub(crate) fn forget(&self, is_needed: impl Fn(&str, &Entry) -> bool) {
        let mut known = lock(&self.known);
        known.latest.retain(|name, entry| is_needed(name, entry));
        known.objects.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::any::Any;
    use std::sync::atomic::AtomicBool;
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;
    use crate::store::confirmed::tests::misplacing;
    use crate::store::{Hook, Hooked, Memory, Operation, Request, StoreFuture};

    #[derive(Default)]
    struct Archived {
        is_restored: AtomicBool,
    }

    impl Hook for Archived {
        async fn handle<T: Any + Send>(
            &self,
            request: Request<'_>,
            send: StoreFuture<'_, T>,
        ) -> Result<T, StoreError> {
            if request.operation == Operation::Get && !self.is_restored.load(Relaxed) {
                return Err(request.error(Failure::Archived));
            }
            send.await
        }
    }

    async fn write(archive: &Archive, name: &str, generation: u64, end: u64) {
        let entry =
            Entry { generation, version: 1, snapshot: StateSnapshot::new(Offset(end), "state".into()) };
        archive.write([(name.into(), entry)].into()).await.unwrap();
    }

    async fn merge(archive: &Archive, is_needed: fn(&str) -> bool) {
        let deleter = Deleter::new(archive.store.clone(), 1);
        tokio::spawn(deleter.clone().run());
        archive.merge(&deleter, |name, _| is_needed(name)).await.unwrap();
        deleter.attempted().await;
    }

    #[tokio::test]
    async fn a_merged_bundle_is_deleted_later_if_the_deleter_has_no_room() {
        let store = Arc::new(Memory::default());
        let (archive, full) = (Archive::new(store.clone()), Deleter::new(store.clone(), 1));
        assert!((0..u32::MAX).any(|at| full.delete(at.to_string()).is_dropped()));
        write(&archive, "deleted", 0, 20).await;
        archive.merge(&full, |_, _| false).await.unwrap();
        assert_eq!(store.list(PREFIX, "", usize::MAX).await.unwrap().len(), 1);
        merge(&archive, |_| true).await;
        assert_eq!(store.list(PREFIX, "", usize::MAX).await.unwrap(), []);
    }

    #[tokio::test]
    async fn an_archived_bundle_is_read_once_it_is_restored() {
        let store = Arc::<Hooked<Archived>>::default();
        let [writer, reader] = [(); 2].map(|()| Archive::new(store.clone()));
        write(&writer, "a", 0, 20).await;
        reader.refresh().await.unwrap();
        assert_eq!(reader.end("a"), Offset(0));
        store.is_restored.store(true, Relaxed);
        reader.refresh().await.unwrap();
        assert_eq!(reader.end("a"), Offset(20));
    }

    #[tokio::test]
    async fn a_lost_bundle_is_written_again() {
        let store = Arc::new(Memory::default());
        let [writer, reader] = [(); 2].map(|()| Archive::new(store.clone()));
        write(&writer, "a", 0, 20).await;
        store.delete(&store.list(PREFIX, "", 1).await.unwrap()[0].name).await.unwrap();
        writer.refresh().await.unwrap();
        merge(&writer, |_| true).await;
        reader.refresh().await.unwrap();
        assert_eq!(reader.end("a"), Offset(20));
    }

    #[tokio::test]
    async fn a_node_that_does_not_merge_keeps_its_snapshots_but_not_the_names_of_its_bundles() {
        let store = Arc::new(Memory::default());
        let archive = Archive::new(store.clone());
        for end in 1..=20 {
            write(&archive, "a", 0, end).await;
        }
        archive.forget(|_, _| true);
        assert!(lock(&archive.known).objects.is_empty() && archive.end("a") == Offset(20));
        // It becomes the node that merges.
        archive.refresh().await.unwrap();
        merge(&archive, |_| true).await;
        assert_eq!(store.list(PREFIX, "", usize::MAX).await.unwrap().len(), 1);
    }

    #[tokio::test]
    async fn a_refresh_omits_nothing_if_the_store_returns_another_bundle_once() {
        let store = misplacing();
        let [writer, reader] = [(); 2].map(|()| Archive::new(store.clone()));
        write(&writer, "a", 0, 20).await;
        store.wrong.lock().unwrap().push(encode(&Bundle::new()));
        reader.refresh().await.unwrap();
        assert_eq!(reader.end("a"), Offset(20));
    }

    #[tokio::test]
    async fn a_merge_keeps_the_latest_snapshots_of_all_writers() {
        let store = Arc::new(Memory::default());
        let [first, second, reader] = [(); 3].map(|()| Archive::new(store.clone()));
        write(&first, "moved", 0, 20).await;
        write(&second, "moved", 0, 10).await;
        write(&first, "recreated", 0, 50).await;
        write(&first, "recreated", 1, 5).await;
        write(&first, "deleted", 0, 9).await;
        second.refresh().await.unwrap();
        write(&first, "unseen", 0, 7).await;
        merge(&second, |name| name != "deleted").await;

        assert_eq!(store.list(PREFIX, "", usize::MAX).await.unwrap().len(), 2);
        reader.refresh().await.unwrap();
        assert_eq!(["moved", "recreated", "deleted", "unseen"].map(|name| reader.end(name).0), [20, 5, 0, 7]);
    }
}
