//! Reads and verifies tiered data without a data directory.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use serde::Serialize;
use thalweg::segment::Run;
use thalweg::{FileNumber, Offset};
use tokio::task::JoinSet;

use crate::store::{ObjectStore, StoreError};
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::Catalog;
use crate::tier::manifest::edit::{ObjectMeta, object_name};
use crate::tier::manifest::versions::load;
use crate::tier::read::check::check;
use crate::tier::read::ranges;

/// Objects read at once.
const READS_MAX: usize = 4;

/// Loads the remote manifest from a store. Its number is 0 if there is none.
///
/// # Errors
/// [`TierError`].
pub async fn read_catalog(store: &dyn ObjectStore) -> Result<Catalog, TierError> {
    load(store).await
}

/// Records of a partition that are in an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Held {
    /// The partition's name.
    pub partition: String,
    /// The first offset.
    pub from: Offset,
    /// The offset after the last.
    pub to: Offset,
}

/// An object that is corrupt or missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CorruptObject {
    /// Its name in the store.
    pub object: String,
    /// What is wrong, and where.
    pub reason: String,
    /// What it should hold: some of it may be readable.
    pub holds: Vec<Held>,
}

/// Reads every object of a catalog, and compares it with its checksum, with its index, and with what the
/// catalog says is in it. `progress` hears of the bytes done so far.
///
/// # Errors
/// [`TierError`] if the store fails. Corruption is reported in the result instead.
pub async fn verify(
    store: &Arc<dyn ObjectStore>,
    catalog: &Catalog,
    mut progress: impl FnMut(u64),
) -> Result<Vec<CorruptObject>, TierError> {
    let mut runs = runs_of_objects(catalog);
    let mut left = catalog.objects.values();
    let (mut checking, mut done, mut found) = (JoinSet::new(), 0, BTreeMap::new());
    loop {
        while checking.len() < READS_MAX
            && let Some(object) = left.next()
        {
            let (store, meta) = (store.clone(), object.meta);
            let runs = runs.remove(&meta.file).unwrap_or_default();
            checking.spawn(async move { (meta, find_corruption(&*store, &meta, &runs).await) });
        }
        let Some(checked) = checking.join_next().await else { break };
        let (meta, flaw) = checked.map_err(|_| TierError::Stopped)?;
        if let Some(reason) = flaw? {
            found.insert(meta.file, reason);
        }
        done += meta.bytes;
        progress(done);
    }
    if !found.is_empty() {
        // The owner may have replaced some meanwhile.
        let now = load(&**store).await?;
        found.retain(|file, _| now.objects.contains_key(file));
    }
    let damaged =
        |(file, reason)| CorruptObject { object: object_name(file), reason, holds: held(catalog, file) };
    Ok(found.into_iter().map(damaged).collect())
}

/// Reads the records of the latest partition with this name, and returns the first object that has lost some.
/// It ignores the other partitions in those objects, and writes nothing.
///
/// # Errors
/// [`TierError`] if the store fails.
pub async fn verify_partition(
    store: &dyn ObjectStore,
    name: &str,
) -> Result<Option<CorruptObject>, TierError> {
    let catalog = load(store).await?;
    let Some(kept) = catalog.partitions.values().rfind(|it| it.meta.name == name) else { return Ok(None) };
    let reading = stream::iter(kept.runs.clone()).map(|placed| {
        let (object, start) = (catalog.objects.get(&placed.file).map(|it| it.meta), kept.meta.start);
        async move {
            let Some(object) = object else { return (placed, Ok(())) };
            (placed, read_run(store, &object, &placed.run, start).await)
        }
    });
    let mut reading = reading.buffered(READS_MAX);
    while let Some((placed, read)) = reading.next().await {
        match read {
            Err(error) if error.is_loss() => {
                // The owner may have replaced or trimmed the run meanwhile.
                let now = load(store).await?;
                if now.partitions.get(&kept.meta.number).is_some_and(|it| it.runs.contains(&placed)) {
                    let (object, holds) = (object_name(placed.file), held(&now, placed.file));
                    return Ok(Some(CorruptObject { object, reason: error.reason, holds }));
                }
            }
            read => read?,
        }
    }
    Ok(None)
}

/// Reads and checks the batches of a run from `start` on.
async fn read_run(
    store: &dyn ObjectStore,
    object: &ObjectMeta,
    run: &Run,
    start: Offset,
) -> Result<(), StoreError> {
    let mut entries = ranges::index(store, object, run).await?;
    entries.retain(|entry| entry.end_offset > start);
    for near in entries.chunk_by(ranges::are_near) {
        ranges::batches(store, object.file, run.partition, near).await?;
    }
    Ok(())
}

fn runs_of_objects(catalog: &Catalog) -> BTreeMap<FileNumber, Vec<Run>> {
    let mut runs: BTreeMap<FileNumber, Vec<Run>> = BTreeMap::new();
    for placed in catalog.partitions.values().flat_map(|kept| &kept.runs) {
        runs.entry(placed.file).or_default().push(placed.run);
    }
    runs
}

fn held(catalog: &Catalog, file: FileNumber) -> Vec<Held> {
    let of_file = catalog.partitions.values().flat_map(|kept| {
        let runs = kept.runs.iter().filter(|placed| placed.file == file);
        runs.map(|placed| Held {
            partition: kept.meta.name.clone(),
            from: placed.run.base_offset.max(kept.meta.start),
            to: placed.run.end_offset,
        })
    });
    of_file.collect()
}

/// What is wrong with an object, if something is.
async fn find_corruption(
    store: &dyn ObjectStore,
    object: &ObjectMeta,
    runs: &[Run],
) -> Result<Option<String>, StoreError> {
    match check(store, object, runs).await {
        Err(error) if error.is_loss() => Ok(Some(error.reason)),
        checked => checked.map(|()| None),
    }
}
