//! Object compaction on request: merges small objects into as few as possible. Automatic merging does less,
//! to bound write amplification.
//!
//! Automatic merging leaves an upload that has a quarter of `tier.object_bytes_max` of one partition's
//! records, unless compression has shrunk it to under 1/32 of that setting.

use thalweg::detail::FileNumber;

use super::rewrite::{Stretch, rewrite};
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::catalog::{Catalog, Object};

/// Merges all neighbours in the root that fit into one object.
pub(super) async fn merge_neighbours(cx: &Context) -> Result<(), TierError> {
    let groups = pick_all(&cx.catalog(), cx.config.object_bytes_max);
    for files in groups {
        let stretches = stretches_in(&cx.catalog(), &files);
        rewrite(cx, stretches.unwrap_or_default()).await?;
    }
    Ok(())
}

/// Each partition's runs in these objects, by partition id. None if a partition's runs are not consecutive.
fn stretches_in(catalog: &Catalog, files: &[FileNumber]) -> Option<Vec<Stretch>> {
    let mut all = Vec::new();
    for (number, kept) in &catalog.partitions {
        let runs = Vec::from_iter(kept.runs.iter().filter(|it| files.contains(&it.file)).copied());
        if !runs.is_empty() {
            all.push(Stretch::current(catalog, *number, &runs)?);
        }
    }
    all.sort_unstable_by_key(|stretch| stretch.id);
    all.is_sorted_by(|a, b| a.id < b.id).then_some(all)
}

/// Groups of consecutive small objects. Each group fits into one object.
fn pick_all(catalog: &Catalog, bytes_max: u64) -> Vec<Vec<FileNumber>> {
    let mut objects: Vec<_> = catalog.objects.values().filter(|object| object.live_runs > 0).collect();
    // A merged object takes the position of its first input.
    objects.sort_by_key(|object| (object.meta.created_ms, object.meta.file));
    let (mut groups, mut left) = (Vec::new(), &objects[..]);
    while !left.is_empty() {
        let mut total = 0;
        let fits = |object: &&&Object| {
            total += object.meta.bytes;
            object.meta.bytes < bytes_max / 2 && total <= bytes_max
        };
        let mut group: Vec<_> = left.iter().take_while(fits).map(|object| object.meta.file).collect();
        while group.len() > 1 && stretches_in(catalog, &group).is_none() {
            group.pop();
        }
        left = &left[group.len().max(1)..];
        if group.len() > 1 {
            groups.push(group);
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tier::manifest::edit::tests::{object, partition, run};
    use crate::tier::manifest::edit::{Change, Edit, ObjectMeta};

    #[track_caller]
    fn check(sizes: &[u64], want: &[&[u64]]) {
        let added = (0..).zip(sizes).map(|(at, bytes)| Change::Added {
            object: ObjectMeta { bytes: *bytes, ..object(at) },
            runs: vec![run(0, at * 10, at * 10 + 10)],
            replaces: Vec::new(),
        });
        let changes = std::iter::once(Change::Partition(partition(0))).chain(added).collect();
        let edit = Edit { number: 1, snapshot: 1, previous: 0, epoch: 1, owner: 1, attempt: 1, changes };
        let mut catalog = Catalog::default();
        catalog.apply(&edit, 0).unwrap();
        let found: Vec<Vec<u64>> =
            pick_all(&catalog, 1000).iter().map(|files| files.iter().map(|file| file.0).collect()).collect();
        assert_eq!(found, want, "{sizes:?}");
    }

    #[test]
    fn neighbours_are_merged_as_far_as_they_fit() {
        check(&[], &[]);
        check(&[10], &[]);
        check(&[400, 10, 10], &[&[0, 1, 2]]);
        check(&[400, 400, 400, 400, 400], &[&[0, 1], &[2, 3]]);
        check(&[10, 10, 900, 10, 10], &[&[0, 1], &[3, 4]]);
        check(&[900, 10, 900], &[]);
    }
}
