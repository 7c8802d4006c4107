//! Chooses the *survivors* of a WAL file that is promoted: small partitions that may outlive the rest.
//!
//! When the rest has expired, a rewrite must find their batches. If those lie in most commit groups, it reads
//! the whole file. So promotion copies them from the tail cache to the end of the same file, and the index
//! points there. The originals are in the same segment, so its purge removes them too.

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

/// The smallest partitions whose lifetime differs from that of most bytes, up to a minor part of the file.
pub(super) fn survivors(mut parts: Vec<Part>) -> BTreeSet<PartitionId> {
    let mut by_lifetime = BTreeMap::<_, u64>::new();
    parts.iter().for_each(|part| *by_lifetime.entry(part.lifetime).or_default() += part.bytes);
    let usual = by_lifetime.iter().max_by_key(|(_, bytes)| **bytes).map(|(lifetime, _)| *lifetime);
    let Some(usual) = usual.filter(|it| *it != Lifetime::Permanent) else { return BTreeSet::new() };
    let bytes: u64 = by_lifetime.values().sum();
    // Under the same limit on size, a quiet partition keeps its records for longer.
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
