//! Consumers that assign their partitions themselves.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError::OffsetOutOfRange;

use crate::campaign::chance;
use crate::campaign::history::{Read, now};
use crate::campaign::phases::Run;
use crate::campaign::plan::Partition;
use crate::client::{Client, EARLIEST, FetchSession, Fetched, Isolation, Result, is_retriable};

/// Follows a partition, and sometimes goes back.
pub(super) async fn tail(run: &Run, partition: Partition, isolation: Isolation) {
    let (client, mut position) = (run.client(), 0);
    while run.goes_on(0..600).await || position < run.history().log(partition).end_at(now()) {
        if chance(10) && !run.is_ending() {
            position = fastrand::i64(0..=position);
        }
        position = poll(run, &client, (partition, position), isolation, 1500).await;
    }
}

/// Follows all partitions with a fetch session for each node, from the replicas in its rack.
pub(super) async fn tail_all(run: &Run) {
    let isolation = if chance(70) { Isolation::Committed } else { Isolation::Uncommitted };
    let (client, mut sessions) = (run.client(), BTreeMap::new());
    let rack = run.sim.setup_of(client.any_node()).cluster.rack.unwrap_or_default();
    // Each with its position, and the node that it is fetched from.
    let mut all = Vec::new();
    for partition in run.plan.partitions() {
        all.push((partition, 0, None));
    }
    while run.goes_on(0..400).await || all.iter().any(|it| it.1 < run.history().log(it.0).end_at(now())) {
        for (partition, position, source) in &mut all {
            if chance(5) && !run.is_ending() {
                *position = fastrand::i64(0..=*position);
            }
            if source.is_none() {
                *source = run.client().attempt(partition.leader(), async |node| Ok(node)).await.ok();
            }
        }
        for node in client.nodes() {
            let mut here = Vec::from_iter(all.iter_mut().filter(|it| it.2 == Some(node)));
            if here.is_empty() {
                continue;
            }
            let session =
                sessions.entry(node).or_insert_with(|| FetchSession::new(&client, node, &rack, isolation));
            session.positions = here.iter().map(|it| (it.0.key(), it.1)).collect();
            session.request.max_bytes = if chance(30) { 300 } else { 1 << 20 };
            let listed = session.fetch(fastrand::i32(0..300)).await;
            let listed =
                listed.unwrap_or_else(|error| here.iter().map(|it| (it.0.key(), Err(error))).collect());
            for (key, result) in listed {
                let (partition, position, source) = here.iter_mut().find(|it| it.0.key() == key).unwrap();
                *source = result.as_ref().ok().map(|fetched| fetched.preferred_replica.unwrap_or(node));
                *position = take(run, (*partition, *position), isolation, result).await;
            }
        }
    }
}

/// Fetches once, and returns the next position.
pub(super) async fn poll(
    run: &Run,
    client: &Client,
    (partition, from): (Partition, i64),
    isolation: Isolation,
    wait_ms: i32,
) -> i64 {
    let fetch = async |node| client.fetch(node, partition.key(), from, isolation, wait_ms).await;
    take(run, (partition, from), isolation, client.attempt(partition.leader(), fetch).await).await
}

/// Records the outcome of a fetch, and returns the next position.
async fn take(
    run: &Run,
    (partition, from): (Partition, i64),
    isolation: Isolation,
    result: Result<Fetched>,
) -> i64 {
    let (_, start) = run.history().log(partition).possible_start();
    match result {
        Ok(fetched) => {
            tracing::trace!("{partition:?} from {from}, {isolation:?}: {fetched:?}");
            promise!(fetched.records.is_sorted_by(|a, b| a.0 < b.0), "{partition:?} returns {fetched:?}");
            promise!(fetched.log_start <= start, "{partition:?} has deleted too much: {fetched:?}");
            let (covers, records) = (from..fetched.next, fetched.records.into_iter().collect());
            run.history().log(partition).saw(Read { isolation, covers, records, uploaded: None });
            fetched.next
        }
        Err(OffsetOutOfRange) if from < start => {
            let client = run.client();
            let reset = async |node| client.list_offset_at(node, partition.key(), EARLIEST, isolation).await;
            client.attempt(partition.leader(), reset).await.map_or(from, |found| found.offset.max(from))
        }
        Err(error) if is_retriable(error) => from,
        Err(error) => run.fatal(&format!("a fetch of {partition:?} at {from}"), error).await,
    }
}
