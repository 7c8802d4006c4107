//! Chooses the *survivors* of a WAL file that is promoted: small partitions that may outlive the rest.
//!
//! When the other partitions have expired, a rewrite copies the survivors' batches out of the segment. If
//! those are spread over most commit groups, it must read the whole file. So promotion appends a contiguous
//! copy of them to the file, and indexes that copy. The originals stay in the same file, and are deleted
//! with it.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::PartitionId;
use crate::state::lifetime::Lifetime;
use crate::state::summary::MINOR_ONE_IN;

/// A partition's part of the file.
pub(super) struct Part {
    pub partition: PartitionId,
    pub lifetime: Lifetime,
    pub bytes: u64,
}

/// The partitions that will expire at another time than the bulk of the file. It takes the smallest first,
/// until they fill a sixteenth of the file.
pub(super) fn survivors(mut parts: Vec<Part>) -> BTreeSet<PartitionId> {
    let mut by_lifetime = BTreeMap::<_, u64>::new();
    parts.iter().for_each(|part| *by_lifetime.entry(part.lifetime).or_default() += part.bytes);
    let usual = by_lifetime.iter().max_by_key(|(_, bytes)| **bytes).map(|(lifetime, _)| *lifetime);
    let Some(usual) = usual.filter(|it| *it != Lifetime::Permanent) else { return BTreeSet::new() };
    let bytes: u64 = by_lifetime.values().sum();
    // With the same limit on size, a partition that gets little data keeps it longer, so it survives too.
    let is_by_size = matches!(usual, Lifetime::Retained { size_bits: 1.., .. });
    let quiet_bytes = if is_by_size { bytes / parts.len() as u64 / MINOR_ONE_IN } else { 0 };
    parts.retain(|part| part.lifetime != usual || part.bytes < quiet_bytes);
    parts.sort_unstable_by_key(|part| (part.bytes, part.partition));
    let fitting = parts.iter().scan(bytes / MINOR_ONE_IN, |left, part| {
        *left = left.checked_sub(part.bytes)?;
        Some(part.partition)
    });
    fitting.collect()
}

#[cfg(test)]
mod tests {
    use super::Lifetime::{Dirty, Permanent, Trimmed};
    use super::*;

    #[track_caller]
    fn check(parts: &[(Lifetime, u64)], want: &[u32]) {
        let part = |(id, &(lifetime, bytes))| Part { partition: PartitionId(id), lifetime, bytes };
        let found = survivors((0..).zip(parts).map(part).collect());
        assert_eq!(Vec::from_iter(found.iter().map(|id| id.0)), want);
    }

    #[test]
    fn small_partitions_of_another_lifetime_are_copied() {
        let by_size = Lifetime::Retained { age_bits: 0, size_bits: 20 };
        check(&[], &[]);
        check(&[(Trimmed, 1000), (Permanent, 60), (Dirty, 5), (Trimmed, 1)], &[1, 2]);
        check(&[(Trimmed, 1000), (Permanent, 70), (Dirty, 5)], &[2]);
        check(&[(Permanent, 1000), (Dirty, 5)], &[]);
        check(&[(by_size, 1000), (by_size, 40), (by_size, 5)], &[2]);
    }
}
