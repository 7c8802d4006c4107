//! What a recovery from the object store changes in the groups' records.

use std::collections::BTreeSet;

use super::consumer;
use super::group::Snapshot;
use super::offsets::Committed;
use super::pending::{self, PENDING};
use super::store::{GROUP, OFFSET, offset_key, parse_offset_key};
use crate::clock::now_ms;
use crate::metadata::{Change, Found, JournalError};

/// Commits the pending offsets of the producer ids in `committed`, and drops all others. Limits each offset
/// to the end of its partition, and drops it if there is none.
///
/// All members are removed. One that still runs would otherwise commit its position from before the loss, and
/// may have lost its partitions in a rebalance that was not uploaded.
pub(crate) fn reconcile(
    found: &mut Found,
    committed: &BTreeSet<i64>,
    end_of: impl Fn(&str, i32) -> Option<i64>,
) -> Result<(), JournalError> {
    let mut pending = found.take::<Committed>(PENDING)?;
    pending.sort_by_key(|(_, offset)| offset.committed_ms);
    for (key, offset) in pending {
        if let Some((_, partition, group)) =
            pending::parse_key(&key).filter(|(id, ..)| committed.contains(id))
        {
            found.put(Change::put(offset_key(&partition, group), &offset));
        }
    }
    for (key, mut offset) in found.take::<Committed>(OFFSET)? {
        let Some(end) = parse_offset_key(&key).and_then(|((topic, index), _)| end_of(&topic, index)) else {
            continue;
        };
        if offset.offset > end {
            (offset.offset, offset.leader_epoch) = (end, -1);
        }
        found.put(Change::put(format!("{OFFSET}{key}"), &offset));
    }
    let now_ms = now_ms().cast_unsigned();
    for (id, snapshot) in found.take::<Snapshot>(GROUP)? {
        found.put(Change::put(format!("{GROUP}{id}"), &snapshot.emptied(now_ms)));
    }
    for (id, records) in consumer::take_records(found)? {
        found.put(records.emptied(&id, now_ms));
    }
    Ok(())
}

/// Drops the offsets of open transactions.
pub(crate) fn drop_pending(found: &mut Found) {
    found.take_where(|key| key.starts_with(PENDING));
}

/// The topic, if this is the key of a committed offset.
pub(crate) fn topic_of_offset_key(key: &str) -> Option<&str> {
    key.strip_prefix(OFFSET)?.split('/').next()
}
