//! The changes that the controller makes by itself, such as replacing failed leaders.

use std::time::Duration;

use tokio::time::Instant;

use crate::controller::{Request, completion, demotion, plan_internal_moves};
use crate::health::{Health, Liveness};
use crate::ids::FEATURE_LEVEL_MIN;
use crate::image::{Image, NodeId};
use crate::messages::Proposal;
use crate::metadata_log::deciding::Deciding;
use crate::metadata_log::regrowth;
use crate::records::{self, Record};

/// Preferred leaders are elected every so many ticks, once their node has responded for so long.
const PREFER_EVERY_TICKS: u64 = 50;
const PREFER_AFTER: Duration = Duration::from_secs(10);

/// The proposals that the controller makes at a tick.
pub(super) fn of_controller(
    health: &Health,
    deciding: &Deciding,
    since: Instant,
    tick: u64,
) -> Vec<Proposal> {
    let (image, state) = (deciding.image(), health.local.quorum.state());
    // Such a node gets no metadata, so it would not learn that its partitions change.
    let is_fenced_in_quorum = |id| state.image.nodes.get(&id).is_some_and(|it| it.is_fenced);
    let mut requests = health.fencing(image, since, |beat| beat.is_fenced, is_fenced_in_quorum);
    if tick.is_multiple_of(5) {
        let nodes = state.image.nodes.iter();
        requests.extend(
            nodes.filter_map(|(id, it)| {
                demotion::request(image, *id, it.registration.incarnation, it.demotion)
            }),
        );
    }
    requests.iter().for_each(|request| tracing::info!(?request, "the state of a node has changed"));
    let mut records = Vec::new();
    let level = state.feature_level();
    if level >= FEATURE_LEVEL_MIN && records::feature_level(&deciding.values) < level {
        records.push(Record::feature_level(level));
    }
    if requests.is_empty() && tick.is_multiple_of(5) {
        let removed = image.nodes.iter().filter(|(id, it)| it.is_draining && !state.members.contains_key(id));
        requests.extend(removed.map(|(id, _)| Request::RemoveNode(*id)));
        requests.extend(plan_internal_moves(image));
        let (moves, regrown) = regrowth::plan(image, &deciding.values);
        requests.extend(moves);
        records.extend(regrown);
        let copy = records::members(&deciding.values);
        let changed =
            copy.keys().chain(state.members.keys()).filter(|id| copy.get(id) != state.members.get(id));
        records.extend(changed.map(|id| Record::member(*id, state.members.get(id))));
    }
    if requests.is_empty() && tick.is_multiple_of(PREFER_EVERY_TICKS) && health.local.config.prefer_leaders {
        requests.extend(preferred(health, image));
    }
    if tick.is_multiple_of(5) {
        requests.extend(completion::of_external(image));
    }
    let proposals = [Proposal::of_requests(requests), Proposal::of_records(records)];
    proposals.into_iter().filter(|it| !it.requests.is_empty() || !it.records.is_empty()).collect()
}

fn preferred(health: &Health, image: &Image) -> Vec<Request> {
    let is_steady =
        |id: NodeId| matches!(health.liveness(id), Liveness::Alive(_, alive) if alive >= PREFER_AFTER);
    let misplaced = image.partitions.iter().filter(|(_, it)| {
        it.replicas.first().is_some_and(|first| {
            it.leader != Some(*first)
                && it.target.is_none()
                && it.isr.contains(first)
                && image.is_alive(*first)
                && image.demotion(*first).is_none()
                && is_steady(*first)
        })
    });
    misplaced.map(|(key, _)| Request::ElectPreferred(*key)).collect()
}
