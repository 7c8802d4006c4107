//! Reads everything while no client writes, and compares it with the history.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError::OffsetOutOfRange;

use super::history::{Key, Read, Register, Time, now};
use super::phases::Run;
use super::plan::Partition;
use super::workloads::{admin, retention};
use crate::client::{Isolation, retry};
use crate::world::{Kind, pass, until};

/// How long a node's copy of the metadata may lag in a healthy deployment, ms.
const LAG_MS_MAX: u64 = 500;

/// Everything is there, and also on other replicas or after one more crash.
pub(super) async fn at_end(run: &Run) {
    let (sim, node) = (&run.sim, run.sim.find(run.plan.any_partition().leader()).await);
    check_registers(run, &Vec::from_iter(sim.nodes())).await;
    check_logs(run).await;
    match sim.kind() {
        Kind::Cluster => sim.stop(node).await,
        _ => {
            sim.restart(node).await;
            check_registers(run, &[node]).await;
        }
    }
    check_logs(run).await;
    if run.plan.changes_retention {
        retention::expire_all(run).await;
    }
}

async fn check_registers(run: &Run, nodes: &[i32]) {
    let since = now();
    pass(LAG_MS_MAX).await;
    for key in keys(run) {
        let mut first = None;
        for node in nodes {
            let value = read_register(run, *node, key).await;
            run.history().register(key).saw(value, since);
            promise!(
                *first.get_or_insert(value) == value,
                "{key:?} is {first:?}, but {value:?} on node {node}"
            );
        }
    }
}

async fn check_logs(run: &Run) {
    for partition in run.plan.partitions() {
        run.sim.stable(partition.topic.name(), partition.index).await;
        let start = scan(run, partition, now(), None).await;
        let (least, _) = run.history().log(partition).possible_start();
        promise!(start >= least, "{partition:?} starts at {start}, but was deleted up to {least}");
    }
    run.history().check();
}

/// The successor has a consistent cut with everything up to `uploaded`. The history continues from that cut.
pub(super) async fn after_recovery(run: &Run, uploaded: Time) {
    for partition in run.plan.partitions() {
        // Its tiering may have been off.
        let uploaded =
            if run.plan.changes_retention && !partition.topic.commits_to_store() { 0 } else { uploaded };
        let survives = match partition.topic {
            topic if topic.commits_to_store() && !run.plan.changes_modes => now(),
            topic if topic.commits_to_store() || topic.is_tiered() => uploaded,
            _ => 0,
        };
        scan(run, partition, survives, Some(uploaded)).await;
    }
    run.history().check();
    run.plan.partitions().into_iter().for_each(|partition| run.history().log(partition).rebase());
    run.history().generations.clear();
    for key in keys(run) {
        let value = read_register(run, 1, key).await;
        let mut is_clamped = false;
        if let Key::Offset(_, partition) = key {
            let end = run.sim.end_offset(partition.topic.name(), partition.index).await;
            promise!(value <= Some(end), "{key:?} is {value:?}, beyond the recovered end {end}");
            is_clamped = value.unwrap_or(0) >= run.history().log(partition).end_at(now());
        }
        let before = run.history().registers.insert(key, Register::new(key, value));
        before.filter(|_| !is_clamped).inspect(|it| it.saw(value, uploaded));
    }
}

fn keys(run: &Run) -> Vec<Key> {
    run.history().registers.keys().copied().collect()
}

async fn read_register(run: &Run, node: i32, key: Key) -> Option<i64> {
    match retry(async || admin::read(&run.sim, node, key).await).await {
        Ok(value) => value,
        Err(error) => run.fatal(&format!("reading {key:?}"), error).await,
    }
}

/// Reads a partition at both isolation levels. It must have what was known by `known`. Returns its start.
async fn scan(run: &Run, partition: Partition, known: Time, uploaded: Option<Time>) -> i64 {
    loop {
        if let Some(start) = try_scan(run, partition, known, uploaded).await {
            return start;
        }
    }
}

/// None if retention overtakes the reads.
async fn try_scan(run: &Run, partition: Partition, known: Time, uploaded: Option<Time>) -> Option<i64> {
    let (sim, (topic, index)) = (&run.sim, partition.key());
    let (start, end) = (sim.start_offset(topic, index).await, sim.end_offset(topic, index).await);
    let (_, most) = run.history().log(partition).possible_start();
    promise!(start <= most, "{partition:?} starts at {start}, but was deleted only up to {most}");
    let mut covers = start..run.history().log(partition).end_at(known).max(start);
    for isolation in [Isolation::Uncommitted, Isolation::Committed] {
        let (mut records, mut from, mut is_overtaken) = (BTreeMap::new(), start, false);
        until(&format!("{partition:?} is read to its end"), async || {
            let fetch = async |node| sim.fetch(node, partition.key(), from, isolation, 100).await;
            let fetched = match sim.route(partition.leader(), fetch).await {
                Ok(fetched) => fetched,
                Err(OffsetOutOfRange)
                    if run.plan.changes_retention && sim.start_offset(topic, index).await > from =>
                {
                    is_overtaken = true;
                    return true;
                }
                Err(error) => run.fatal(&format!("a fetch of {partition:?} at {from}"), error).await,
            };
            promise!(
                uploaded.is_none() || fetched.last_stable >= end,
                "{partition:?} has an open transaction"
            );
            records.extend(fetched.records);
            from = fetched.next;
            from >= end
        })
        .await;
        if is_overtaken {
            return None;
        }
        tracing::debug!("{partition:?} has {start}..{end}, {isolation:?}: {records:?}");
        covers.end = covers.end.max(records.keys().last().map_or(0, |last| last + 1));
        run.history().log(partition).saw(Read { isolation, covers: covers.clone(), records, uploaded });
    }
    Some(start)
}
