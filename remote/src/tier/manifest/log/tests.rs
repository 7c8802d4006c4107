//! Commits to the manifest, and the fencing of its owners.

use std::any::Any;
use std::time::Duration;

use super::*;
use crate::store::{Deleter, Hook, Hooked, Memory, ObjectInfo, Operation, Request, StoreError, StoreFuture};
use crate::tier::manifest::edit::tests::{object, partition, run};
use crate::tier::manifest::file_set::epoch_start;
use crate::tier::manifest::repair::find_lost;
use crate::tier::manifest::versions::VERSIONS;

async fn open(store: &Arc<dyn ObjectStore>, copy: &Arc<dyn ObjectStore>, owner: u128) -> ManifestLog {
    let mut manifest = ManifestLog::open(store.clone(), copy.clone(), owner, owner > 1).await.unwrap();
    manifest.take_ownership(|_| Vec::new()).await.unwrap();
    manifest
}

fn stores() -> (Arc<dyn ObjectStore>, Arc<dyn ObjectStore>) {
    (Arc::new(Memory::default()), Arc::new(Memory::default()))
}

async fn grow(manifest: &mut ManifestLog, from: u64, to: u64) -> Result<(), TierError> {
    for n in from..to {
        let runs = vec![run(0, n, n + 1)];
        let added = Change::Added {
            object: object(epoch_start(manifest.catalog().read().epoch) + n + 1),
            runs,
            replaces: Vec::new(),
        };
        manifest.commit_with(|_| vec![added], false).await?;
        let deleter = Deleter::new(manifest.store.clone(), 1);
        if let Some(deleting) = manifest.delete_obsolete(&deleter) {
            deleting.await;
            tokio::select! { () = deleter.clone().run() => {}, () = deleter.attempted() => {} }
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_long_line_is_loaded_as_it_was_left_from_the_store_and_from_the_copy() {
    let (store, copy) = stores();
    let mut manifest = open(&store, &copy, 1).await;
    manifest.commit_with(|_| vec![Change::Partition(partition(0))], false).await.unwrap();
    grow(&mut manifest, 0, 3 * DELTAS_MAX).await.unwrap();
    let want = manifest.catalog().read().clone();
    assert_eq!(want.objects.len() as u64, 3 * DELTAS_MAX);
    assert_eq!(load(&*store).await.unwrap(), want);
    assert_eq!(load(&*copy).await.unwrap(), want);
    let steps = store.list(VERSIONS, "", usize::MAX).await.unwrap().len() as u64;
    assert!(steps <= 2 * DELTAS_MAX + 1, "{steps} steps stay");
}

#[tokio::test]
async fn a_fenced_owner_is_refused_by_the_store() {
    let (store, copy) = stores();
    let mut first = open(&store, &copy, 1).await;
    first.commit_with(|_| vec![Change::Partition(partition(0))], false).await.unwrap();
    let mut second = open(&store, &stores().1, 2).await;
    grow(&mut second, 0, 3).await.unwrap();
    let refused = grow(&mut first, 0, 1).await.unwrap_err();
    assert!(matches!(refused, TierError::Fenced { owner: 2, epoch: 2, .. }), "{refused}");
    let again = grow(&mut first, 0, 1).await;
    assert!(matches!(again, Err(TierError::Fenced { .. })), "for good");
    let foreign = ManifestLog::open(store, copy, 1, false).await.err().unwrap();
    assert!(foreign.to_string().contains("thalweg recover"), "{foreign}");
}

#[tokio::test]
async fn a_number_that_is_free_again_is_not_won() {
    let (store, copy) = stores();
    let mut first = open(&store, &copy, 1).await;
    first.commit_with(|_| vec![Change::Partition(partition(0))], false).await.unwrap();
    let mut second = open(&store, &stores().1, 2).await;
    grow(&mut second, 0, 3 * DELTAS_MAX).await.unwrap();
    let next = edit_name(first.catalog().read().number + 1);
    assert_eq!(store.info(&next).await.unwrap(), None, "it was cleared away");
    for refused in [first.check_owner().await, grow(&mut first, 0, 1).await, grow(&mut first, 0, 1).await] {
        assert!(matches!(refused, Err(TierError::Fenced { owner: 2, .. })), "{refused:?}");
    }
    assert_eq!(load(&*store).await.unwrap(), *second.catalog().read());
}

/// A store that another owner changes at the worst moment.
struct Raced(Arc<dyn ObjectStore>, Race);

enum Race {
    /// It deletes the one version that is looked for, as soon as that is listed.
    Deletes,
    /// It commits just before each create, until it has added this many objects.
    Commits(Box<tokio::sync::Mutex<ManifestLog>>, usize),
}

impl Hook for Raced {
    async fn handle<T: Any + Send>(
        &self,
        request: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        if let (Race::Commits(owner, count), Some(_)) = (&self.1, &request.body) {
            let mut owner = owner.lock().await;
            let added = owner.catalog().read().objects.len();
            if added < *count {
                grow(&mut owner, added as u64, added as u64 + 1).await.unwrap();
            }
        }
        let response = send.await?;
        let listed = (&response as &dyn Any).downcast_ref::<Vec<ObjectInfo>>();
        if let (Race::Deletes, 1, Some([version])) = (&self.1, request.limit, listed.map(Vec::as_slice)) {
            self.0.delete(&version.name).await?;
        }
        Ok(response)
    }
}

#[tokio::test]
async fn who_lost_is_told_so_while_the_winner_clears_his_steps_away() {
    let (store, copy) = stores();
    let raced = Raced(store.clone(), Race::Deletes);
    let mut first = open(&(Hooked::new(store.clone(), raced) as _), &copy, 1).await;
    first.commit_with(|_| vec![Change::Partition(partition(0))], false).await.unwrap();
    let mut second = open(&store, &stores().1, 2).await;
    grow(&mut second, 0, 3 * DELTAS_MAX).await.unwrap();
    for refused in [first.check_owner().await, grow(&mut first, 0, 1).await] {
        assert!(matches!(refused, Err(TierError::Fenced { owner: 2, .. })), "{refused:?}");
    }
}

#[tokio::test]
async fn a_successor_takes_over_from_an_owner_that_keeps_committing() {
    let (store, copy) = stores();
    let mut first = open(&store, &copy, 1).await;
    first.commit_with(|_| vec![Change::Partition(partition(0))], false).await.unwrap();
    let raced = Raced(store.clone(), Race::Commits(Box::new(first.into()), 30));
    let (_, copy) = stores();
    let second = open(&(Hooked::new(store.clone(), raced) as _), &copy, 2).await;
    let catalog = second.catalog().read().clone();
    assert_eq!((catalog.owner, catalog.objects.len()), (2, 30));
    assert_eq!(load(&*store).await.unwrap(), catalog);
    assert_eq!(load(&*copy).await.unwrap(), catalog);
}

#[tokio::test]
async fn a_step_that_breaks_a_rule_never_gets_into_the_store() {
    let (store, copy) = stores();
    let mut manifest = open(&store, &copy, 1).await;
    manifest.commit_with(|_| vec![Change::Partition(partition(0))], false).await.unwrap();
    grow(&mut manifest, 0, 2).await.unwrap();
    let gap = grow(&mut manifest, 3, 4).await;
    assert!(matches!(gap, Err(TierError::Conflict(_))), "{gap:?}");
    grow(&mut manifest, 2, 3).await.unwrap();
    assert_eq!(load(&*store).await.unwrap(), *manifest.catalog().read());
}

#[tokio::test]
async fn another_place_than_before_is_refused_until_it_is_meant() {
    let (store, copy) = stores();
    let mut manifest = open(&store, &copy, 1).await;
    manifest.commit_with(|_| vec![Change::Partition(partition(0))], false).await.unwrap();
    let (other, _) = stores();
    let refused = ManifestLog::open(other.clone(), copy.clone(), 1, false).await.err();
    assert!(matches!(refused, Some(TierError::Behind { found: 0, copied: 2, .. })), "{refused:?}");
    let mut anew = ManifestLog::open(other.clone(), copy.clone(), 1, true).await.unwrap();
    anew.take_ownership(|_| Vec::new()).await.unwrap();
    assert_eq!(load(&*copy).await.unwrap(), load(&*other).await.unwrap());
}

#[tokio::test]
async fn a_node_that_is_behind_a_corrupt_version_continues_from_the_next_snapshot() {
    let (store, copy) = stores();
    let mut writer = open(&store, &copy, 1).await;
    let mut reader = ManifestLog::open_for(store.clone(), None, 1, false, None, None).await.unwrap();
    writer.commit_with(|_| vec![Change::Partition(partition(0))], false).await.unwrap();
    let corrupt = writer.head().0;
    store.delete(&edit_name(corrupt)).await.unwrap();
    store.create(&edit_name(corrupt), vec![0_u8; 256].into()).await.unwrap();
    reader.refresh().await.unwrap_err();

    assert!(writer.replace_lost(corrupt).await.unwrap());
    grow(&mut writer, 0, 1).await.unwrap();
    reader.refresh().await.unwrap();
    assert_eq!(reader.head(), writer.head());
}

#[tokio::test]
async fn a_version_counts_as_lost_if_a_node_that_was_behind_has_taken_its_name() {
    let (store, copy) = stores();
    let mut writer = open(&store, &copy, 1).await;
    let mut behind = ManifestLog::open_for(store.clone(), None, 1, false, None, None).await.unwrap();
    writer.commit_with(|_| vec![Change::Partition(partition(0))], false).await.unwrap();
    let lost = writer.head().0;
    grow(&mut writer, 0, 1).await.unwrap();
    assert_eq!(find_lost(&*store, 1..=lost + 1, true).await.unwrap(), None);

    store.delete(&edit_name(lost)).await.unwrap();
    behind.commit_with(|_| vec![Change::Partition(partition(0))], false).await.unwrap_err();
    assert!(store.info(&edit_name(lost)).await.unwrap().is_some());
    assert_eq!(find_lost(&*store, 1..=lost + 1, true).await.unwrap(), Some(lost));
}

/// Lists every object, but serves none until this time.
struct InvisibleUntil(tokio::time::Instant);

impl Hook for InvisibleUntil {
    async fn handle<T: Any + Send>(
        &self,
        request: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        if request.operation == Operation::Get && tokio::time::Instant::now() < self.0 {
            return Err(StoreError::new(
                "memory:",
                Operation::Get,
                request.name,
                Failure::NotFound,
                "too new",
            ));
        }
        send.await
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_waits_briefly_for_a_listed_version_to_become_visible() {
    let (store, copy) = stores();
    let manifest = open(&store, &copy, 1).await;
    let invisible_for = |seconds| {
        let until = tokio::time::Instant::now() + std::time::Duration::from_secs(seconds);
        Hooked::new(store.clone(), InvisibleUntil(until))
    };
    let loaded = load_with_versions(&*invisible_for(1)).await.unwrap();
    assert_eq!(loaded.root, *manifest.catalog().read());
    let missing = load_with_versions(&*invisible_for(3)).await.err().unwrap();
    assert!(matches!(&missing, TierError::Store(error) if error.failure == Failure::NotFound), "{missing}");
}

#[test]
fn a_reader_without_a_timer_waits_for_a_missing_version_and_then_gets_an_error() {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
        let (store, copy) = stores();
        let mut manifest = open(&store, &copy, 1).await;
        manifest.commit_with(|_| vec![Change::Partition(partition(0))], false).await.unwrap();
        store.delete(&edit_name(1)).await.unwrap();
        let started = std::time::Instant::now();
        let missing = crate::internal::tier::read_catalog_root(&*store).await.unwrap_err();
        assert!(started.elapsed() >= Duration::from_secs(1));
        assert!(matches!(&missing, TierError::Store(it) if it.failure == Failure::NotFound), "{missing}");
    });
}
