//! What a recovery from the object store, or the founding of a cluster, changes in the groups' records.

use std::collections::BTreeSet;
use std::sync::Arc;

use uuid::Uuid;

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

/// Gives each offset, committed or pending, the id of its topic, which a single broker does not store.
pub(crate) fn add_topic_ids(
    found: &mut Found,
    id_of: impl Fn(&str) -> Option<Uuid>,
) -> Result<(), JournalError> {
    for (key, topic, mut offset) in read_offsets(found)? {
        offset.topic_id = offset.topic_id.or_else(|| id_of(&topic));
        found.put(Change::put(key, &offset));
    }
    Ok(())
}

/// Each offset, committed or pending, with its key and its topic.
pub(super) fn read_offsets(found: &Found) -> Result<Vec<(String, Arc<str>, Committed)>, JournalError> {
    let mut all = Vec::new();
    for prefix in [OFFSET, PENDING] {
        for (key, offset) in found.read::<Committed>(prefix)? {
            let place = match prefix {
                OFFSET => parse_offset_key(&key).map(|(place, _)| place),
                _ => pending::parse_key(&key).map(|(_, place, _)| place),
            };
            all.extend(place.map(|(topic, _)| (format!("{prefix}{key}"), topic, offset)));
        }
    }
    Ok(all)
}

/// Drops the offsets of open transactions.
pub(crate) fn drop_pending(found: &mut Found) {
    found.take_where(|key| key.starts_with(PENDING));
}

/// The topic, if this is the key of a committed offset.
pub(crate) fn topic_of_offset_key(key: &str) -> Option<&str> {
    key.strip_prefix(OFFSET)?.split('/').next()
}
