//! Step 2: assign offsets, in arrival order.

use crate::append::formed::{AppendedParts, Formed};
use crate::append::group::Assigned;
use crate::ids::Offset;
use crate::mailbox::append::{Ack, Appended};
use crate::mailbox::request::{AppendReply, AppendRequest, Part};
use crate::mailbox::write::Framing;
use crate::planted::{Planted, planted};
use crate::state::partitions::Partitions;
use crate::wal::control::Control;

/// Adds an admitted append to the commit group: assigns its offsets, and records where its result goes.
pub(crate) fn take_append(
    partitions: &mut Partitions,
    request: AppendRequest,
    assigned: &mut Vec<Assigned>,
    formed: &mut Formed,
) {
    let AppendRequest { parts, ack, reply, budget, .. } = request;
    let mut places = AppendedParts::new();
    for part in parts {
        let (at, framing) = assign(partitions, &part);
        formed.records += u64::from(at.count);
        places.push(at);
        assigned.push(Assigned { part, at, framing, arrival: assigned.len() as u32 });
    }
    formed.budget += budget;
    match reply {
        AppendReply::One(slot) => {
            let Some(at) = places.first().copied() else { return };
            match ack {
                Ack::Flushed => formed.acks.push((slot, at)),
                Ack::Accepted => slot.fill(Ok(at)),
            }
        }
        AppendReply::Appender(status) => formed.appenders.push((status, places[0].end_offset())),
        AppendReply::Atomic(part) => {
            if part.atomic.spans_shards() && !planted(Planted::JointPartUnmarked) {
                let atomic = &part.atomic;
                let control =
                    Control::Joint { transaction: atomic.transaction, shards: atomic.shards.clone() };
                formed.controls.push((control, None));
            }
            formed.atomics.push((part, places));
        }
    }
}

/// Assigns `part` the next offsets of its partition.
fn assign(partitions: &mut Partitions, part: &Part) -> (Appended, Framing) {
    let partition = partitions.get_mut(part.partition).expect("an admitted append has its partitions");
    let count = part.batch.count();
    let base_offset: Offset = partition.log_end;
    partition.log_end = base_offset.plus(u64::from(count));
    partition.show();
    // A replica can be truncated between any two appends.
    let framing =
        partition.replica.as_ref().map_or(Framing::Shared, |replica| Framing::Own(replica.epochs.last()));
    (Appended { base_offset, count }, framing)
}
