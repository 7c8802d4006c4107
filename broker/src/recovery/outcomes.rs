//! Decides how the transactions end that are open in recovered partitions.
//!
//! Each is aborted, unless the store proves both that it was committed and that the partition has all its
//! records. The latter holds only for a hybrid or diskless partition. A transaction that is open there is its
//! producer's last, because the next one waits for the markers. No proof depends on a clock.

use std::collections::{BTreeMap, BTreeSet};

use thalweg_cluster::image::PartitionKey;

use crate::planted::{Planted, planted};
use crate::producers::ProducerEpoch;
use crate::recovery::scan::{Tail, Tails};
use crate::transactions::record::Record;

/// Markers to write.
pub(super) type Markers = Vec<(PartitionKey, ProducerEpoch)>;

#[derive(Debug, Default)]
pub(super) struct Outcomes {
    pub commits: Markers,
    pub aborts: Markers,
    /// The producer ids whose stored decision to commit holds in all its partitions after `commits`.
    pub completed: BTreeSet<i64>,
}

impl Outcomes {
    pub(super) fn decide(tails: &Tails, stored: Vec<Record>) -> Outcomes {
        let (mut outcomes, mut decided) = (Outcomes::default(), BTreeMap::new());
        for record in stored {
            let Some(marker) = record.commit_marker() else { continue };
            let keys = record.participants.partitions.iter().flat_map(|(topic, indexes)| {
                indexes.iter().map(|index| PartitionKey::new(topic.as_u128(), index.cast_unsigned()))
            });
            let participants = Option::<Vec<_>>::from_iter(keys.clone().map(|key| tails.get(&key)));
            let is_whole = |tails: &[&Tail]| tails.iter().all(|tail| can_commit(tail, marker));
            if participants.is_some_and(|tails| is_whole(&tails) && !may_be_half_aborted(&tails, marker)) {
                outcomes.completed.insert(marker.id);
                decided.extend(keys.map(|key| ((key, marker.id), marker)));
            }
        }
        // A commit that raises the epoch is the last transaction of the epoch before (KIP-890).
        let markers = tails.values().flat_map(|tail| &tail.markers);
        let final_commits = BTreeSet::from_iter(markers.filter_map(|(id, marker)| {
            Some((*id, marker.committed.filter(|epoch| epoch.checked_add(1) == Some(marker.epoch))?))
        }));
        for (&key, tail) in tails {
            for (&id, &epoch) in &tail.open {
                let fencing = ProducerEpoch { id, epoch: epoch.saturating_add(1) };
                let is_committed = final_commits.contains(&(id, epoch))
                    || (planted(Planted::RecoveryTrustsEarlierCommit)
                        && tail.markers.get(&id).is_some_and(|it| it.committed.is_some()));
                match decided.get(&(key, id)) {
                    Some(marker) => outcomes.commits.push((key, *marker)),
                    None if tail.is_complete && is_committed => outcomes.commits.push((key, fencing)),
                    None => outcomes.aborts.push((key, fencing)),
                }
            }
        }
        outcomes
    }

    pub(super) fn aborted_transactions(&self) -> usize {
        BTreeSet::from_iter(self.aborts.iter().map(|(_, producer)| producer.id)).len()
    }
}

/// Whether a participant has all of a decided transaction, and has no other of that producer open.
fn can_commit(tail: &Tail, marker: ProducerEpoch) -> bool {
    // A later transaction would have the marker's epoch or a higher one, and would follow the marker.
    let is_unwritten =
        tail.has_all_markers && tail.markers.get(&marker.id).is_none_or(|last| last.epoch < marker.epoch);
    let is_decided =
        |epoch: &i16| epoch.checked_add(1) == Some(marker.epoch) || (*epoch == marker.epoch && is_unwritten);
    tail.is_complete && tail.open.get(&marker.id).is_none_or(is_decided)
}

/// Whether an abort that the store lacks may have replaced the decision, and has reached only some
/// partitions. A coordinator aborts after a decision to commit if it does not know that the decision was
/// stored.
fn may_be_half_aborted(participants: &[&Tail], marker: ProducerEpoch) -> bool {
    let is_open = |tail: &&Tail| tail.open.contains_key(&marker.id);
    let is_aborted = |tail: &&Tail| {
        let last = tail.markers.get(&marker.id).filter(|_| !is_open(tail));
        last.is_some_and(|last| last.is_abort && last.epoch >= marker.epoch)
    };
    participants.iter().any(is_open) && participants.iter().any(is_aborted)
}

#[cfg(test)]
mod tests {
    use thalweg::internal::OpaqueTransaction::{Abort, Commit, Records};
    use uuid::Uuid;

    use super::*;
    use crate::transactions::Participant;
    use crate::transactions::record::State;

    /// A log has records, commits and aborts of one producer, each with its epoch. It may be `tiered`, or be
    /// read `partly`. `decision` is the epoch of a stored commit in all of them. Returns each log's marker.
    fn markers(logs: &[&str], decision: Option<i16>) -> String {
        let (producer, mut tails) = (7, Tails::new());
        for (index, log) in (0..).zip(logs) {
            let mut tail = Tail { is_complete: true, has_all_markers: true, ..Tail::default() };
            for word in log.split(' ') {
                match word.split_at(1) {
                    ("r", epoch) => tail.apply(Records { producer }, epoch.parse().unwrap()),
                    ("c", epoch) => tail.apply(Commit { producer }, epoch.parse().unwrap()),
                    ("a", epoch) => tail.apply(Abort { producer }, epoch.parse().unwrap()),
                    _ => (tail.is_complete, tail.has_all_markers) = (word != "tiered", word != "partly"),
                }
            }
            tails.insert(PartitionKey::new(9, index), tail);
        }
        let stored = decision.map(|epoch| ProducerEpoch { id: producer, epoch }).map(|marker| Record {
            state: State::Ending { is_commit: true, marker },
            participants: (0..logs.len() as i32)
                .map(|it| Participant::Partition(Uuid::from_u128(9), it))
                .collect(),
            ..Record::new(marker, None, 1)
        });
        let Outcomes { commits, aborts, completed } = Outcomes::decide(&tails, stored.into_iter().collect());
        assert!(completed.is_empty() || aborts.is_empty());
        let mut written = vec!["-".to_owned(); logs.len()];
        for (kind, markers) in [("c", commits), ("a", aborts)] {
            markers.iter().for_each(|(key, it)| written[key.index as usize] = format!("{kind}{}", it.epoch));
        }
        written.join(" ")
    }

    #[test]
    fn a_stored_decision_commits_only_its_own_transaction_and_only_as_a_whole() {
        assert_eq!(markers(&["r0", "r0 c0"], Some(0)), "c0 -");
        assert_eq!(markers(&["partly r0 c1 r1", "r1"], Some(2)), "c2 c2");
        assert_eq!(markers(&["r0 c0 r0"], Some(0)), "a1");
        assert_eq!(markers(&["r0 c1 r1"], Some(1)), "a2");
        assert_eq!(markers(&["partly r1"], Some(1)), "a2");
        assert_eq!(markers(&["r0", "tiered r0"], Some(1)), "a1 a1");
    }

    #[test]
    fn a_stored_decision_does_not_commit_what_is_aborted_elsewhere() {
        assert_eq!(markers(&["r0", "r0 a1"], Some(1)), "a1 -");
        assert_eq!(markers(&["r0", "r0 a1"], Some(0)), "a1 -");
        assert_eq!(markers(&["r1", "r0 a1", "r0 a1 r1"], Some(2)), "c2 - c2");
    }

    #[test]
    fn a_marker_elsewhere_commits_only_the_last_transaction_of_its_epoch() {
        assert_eq!(markers(&["r3", "tiered r3 c4", "tiered r3"], None), "c4 - a4");
        for other in ["r3 c3", "r2 c3", "r3 a4", "r4 c4"] {
            assert_eq!(markers(&["r3", other], None), "a4 -", "{other}");
        }
    }
}
