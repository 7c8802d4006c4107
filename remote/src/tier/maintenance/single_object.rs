//! Rewrites a partition as one object, on request. The data streams from the store through memory into a
//! multipart upload, which resumes after an interruption.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};

use thalweg::Offset;
use thalweg::detail::ShardId;
use thalweg::internal::manifest::SegmentKind;
use thalweg::internal::record::stored_codec;

use super::multipart::{self, Intent, Session};
use super::rewrite::{Stretch, merged_created_ms};
use super::{gc, paging};
use crate::store::{PART_BYTES, StoreError};
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, Placed};
use crate::tier::manifest::edit::{Change, ObjectMeta, TieredRun, object_name};
use crate::tier::names::{ObjectIdentity, ObjectNames};
use crate::tier::read::check::check;
use crate::tier::read::ranges;
use crate::tier::upload::object::{Uploaded, empty_image, send};
use crate::{memory, stretches};

/// The unpacked size at which a partition gets a further object. Writing or checking an object holds its
/// index in memory: up to 12 MiB at this size.
const SINGLE_BYTES_MAX: u64 = 16 << 30;

/// The consecutive runs of a partition that become one object. There is at least one run.
struct Single {
    partition: u32,
    runs: Vec<(ObjectMeta, Placed)>,
    bytes: u64,
    unpacked_bytes: u64,
    /// The offsets that the object covers.
    offsets: Range<Offset>,
}

impl Single {
    fn has_parts(&self) -> bool {
        self.bytes > PART_BYTES as u64
    }
}

/// Plans objects for these partitions' runs, except for a run that has its own object already. Runs from a
/// partition's first index page on are left out.
fn pick(catalog: &Catalog, partitions: RangeInclusive<u32>, bytes_max: u64) -> Vec<Single> {
    let mut singles: Vec<Single> = Vec::new();
    for (partition, kept) in catalog.partitions.range(partitions) {
        for placed in kept.runs.iter().take_while(|it| !catalog.is_page(it)) {
            let (run, bytes) = ((catalog.objects[&placed.file].meta, *placed), placed.run.bytes);
            let unpacked_bytes = placed.run.unpacked_bytes();
            // A partition gets a new id in a recovery, and all batches of a run must have the same id.
            let takes_it = |last: &&mut Single| {
                (last.partition, last.runs[0].1.run.partition) == (*partition, placed.run.partition)
                    && last.unpacked_bytes + unpacked_bytes <= bytes_max
            };
            match singles.last_mut().filter(takes_it) {
                Some(last) => {
                    last.runs.push(run);
                    last.bytes += bytes;
                    last.unpacked_bytes += unpacked_bytes;
                }
                None => singles.push(Single {
                    partition: *partition,
                    runs: vec![run],
                    bytes,
                    unpacked_bytes,
                    offsets: Range::default(),
                }),
            }
        }
    }
    singles.retain(|single| single.runs.len() > 1 || catalog.objects[&single.runs[0].0.file].live_runs > 1);
    singles.iter_mut().for_each(|single| single.offsets = covered(catalog, single));
    singles
}

/// The offsets of the new object, including the gaps that compaction has left beside its runs. A new run must
/// leave no gap.
fn covered(catalog: &Catalog, single: &Single) -> Range<Offset> {
    let (kept, first) = (&catalog.partitions[&single.partition], single.runs[0].1.run);
    let (before, rest) =
        kept.runs.split_at(kept.runs.partition_point(|each| each.run.end_offset < first.end_offset));
    let start = before.last().map_or(kept.meta.start, |placed| placed.run.end_offset);
    let end = rest.get(single.runs.len()).map_or(kept.end(), |placed| placed.run.base_offset);
    start.min(first.base_offset)..end
}

/// The error, if the copy failed because an object was missing or corrupt.
fn loss(made: &Result<Uploaded, TierError>) -> Option<&StoreError> {
    match made {
        Err(TierError::Store(error)) if error.is_loss() => Some(error),
        _ => None,
    }
}

/// Gives each partition one object.
pub(super) async fn make_singles(cx: &Context) -> Result<(), TierError> {
    let (names, mut merged, mut outcome) = (cx.object_names().await?, BTreeSet::new(), Ok(()));
    let partitions = Vec::from_iter(cx.catalog().partitions.keys().copied());
    for number in partitions {
        paging::load_partition(cx, number).await?;
        let singles = pick(&cx.catalog(), number..=number, SINGLE_BYTES_MAX);
        for single in singles {
            let is_source =
                |name: &str| single.runs.iter().any(|(object, _)| object_name(object.file) == name);
            let mut made = make_single(cx, &names, &single).await;
            // The store lost the upload or assembled it wrongly: retry with a new object.
            if loss(&made).is_some_and(|error| !is_source(&error.name)) {
                made = make_single(cx, &names, &single).await;
            }
            if loss(&made).is_some() {
                // Continue with the other partitions.
                outcome = made.map(drop);
            } else if commit(cx, &single, made?).await? {
                cx.shared.merged(single.runs.iter().filter(|(object, _)| merged.insert(object.file)).count());
            }
        }
    }
    gc::drop_unused(cx).await?;
    let epoch = cx.catalog().epoch;
    multipart::close_all(&cx.store, epoch).await?;
    outcome
}

/// Returns false if another commit has changed the runs.
async fn commit(cx: &Context, single: &Single, made: Uploaded) -> Result<bool, TierError> {
    let (object, old) = (made.object, Vec::from_iter(single.runs.iter().map(|(_, placed)| *placed)));
    let runs = made.runs.into_iter().map(|run| TieredRun { partition: single.partition, run }).collect();
    let added = Change::Added { object, runs, replaces: old.iter().map(|placed| placed.file).collect() };
    let changes =
        |catalog: &Catalog| Vec::from_iter(Stretch::current(catalog, single.partition, &old).map(|_| added));
    let is_committed = cx.commit(changes).await?;
    if single.has_parts() {
        // Clean up now: the leftovers of all partitions would be too many to list, and some stores keep the
        // parts.
        multipart::close(&cx.store, object.file).await?;
    }
    Ok(is_committed)
}

async fn make_single(cx: &Context, names: &ObjectNames, single: &Single) -> Result<Uploaded, TierError> {
    let first = single.runs[0].0;
    let created_ms = merged_created_ms(single.runs.iter()).unwrap_or(first.created_ms);
    let identity = ObjectIdentity { created_ms, ..names.next(ShardId(0), SegmentKind::Merged) };
    if !single.has_parts() {
        return copy(cx, single, identity, None).await;
    }
    let intent = Intent::new(identity.directory, single.partition, first.file);
    let mut session =
        Session::open(&cx.store, &intent, identity.file, |file| cx.catalog().accepts(file)).await?;
    let made = copy(cx, single, ObjectIdentity { file: session.file, ..identity }, Some(&mut session)).await;
    session.settle().await;
    if made.is_ok() || loss(&made).is_some() {
        session.end().await?;
    }
    made
}

/// Copies the batches into a new object, in one request if there is no `session`, and reads it back.
async fn copy(
    cx: &Context,
    single: &Single,
    identity: ObjectIdentity,
    mut session: Option<&mut Session>,
) -> Result<Uploaded, TierError> {
    let (store, at_once) = (&*cx.store, cx.config.uploads_max as usize);
    let mut image = empty_image(PART_BYTES.min(single.bytes as usize), cx.compresses());
    let (mut bytes, mut crc) = (0, 0);
    let mut counted = |part: Vec<u8>| {
        (bytes, crc) = (bytes + part.len() as u64, stretches::checksum_on(crc, &part));
        memory::share(part)
    };
    let offsets = &single.offsets;
    image.begin_run(single.runs[0].1.run.partition, offsets.start);
    for (object, Placed { run, .. }) in &single.runs {
        for entries in ranges::index(store, object, run).await?.chunk_by(ranges::are_near) {
            for entry in ranges::entries(store, object.file, run.partition, entries).await? {
                for batch in ranges::unpack(store, object.file, &entry).await? {
                    image.add(&batch, stored_codec(&batch).is_some());
                }
                let whole_parts = image.held_bytes() / PART_BYTES * PART_BYTES;
                if let Some(session) = session.as_mut().filter(|_| whole_parts > 0) {
                    let front = image.take_front(whole_parts, memory::take(PART_BYTES + PART_BYTES / 8));
                    session.send(counted(front), at_once).await?;
                }
            }
            cx.shared.copied(entries.iter().map(|entry| u64::from(entry.bytes)).sum());
        }
    }
    image.end_run(offsets.end);
    let Some(session) = session else { return Ok(send(store, image, identity).await?) };
    let (rest, footer, trailer) = image.finish(identity.into());
    session.send(counted(rest), at_once).await?;
    session.complete().await?;
    let ObjectIdentity { file, created_ms, .. } = identity;
    let object = ObjectMeta { file, bytes, footer_position: trailer.footer_position, crc, created_ms };
    check(store, &object, &footer.runs).await?;
    Ok(Uploaded { object, written_runs: footer.runs.len(), runs: footer.runs })
}

#[cfg(test)]
mod tests {
    use thalweg::PartitionId;

    use super::*;
    use crate::tier::manifest::edit::Edit;
    use crate::tier::manifest::edit::tests::{object, partition, run};

    fn catalog(objects: Vec<Vec<TieredRun>>) -> Catalog {
        let added = |(file, runs)| Change::Added { object: object(file), runs, replaces: Vec::new() };
        let partitions = (0..2).map(partition).map(Change::Partition);
        let changes = partitions.chain((0..).zip(objects).map(added)).collect();
        let edit = Edit { number: 1, snapshot: 1, previous: 0, epoch: 1, owner: 1, attempt: 1, changes };
        let mut catalog = Catalog::default();
        catalog.apply(&edit, 0).unwrap();
        catalog
    }

    /// The objects that each new one is made of.
    fn picked(objects: Vec<Vec<TieredRun>>, bytes_max: u64) -> Vec<Vec<u64>> {
        let files = |single: &Single| single.runs.iter().map(|(object, _)| object.file.0).collect();
        pick(&catalog(objects), 0..=1, bytes_max).iter().map(files).collect()
    }

    #[test]
    fn a_partition_gets_one_object_unless_it_is_too_large_or_had_another_id() {
        let shared = vec![vec![run(0, 0, 10), run(1, 0, 10)], vec![run(0, 10, 20)]];
        assert_eq!(picked(shared, 1000), [vec![0, 1], vec![0]]);
        let mut five: Vec<_> = (0..5).map(|at| vec![run(0, at * 10, at * 10 + 10)]).collect();
        assert_eq!(picked(five.clone(), 200), [[0, 1], [2, 3]], "the last one has its own already");
        five[0][0].run.partition = PartitionId(77);
        assert_eq!(picked(five, 1000), [[1, 2, 3, 4]]);
    }

    #[test]
    fn an_object_covers_the_gaps_beside_it() {
        let mut catalog = catalog((0..4).map(|at| vec![run(0, at * 10, at * 10 + 10)]).collect());
        // As of a partition that was compacted once.
        catalog.partitions.get_mut(&0).unwrap().runs.iter_mut().for_each(|each| each.run.base_offset.0 += 5);
        let all: Vec<_> = pick(&catalog, 0..=1, 200).iter().map(|single| single.offsets.clone()).collect();
        assert_eq!(all, [Offset(0)..Offset(25), Offset(20)..Offset(40)]);
    }
}
