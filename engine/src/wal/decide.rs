//! Decides whether recovery may truncate the WAL, as a pure function of the scan's result.
//!
//! A group that cannot be read whole, in its place, is either *torn* (power failed while it was being
//! written; it was never acknowledged) or *corrupt* (it was durable once). The two look the same. What tells
//! them apart is a later group: each carries the number of the last group known durable when it was written.
//! So:
//!
//! | the first missing group `f`             | decision                                     |
//! |-----------------------------------------|----------------------------------------------|
//! | nothing was ever written after `f - 1`  | the log ends before `f`                      |
//! | a later header says `durable ≥ f`       | refuse: `f` was acknowledged                 |
//! | an outside record says `durable ≥ f`    | refuse: `f` was acknowledged                 |
//! | the disk cannot read the place, or the  | refuse: what is not there proves no tear     |
//! | file is shorter than it was made        |                                              |
//! | intact groups of this generation follow | cut from `f` on, and go on in a fresh file   |
//! | otherwise                               | cut from `f` on, and rewrite `f` in place    |
//!
//! Several groups may be in flight, so groups after `f` may be intact and still unacknowledged:
//! acknowledgements are given in order, and `f` was not.

use crate::ids::{FileNumber, GroupNumber};
use crate::planted::{Planted, planted};

/// What recovery found after the last group of an unbroken run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tail {
    /// The first group that is missing or not intact.
    pub missing: GroupNumber,
    /// The file in which the missing group should start.
    pub file: FileNumber,
    /// The byte position in that file.
    pub position: u64,
    /// Why the group is not accepted: it was never written, is invalid, or can't be read.
    pub state: TailState,
    /// The largest `durable` field of any valid header after that position, in any file.
    pub later_durable: Option<Proof>,
    /// The last group that the manifest records as durable.
    pub outside_durable: GroupNumber,
}

/// The state of the place where the first missing group should start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TailState {
    /// Zeros, or bytes of an earlier generation of the file: nothing was written here.
    Untouched,
    /// Something was written here, but it is not the intact group that belongs here.
    Broken(String),
    /// The read failed, or a part of the file is missing.
    Unreadable(String),
}

/// A header that proves that earlier groups were durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Proof {
    /// The last group known durable when the header was written.
    pub durable: GroupNumber,
    /// The group whose header is the proof.
    pub said_by: GroupNumber,
    /// The file that holds that group.
    pub file: FileNumber,
    /// The byte position of the header in that file.
    pub position: u64,
}

/// What recovery does about the tail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The log ends before the missing group.
    End,
    /// An unacknowledged write follows the last intact group, and is dropped.
    Cut {
        /// Whether intact groups follow the cut. They could later be mistaken for successors of new groups,
        /// so the log continues in a fresh file, whose header records the cut.
        fresh_file: bool,
    },
    /// Acknowledged records may follow the corruption. Refuse to open.
    Refuse(String),
}

/// Decides about the tail of a WAL.
#[must_use]
pub(crate) fn decide(tail: &Tail) -> Decision {
    let missing = tail.missing;
    if let Some(proof) = &tail.later_durable
        && proof.durable >= missing
        && !planted(Planted::CutInTheMiddle)
    {
        return Decision::Refuse(format!(
            "group {missing} is corrupt, but group {} (file {:016x}, byte {}) shows that it was \
             durable",
            proof.said_by, proof.file.0, proof.position
        ));
    }
    if tail.outside_durable >= missing {
        return Decision::Refuse(format!(
            "group {missing} is missing, but the manifest shows that group {} was durable",
            tail.outside_durable
        ));
    }
    match &tail.state {
        TailState::Unreadable(_) if planted(Planted::UnreadableIsTorn) => Decision::Cut { fresh_file: true },
        TailState::Unreadable(why) => Decision::Refuse(format!(
            "group {missing} can't be read ({why}), so it can't be treated as a torn write"
        )),
        TailState::Untouched if tail.later_durable.is_none() => Decision::End,
        TailState::Untouched | TailState::Broken(_) => {
            Decision::Cut { fresh_file: tail.later_durable.is_some() }
        }
    }
}

/// Describes what `decision` drops from the end of the WAL. None if there is nothing to report.
#[must_use]
pub(crate) fn dropped(decision: &Decision, tail: &Tail) -> Option<String> {
    let Decision::Cut { .. } = decision else { return None };
    let Tail { missing, position, file, .. } = tail;
    Some(match &tail.state {
        TailState::Broken(why) => {
            format!("group {missing} at byte {position} of file {:016x}: {why}", file.0)
        }
        _ => format!("groups after {missing}, which was never written"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: FileNumber = FileNumber(1);

    fn proof(durable: u64) -> Option<Proof> {
        let said_by = GroupNumber(durable + 1);
        Some(Proof { durable: GroupNumber(durable), said_by, file: FILE, position: 8192 })
    }

    #[track_caller]
    fn check(state: TailState, later_durable: Option<Proof>, outside: u64, want: &str) {
        let tail = Tail {
            missing: GroupNumber(5),
            file: FILE,
            position: 4096,
            state,
            later_durable,
            outside_durable: GroupNumber(outside),
        };
        let got = match decide(&tail) {
            Decision::End => "end",
            Decision::Cut { fresh_file: false } => "cut",
            Decision::Cut { fresh_file: true } => "fresh",
            Decision::Refuse(_) => "refuse",
        };
        assert_eq!(got, want, "{tail:?}");
    }

    fn broken() -> TailState {
        TailState::Broken("checksum".into())
    }

    #[test]
    fn the_table() {
        check(TailState::Untouched, None, 0, "end");
        check(broken(), None, 0, "cut");
        check(TailState::Unreadable("EIO".into()), None, 0, "refuse");
    }

    #[test]
    fn later_groups_prove_only_what_they_say() {
        for state in [TailState::Untouched, broken()] {
            check(state.clone(), proof(4), 0, "fresh"); // in flight together with 5
            check(state.clone(), proof(5), 0, "refuse");
            check(state, proof(6), 0, "refuse");
        }
        check(TailState::Unreadable("EIO".into()), proof(4), 0, "refuse");
    }

    #[test]
    fn an_outside_record_proves_as_well() {
        for state in [TailState::Untouched, broken()] {
            check(state, None, 5, "refuse");
        }
        check(TailState::Untouched, None, 4, "end");
        check(broken(), None, 4, "cut");
    }

    #[test]
    fn only_a_dropped_write_is_reported() {
        let tail = |state| Tail {
            missing: GroupNumber(5),
            file: FILE,
            position: 4096,
            state,
            later_durable: None,
            outside_durable: GroupNumber(0),
        };
        let untouched = tail(TailState::Untouched);
        assert_eq!(dropped(&decide(&untouched), &untouched), None);
        let torn = tail(broken());
        assert_eq!(
            dropped(&decide(&torn), &torn).unwrap(),
            "group 5 at byte 4096 of file 0000000000000001: checksum"
        );
    }
}
