//! Reads and verifies tiered data without a data directory.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use thalweg::Offset;
use thalweg::detail::FileNumber;
use thalweg::internal::segment::Run;
use tokio::task::JoinSet;

use crate::store::{Failure, ObjectStore, StoreError};
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, PartitionEntry};
use crate::tier::manifest::edit::{ObjectMeta, object_name};
use crate::tier::manifest::index::{expand, live_pages, read_page};
use crate::tier::manifest::page::{PagedRun, page_name};
use crate::tier::manifest::versions::load;
use crate::tier::read::check::check;
use crate::tier::read::ranges;

/// Objects read at once.
const READS_MAX: usize = 4;
const RELOADS_MAX: u32 = 4;

/// Loads the remote manifest from a store, with every run. Its number is 0 if there is none.
///
/// # Errors
/// [`TierError`].
pub async fn read_catalog(store: &dyn ObjectStore) -> Result<Catalog, TierError> {
    let mut retries = 0..RELOADS_MAX;
    loop {
        let mut catalog = load(store).await?;
        match expand(store, &mut catalog).await {
            // The owner has replaced a page meanwhile.
            Err(TierError::Store(error))
                if error.failure == Failure::NotFound && retries.next().is_some() => {}
            expanded => return expanded.map(|()| catalog),
        }
    }
}

/// As [`read_catalog`], but it reads no index page, and so takes little time and memory for any store. Each
/// page stands for its runs as a single one, whose file is not among the catalog's objects.
///
/// # Errors
/// [`TierError`].
pub async fn read_catalog_root(store: &dyn ObjectStore) -> Result<Catalog, TierError> {
    load(store).await
}

/// A range of a partition's offsets, such as those that an object holds, or those that are lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The partition's name.
    pub partition: String,
    /// The first offset.
    pub from: Offset,
    /// The offset after the last.
    pub to: Offset,
}

/// An object that is corrupt, missing or archived.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CorruptObject {
    /// Its name in the store.
    pub object: String,
    /// What is wrong, and where.
    pub reason: String,
    /// The records that the object should hold. Some of them may still be readable.
    pub holds: Vec<Held>,
}

/// Reads every object of a catalog, and compares it with its checksum, with its index, and with what the
/// catalog says is in it. `progress` is called with the bytes that are verified so far.
///
/// # Errors
/// [`TierError`] if the store fails. Corruption is reported in the result instead.
pub async fn verify(
    store: &Arc<dyn ObjectStore>,
    catalog: &Catalog,
    mut progress: impl FnMut(u64),
) -> Result<Vec<CorruptObject>, TierError> {
    let mut checks = Checks { store, running: JoinSet::new(), done: 0, found: BTreeMap::new() };
    // The runs of the root's objects, each with its partition.
    let mut shared: BTreeMap<FileNumber, Vec<(u32, Run)>> = BTreeMap::new();
    let (mut pages, mut corrupt) = (live_pages(&**store, catalog), Vec::new());
    while let Some((page, runs)) = pages.next().await {
        let Some(kept) = catalog.partitions.get(&page.partition) else { continue };
        let runs = match runs {
            Err(error) if error.is_unreadable() => {
                let summary = kept.runs.iter().filter(|it| it.file == page.meta.file);
                let holds = summary.map(|it| held(kept, &it.run)).collect();
                corrupt.push((
                    page.meta.file,
                    CorruptObject { object: error.name, reason: error.reason, holds },
                ));
                continue;
            }
            runs => runs?,
        };
        for PagedRun { object, run } in
            runs[page.first as usize..].iter().filter(|it| it.run.end_offset > kept.meta.start)
        {
            match catalog.objects.contains_key(&object.file) {
                true => shared.entry(object.file).or_default().push((page.partition, *run)),
                false => checks.start(*object, vec![(page.partition, *run)], &mut progress).await?,
            }
        }
    }
    for (number, kept) in &catalog.partitions {
        kept.runs
            .iter()
            .for_each(|placed| shared.entry(placed.file).or_default().push((*number, placed.run)));
    }
    for (file, object) in &catalog.objects {
        checks.start(object.meta, shared.remove(file).unwrap_or_default(), &mut progress).await?;
    }
    checks.wait_for_fewer(1, &mut progress).await?;
    if corrupt.is_empty() && checks.found.is_empty() {
        return Ok(Vec::new());
    }
    // The owner may have replaced some of these objects meanwhile.
    let now = load(&**store).await?;
    corrupt.retain(|(file, _)| now.pages.get(file).is_some_and(|page| page.is_live));
    for (file, (reason, runs)) in checks.found {
        let mut is_needed = now.objects.contains_key(&file);
        if let ([(partition, run)], false) = (&runs[..], is_needed) {
            is_needed = has_run(&**store, &now, *partition, file, run).await?;
        }
        let holds = runs
            .iter()
            .filter_map(|(number, run)| Some(held(catalog.partitions.get(number)?, run)))
            .collect();
        corrupt.extend(is_needed.then(|| (file, CorruptObject { object: object_name(file), reason, holds })));
    }
    Ok(corrupt.into_iter().map(|(_, object)| object).collect())
}

/// An object's runs, each with its partition.
type Runs = Vec<(u32, Run)>;

/// The objects that are being checked.
struct Checks<'a> {
    store: &'a Arc<dyn ObjectStore>,
    running: JoinSet<(ObjectMeta, Runs, Result<(), StoreError>)>,
    done: u64,
    /// What is wrong with each corrupt object.
    found: BTreeMap<FileNumber, (String, Runs)>,
}

impl Checks<'_> {
    async fn start(
        &mut self,
        object: ObjectMeta,
        runs: Runs,
        progress: &mut impl FnMut(u64),
    ) -> Result<(), TierError> {
        let store = self.store.clone();
        self.running.spawn(async move {
            let checked = check(&*store, &object, &Vec::from_iter(runs.iter().map(|(_, run)| *run))).await;
            (object, runs, checked)
        });
        self.wait_for_fewer(READS_MAX, progress).await
    }

    async fn wait_for_fewer(&mut self, than: usize, progress: &mut impl FnMut(u64)) -> Result<(), TierError> {
        while self.running.len() >= than
            && let Some(joined) = self.running.join_next().await
        {
            let (object, runs, checked) = joined.map_err(|_| TierError::Stopped)?;
            match checked {
                Err(error) if error.is_unreadable() => {
                    drop(self.found.insert(object.file, (error.reason, runs)))
                }
                checked => checked?,
            }
            self.done += object.bytes;
            progress(self.done);
        }
        Ok(())
    }
}

/// Whether a partition has this run, in the root or in a page.
async fn has_run(
    store: &dyn ObjectStore,
    root: &Catalog,
    partition: u32,
    file: FileNumber,
    run: &Run,
) -> Result<bool, StoreError> {
    let Some(kept) = root.partitions.get(&partition).filter(|it| it.meta.start < run.end_offset) else {
        return Ok(false);
    };
    let Some(placed) = kept.runs.iter().find(|it| it.run.end_offset >= run.end_offset) else {
        return Ok(false);
    };
    match root.pages.get(&placed.file) {
        Some(page) => Ok(read_page(store, page).await?.iter().any(|it| it.object.file == file)),
        None => Ok(placed.file == file),
    }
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
    let mut runs = Vec::new();
    for placed in &kept.runs {
        match catalog.pages.get(&placed.file) {
            None => runs.extend(
                catalog.objects.get(&placed.file).map(|it| PagedRun { object: it.meta, run: placed.run }),
            ),
            Some(page) => match read_page(store, page).await {
                Ok(paged) => runs.extend_from_slice(&paged[page.first as usize..]),
                Err(error)
                    if error.is_unreadable() && !load(store).await?.pages.contains_key(&placed.file) => {}
                Err(error) if error.is_unreadable() => {
                    let (object, holds) = (page_name(placed.file), vec![held(kept, &placed.run)]);
                    return Ok(Some(CorruptObject { object, reason: error.reason, holds }));
                }
                Err(error) => return Err(error.into()),
            },
        }
    }
    let start = kept.meta.start;
    let reading =
        stream::iter(runs).map(|it| async move { (it, read_run(store, &it.object, &it.run, start).await) });
    let mut reading = reading.buffered(READS_MAX);
    while let Some((PagedRun { object, run }, read)) = reading.next().await {
        match read {
            Err(error) if error.is_unreadable() => {
                // The owner may have replaced or trimmed the run meanwhile.
                let now = load(store).await?;
                if has_run(store, &now, kept.meta.number, object.file, &run).await? {
                    let others = now.partitions.values().filter(|it| it.meta.number != kept.meta.number);
                    let others = others.filter_map(|it| {
                        Some(held(it, &it.runs.iter().find(|it| it.file == object.file)?.run))
                    });
                    let holds = [held(kept, &run)].into_iter().chain(others).collect();
                    return Ok(Some(CorruptObject {
                        object: object_name(object.file),
                        reason: error.reason,
                        holds,
                    }));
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
        ranges::entries(store, object.file, run.partition, near).await?;
    }
    Ok(())
}

fn held(kept: &PartitionEntry, run: &Run) -> Held {
    Held { partition: kept.meta.name.clone(), from: run.base_offset.max(kept.meta.start), to: run.end_offset }
}
