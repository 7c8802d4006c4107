//! Carries out a decision: every participant gets its marker, however long that takes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use kafka_protocol::ResponseError;
use thalweg_cluster::image::{NodeId, PartitionKey};
use tokio::time::{Instant, sleep, timeout};

use crate::producers::Marker;
use crate::topology::coordinator_key;
use crate::transactions::coordinator::Turn;
use crate::transactions::record::{Record, State};
use crate::transactions::table::next_number;
use crate::transactions::{Participant, Participants, Transactions, peers};

/// How long a leader waits for a marker's commit. It is sent again after that.
pub(super) const MARKER_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_AFTER_MIN: Duration = Duration::from_millis(10);
const RETRY_AFTER_MAX: Duration = Duration::from_millis(250);
const WARN_AFTER: Duration = Duration::from_secs(30);

/// A participant, and the epoch of the leader that its marker is for. A later leader refuses the marker,
/// because it does not know which stamps its predecessor has seen. A single broker needs no epoch.
pub(super) type Target = (Participant, Option<u32>);

pub(super) fn exists(transactions: &Transactions, participant: &Participant) -> bool {
    let Participant::Partition(topic, index) = participant else { return true };
    transactions.services.topics.topic_by_id(*topic).is_some_and(|topic| topic.partition(*index).is_some())
}

/// Writes the markers of the id's decided transaction, unless another coordinator takes over first.
pub(super) async fn write_all(turn: Turn) {
    let Ok(record @ Record { state: State::Ending { is_commit, marker: producer }, .. }) = turn.record()
    else {
        return;
    };
    let (mut due, mut pause) = (Vec::from_iter(record.participants.iter()), RETRY_AFTER_MIN);
    let mut warn_at = Some(Instant::now() + WARN_AFTER);
    loop {
        due.retain(|participant| exists(&turn.transactions, participant));
        let Some((by_leader, without_leader)) = route(&turn, due) else { return };
        let marker = Marker { producer, is_commit, stamp: turn.partition.stamp(next_number()) };
        let sending = by_leader
            .into_iter()
            .map(|(node, all)| peers::send_markers(&turn.transactions, node, marker, all));
        due = join_all(sending).await.into_iter().flatten().chain(without_leader).collect();
        if due.is_empty() {
            break;
        }
        if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
            let (id, first) = (&*turn.entry.id, &due[0]);
            tracing::warn!(
                transactional_id = id,
                ?first,
                "a transaction's markers are not committed; retrying"
            );
        }
        sleep(pause).await;
        pause = RETRY_AFTER_MAX.min(2 * pause);
    }
    let ended = Record { state: State::Ended { is_commit }, participants: Participants::default(), ..record };
    let mut current = turn.entry.set(Some(ended));
    (current.number, current.is_unsaved) = (next_number(), true);
}

/// The targets by their leaders, and the participants that have none.
type Routes = (BTreeMap<NodeId, Vec<Target>>, Vec<Participant>);

/// None if this broker has stopped being the coordinator.
fn route(turn: &Turn, participants: Vec<Participant>) -> Option<Routes> {
    if turn.partition.is_unloaded() {
        return None;
    }
    let keys = participants.iter().map(|participant| match participant {
        Participant::Partition(topic, index) => PartitionKey::new(topic.as_u128(), index.cast_unsigned()),
        Participant::Group(group) => coordinator_key(group),
    });
    // One view of the metadata: a deposed coordinator never learns of a leader that came after its successor.
    let keys = Vec::from_iter(keys.chain([coordinator_key(&turn.entry.id)]));
    let mut leaders = turn.transactions.services.topology.leaders(&keys);
    if leaders.pop()??.epoch.is_some_and(|epoch| epoch != turn.partition.journal.epoch()) {
        return None;
    }
    let mut routes = Routes::default();
    for (participant, leader) in participants.into_iter().zip(leaders) {
        match leader {
            Some(leader) => routes.0.entry(leader.node).or_default().push((participant, leader.epoch)),
            None => routes.1.push(participant),
        }
    }
    Some(routes)
}

/// Writes markers on this broker, all at once so that they share their flushes. Returns those that failed.
pub(super) async fn write_here(
    transactions: &Transactions,
    marker: Marker,
    targets: Vec<Target>,
) -> Vec<Participant> {
    let write = async |participant: &Participant, epoch: Option<u32>| match participant {
        Participant::Group(group) => {
            transactions.services.groups.write_marker(group, epoch.unwrap_or(0), &marker).await
        }
        Participant::Partition(topic, index) => {
            let topic =
                transactions.services.topics.topic_by_id(*topic).ok_or(ResponseError::UnknownTopicId)?;
            let partition = topic.led(*index)?;
            if let Some(epoch) = epoch {
                partition.check_epoch(epoch.cast_signed())?;
            }
            partition.write_marker(&marker).await
        }
    };
    let writing = targets.into_iter().map(async |(participant, epoch)| {
        let written = timeout(MARKER_TIMEOUT, write(&participant, epoch)).await;
        (written != Ok(Ok(()))).then_some(participant)
    });
    join_all(writing).await.into_iter().flatten().collect()
}
