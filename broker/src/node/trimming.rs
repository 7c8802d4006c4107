//! Has followers trim to their leader's log start, because they apply no retention.
//!
//! A leader repeats a start until the follower has reached it, and then sends nothing until the start, the
//! epoch or the follower's process changes. That does not depend on the replication stream, so it also frees
//! the disk of a follower that can't append. Tiered partitions get their start from the remote manifest.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use thalweg::{LeaderEpoch, Offset};
use thalweg_cluster::image::{NodeId, PartitionKey};
use thalweg_cluster::node::Node;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::catalog::Reconciler;
use crate::topology::PeerRequest;

const SEND_EVERY: Duration = Duration::from_millis(500);
/// A round looks up the leader and the followers of every trimmed replica, even an idle one. Rounds are at
/// least this far apart for each such replica, which bounds their share of a core.
const PAUSE_PER_REPLICA: Duration = Duration::from_micros(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const STARTS_PER_REQUEST: usize = 10_000;

type Start = (PartitionKey, LeaderEpoch, Offset);
/// A follower's id and incarnation.
type Follower = (NodeId, u64);

/// The leader's side. It never ends.
pub(super) async fn announce(node: &Node, replicas: &Reconciler) {
    // A follower has no list while a request to it is in flight, so a slow one delays no other.
    let mut reached = HashMap::<Follower, Option<Vec<Start>>>::new();
    let (mut requests, mut ticks) = (FuturesUnordered::new(), interval(SEND_EVERY));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            Some((follower, starts)) = requests.next() => drop(reached.insert(follower, Some(starts))),
            _ = ticks.tick() => {
                let trimmed = trimmed_replicas(replicas);
                let pause = PAUSE_PER_REPLICA * trimmed.len() as u32;
                if pause > SEND_EVERY {
                    ticks.reset_after(pause);
                }
                let all = starts_by_follower(node, replicas, trimmed);
                reached.retain(|follower, known| known.is_none() || all.contains_key(follower));
                for (follower, starts) in all {
                    if let Some(known) = reached.entry(follower).or_insert(Some(Vec::new())).take() {
                        requests.push(async move { (follower, send(node, follower.0, starts, known).await) });
                    }
                }
            }
        }
    }
}

/// The log starts of the local replicas that have dropped records and are not tiered.
fn trimmed_replicas(replicas: &Reconciler) -> Vec<(PartitionKey, Offset)> {
    replicas.select(|key, open| {
        Some((key, open.marks.log_start())).filter(|(_, start)| *start > Offset(0) && !open.config.tiered)
    })
}

fn starts_by_follower(
    node: &Node,
    replicas: &Reconciler,
    trimmed: Vec<(PartitionKey, Offset)>,
) -> HashMap<Follower, Vec<Start>> {
    let mut all = HashMap::<Follower, Vec<Start>>::new();
    // Being elected is not enough: the replica may still turn out to be unfit.
    let led = Vec::from_iter(
        trimmed.into_iter().filter_map(|(key, start)| Some((key, replicas.led_epoch(key)?, start))),
    );
    let image = &node.metadata().image;
    for start in led {
        let members = image.partitions.get(&start.0).into_iter().flat_map(|it| &it.replicas).copied();
        let alive = members.filter(|id| *id != node.id() && image.is_alive(*id));
        for follower in alive.filter_map(|id| Some((id, image.incarnation(id)?))) {
            all.entry(follower).or_default().push(start);
        }
    }
    all
}

/// Sends the starts that are not `known` to be reached. Returns all that are reached now, sorted.
async fn send(node: &Node, follower: NodeId, starts: Vec<Start>, known: Vec<Start>) -> Vec<Start> {
    let (mut reached, due): (Vec<_>, Vec<_>) =
        starts.into_iter().partition(|it| known.binary_search(it).is_ok());
    for some in due.chunks(STARTS_PER_REQUEST) {
        let Ok(Some(response)) = timeout(REQUEST_TIMEOUT, node.request(follower, encode(some))).await else {
            break;
        };
        reached.extend(decode(&response).unwrap_or_default());
    }
    reached.sort_unstable();
    reached
}

/// The follower's side.
pub(super) async fn respond(replicas: &Reconciler, request: &[u8]) -> Option<Bytes> {
    let trim = |(key, epoch, start): Start| async move {
        // After an unclean election, another epoch's offsets are those of other records.
        replicas.node.as_ref()?.assignment(key).filter(|it| it.epoch == epoch)?;
        replicas.get(key)?.trim(start).await.then_some((key, epoch, start))
    };
    let trims = Vec::from_iter(decode(request)?.into_iter().map(trim));
    Some(encode(&Vec::from_iter(join_all(trims).await.into_iter().flatten())))
}

/// Requests and responses are the tag and a list of [`Start`]s in JSON. A response lists the starts that the
/// follower has reached.
fn encode(starts: &[Start]) -> Bytes {
    [PeerRequest::LogStarts.tag().to_vec(), serde_json::to_vec(starts).expect("numbers serialize to JSON")]
        .concat()
        .into()
}

fn decode(message: &[u8]) -> Option<Vec<Start>> {
    serde_json::from_slice(message.strip_prefix(&PeerRequest::LogStarts.tag())?).ok()
}

#[test]
fn the_golden_log_starts_are_read_and_written() {
    let golden = [&[8], include_bytes!("../../tests/golden/log-starts.json").trim_ascii()].concat();
    let starts = vec![(PartitionKey::new(u128::MAX, 1), LeaderEpoch(2), Offset(3))];
    assert_eq!((encode(&starts), decode(&golden)), (golden.into(), Some(starts)));
}
