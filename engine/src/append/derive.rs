//! Shows the batches of a commit group to their partitions' derived states.

use crate::append::group::Assigned;
use crate::mailbox::write::Framing;
use crate::state::derived::DerivedStates;

pub(super) fn show_to_derived(states: &DerivedStates, assigned: &[Assigned]) {
    for Assigned { part, at, framing, .. } in assigned {
        let Some(state) = states.get(part.partition) else { continue };
        let body = match framing {
            Framing::Copied(header) if header.record_count == 0 => continue,
            _ => part.batch.opaque().unwrap_or_default(),
        };
        let offsets = at.base_offset..at.end_offset();
        match framing {
            Framing::Copied(original) => state.copied(offsets, body, original),
            _ => state.appended(offsets, body),
        }
    }
}
