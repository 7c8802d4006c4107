//! Finds out from a group's log whether its node is the only member, so that it may open a restored store.
//!
//! Only an adapter knows how it encodes members. If the log does not prove that there is just one, the answer
//! is no. A learner counts too: it may have entries that the restored leader has forgotten.

#![cfg_attr(
    not(any(feature = "openraft", feature = "openraft-0-9", feature = "raft-rs")),
    expect(dead_code, reason = "only adapters have members")
)]

use crate::{Entry, Error, GroupLog, Result};

const READ_BYTES: u64 = 4 << 20;

/// Whether the group has one voter and no learner.
pub(crate) fn is_sole_member(log: &GroupLog) -> Result<bool> {
    // Each adapter answers no, or fails to decode, if another has written the log.
    let adapters: &[fn(&GroupLog) -> Result<bool>] = &[
        #[cfg(feature = "raft-rs")]
        crate::raft_rs::is_sole_member,
        #[cfg(feature = "openraft")]
        crate::openraft::is_sole_member,
        #[cfg(any(feature = "openraft", feature = "openraft-0-9"))]
        crate::typed_log::is_sole_member,
    ];
    for adapter in adapters {
        match adapter(log) {
            Ok(false) | Err(Error::CorruptRecord(_) | Error::Refused(_) | Error::TooLarge { .. }) => {}
            decided => return decided,
        }
    }
    Ok(false)
}

/// Visits the entries from `first` on, each with whether it is known to be committed.
pub(crate) fn for_each_entry(
    log: &GroupLog,
    first: u64,
    mut visit: impl FnMut(&Entry, bool) -> Result<()>,
) -> Result<()> {
    let (mut next, end) = (first.max(log.first_index()), log.last_index() + 1);
    let commit = log.hard_state().commit;
    while next < end {
        for entry in log.entries(next..end, READ_BYTES)? {
            visit(&entry, entry.index <= commit)?;
            next = entry.index + 1;
        }
    }
    Ok(())
}

/// The answer for openraft, whose entries have whole memberships. `is_sole` is the answer before the entry
/// `first`, and `members` counts the nodes in a membership entry.
#[cfg(any(feature = "openraft", feature = "openraft-0-9"))]
pub(crate) fn after_memberships(
    log: &GroupLog,
    (first, mut is_sole): (u64, bool),
    members: impl Fn(&Entry) -> Result<Option<usize>>,
) -> Result<bool> {
    for_each_entry(log, first, |entry, is_committed| {
        // The earlier members still count until the change is committed.
        is_sole = members(entry)?.map_or(is_sole, |count| count == 1 && (is_sole || is_committed));
        Ok(())
    })?;
    Ok(is_sole)
}
