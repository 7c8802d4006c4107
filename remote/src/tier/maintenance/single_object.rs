//! Rewrites a partition as one object, on request. The data streams from the store through memory into a
//! multipart upload, which resumes after an interruption.

use std::collections::BTreeSet;
use std::ops::Range;

use thalweg::manifest::SegmentKind;
use thalweg::{Offset, ShardId};

use super::multipart::{self, Intent, Session};
use crate::store::{PART_BYTES, StoreError};
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, Placed};
use crate::tier::manifest::edit::{Change, ObjectMeta, TieredRun, object_name};
use crate::tier::read::check::check;
use crate::tier::read::ranges;
use crate::tier::upload::object::{ObjectIdentity, Uploaded, empty_image, send};
use crate::tier::worker::Worker;
use crate::{memory, stretches};

/// The size at which a partition gets a further object. Writing or checking one holds its index in memory: 12
/// MiB at this size.
const SINGLE_BYTES_MAX: u64 = 16 << 30;

/// What becomes one object: runs of a partition that follow each other, one at least.
struct Single {
    partition: u32,
    runs: Vec<(ObjectMeta, Placed)>,
    bytes: u64,
}

impl Single {
    fn has_parts(&self) -> bool {
        self.bytes > PART_BYTES as u64
    }
}

/// All that is not in an object of its own yet.
fn pick(catalog: &Catalog, bytes_max: u64) -> Vec<Single> {
    let mut singles: Vec<Single> = Vec::new();
    for (partition, kept) in &catalog.partitions {
        for placed in &kept.runs {
            let (run, bytes) = ((catalog.objects[&placed.file].meta, *placed), placed.run.bytes);
            // After a recovery the batches of a partition have another id, and a run has one.
            let takes_it = |last: &&mut Single| {
                (last.partition, last.runs[0].1.run.partition) == (*partition, placed.run.partition)
                    && last.bytes + bytes <= bytes_max
            };
            match singles.last_mut().filter(takes_it) {
                Some(last) => {
                    last.runs.push(run);
                    last.bytes += bytes;
                }
                None => singles.push(Single { partition: *partition, runs: vec![run], bytes }),
            }
        }
    }
    singles.retain(|single| single.runs.len() > 1 || catalog.objects[&single.runs[0].0.file].live_runs > 1);
    singles
}

/// The offsets of the new object: also gaps that compaction has left beside it, which only old ones may have.
fn covered(catalog: &Catalog, single: &Single) -> Range<Offset> {
    let (kept, first) = (&catalog.partitions[&single.partition], single.runs[0].1.run);
    let (before, rest) =
        kept.runs.split_at(kept.runs.partition_point(|each| each.run.end_offset < first.end_offset));
    let start = before.last().map_or(kept.meta.start, |placed| placed.run.end_offset);
    let end = rest.get(single.runs.len()).map_or(kept.end(), |placed| placed.run.base_offset);
    start.min(first.base_offset)..end
}

/// What was missing or damaged, if that is why there is no object.
fn loss(made: &Result<Uploaded, TierError>) -> Option<&StoreError> {
    match made {
        Err(TierError::Store(error)) if error.is_loss() => Some(error),
        _ => None,
    }
}

impl Worker {
    /// Gives each partition one object.
    pub(crate) async fn make_singles(&mut self) -> Result<(), TierError> {
        self.take_ownership().await?;
        let singles = pick(&self.manifest.catalog().read(), SINGLE_BYTES_MAX);
        let (mut merged, mut outcome) = (BTreeSet::new(), Ok(()));
        for single in singles {
            let is_source =
                |name: &str| single.runs.iter().any(|(object, _)| object_name(object.file) == name);
            let mut made = self.make_single(&single).await;
            // The store lost the upload or assembled it wrongly: retry with a new object.
            if loss(&made).is_some_and(|error| !is_source(&error.name)) {
                made = self.make_single(&single).await;
            }
            if loss(&made).is_some() {
                // The other partitions get theirs all the same.
                outcome = made.map(drop);
                continue;
            }
            let Uploaded { object, runs } = made?;
            let runs = runs.into_iter().map(|run| TieredRun { partition: single.partition, run }).collect();
            let replaces: Vec<_> = single.runs.iter().map(|(object, _)| object.file).collect();
            let more = replaces.iter().filter(|file| merged.insert(**file)).count();
            self.manifest.commit(vec![Change::Added { object, runs, replaces }]).await?;
            self.shared.merged(more);
            if single.has_parts() {
                // Clean up now: the leftovers of all partitions would be too many to list, and some stores
                // keep the parts.
                multipart::close(&self.store, object.file).await?;
            }
        }
        self.drop_unused().await?;
        let epoch = self.manifest.catalog().read().epoch;
        multipart::close_all(&self.store, epoch).await?;
        outcome
    }

    async fn make_single(&mut self, single: &Single) -> Result<Uploaded, TierError> {
        let first = single.runs[0].0;
        let files: Vec<_> = single.runs.iter().map(|(object, _)| object.file).collect();
        let created_ms = self.manifest.catalog().read().merged_created_ms(&files).unwrap_or(first.created_ms);
        let identity =
            ObjectIdentity { created_ms, ..self.object_names().next(ShardId(0), SegmentKind::Merged) };
        if !single.has_parts() {
            return self.copy(single, identity, None).await;
        }
        let intent = Intent::new(identity.directory, single.partition, first.file);
        let mut session = Session::open(&self.store, &intent, identity.file).await?;
        let made =
            self.copy(single, ObjectIdentity { file: session.file, ..identity }, Some(&mut session)).await;
        session.settle().await;
        if made.is_ok() || loss(&made).is_some() {
            session.end().await?;
        }
        made
    }

    /// Copies the batches into a new object, in one request if there is no `session`, and reads it back.
    async fn copy(
        &self,
        single: &Single,
        identity: ObjectIdentity,
        mut session: Option<&mut Session>,
    ) -> Result<Uploaded, TierError> {
        let (store, at_once) = (&*self.store, self.config.uploads_max as usize);
        let (mut image, mut bytes, mut crc) = (empty_image(PART_BYTES.min(single.bytes as usize)), 0, 0);
        let mut counted = |part: Vec<u8>| {
            (bytes, crc) = (bytes + part.len() as u64, stretches::checksum_on(crc, &part));
            memory::share(part)
        };
        let offsets = covered(&self.manifest.catalog().read(), single);
        image.begin_run(single.runs[0].1.run.partition, offsets.start);
        for (object, Placed { run, .. }) in &single.runs {
            for entries in ranges::index(store, object, run).await?.chunk_by(ranges::are_near) {
                for batch in ranges::batches(store, object.file, run.partition, entries).await? {
                    image.add(&batch);
                    let whole_parts = image.held_bytes() / PART_BYTES * PART_BYTES;
                    if let Some(session) = session.as_mut().filter(|_| whole_parts > 0) {
                        let front = image.take_front(whole_parts, memory::take(PART_BYTES + PART_BYTES / 8));
                        session.send(counted(front), at_once).await?;
                    }
                }
                self.shared.copied(entries.iter().map(|entry| u64::from(entry.bytes)).sum());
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
        Ok(Uploaded { object, runs: footer.runs })
    }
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
        pick(&catalog(objects), bytes_max).iter().map(files).collect()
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
        let all: Vec<_> = pick(&catalog, 200).iter().map(|single| covered(&catalog, single)).collect();
        assert_eq!(all, [Offset(0)..Offset(25), Offset(20)..Offset(40)]);
    }
}
