//! The latency and the rate of metadata changes. Each returns once all three nodes have applied it.

use std::ops::Range;
use std::time::Instant;

use anyhow::Context;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use thalweg_broker::client::Cluster;
use tokio::task::JoinSet;

use crate::commands::bench::cluster::requests::{
    create_topic, healthy, produce_until_acknowledged, topic_name,
};
use crate::commands::bench::cluster::{Report, Scale, metadata_mix};
use crate::commands::cluster::local::LocalCluster;

const TOPIC: &str = "assigned";
const CLIENTS: i32 = 32;
/// Changes in one request, as a tool that rebalances sends them.
const BATCH: i32 = 16;

/// Gives the partitions their three replicas in another order, which is a metadata change that moves no data.
async fn reassign(client: &mut Cluster, partitions: Range<i32>, round: i32) -> anyhow::Result<()> {
    let replicas = Vec::from_iter((0..3).map(|rank| ((round + rank) % 3 + 1).into()));
    let partitions = partitions.map(|index| {
        ReassignablePartition::default().with_partition_index(index).with_replicas(Some(replicas.clone()))
    });
    let topic =
        ReassignableTopic::default().with_name(topic_name(TOPIC)).with_partitions(partitions.collect());
    metadata_mix::reassign(client, vec![topic]).await
}

async fn changes_per_s(cluster: &mut LocalCluster, scale: Scale, batch: i32) -> anyhow::Result<f64> {
    let (start, mut running) = (Instant::now(), JoinSet::new());
    for first in (0..CLIENTS).map(|index| index * BATCH) {
        let mut client = cluster.connect(1).await?;
        running.spawn(async move {
            let mut rounds = 0;
            while start.elapsed() < scale.time / 6 {
                reassign(&mut client, first..first + batch, rounds).await?;
                rounds += 1;
            }
            anyhow::Ok(rounds * batch)
        });
    }
    let changes = running.join_all().await.into_iter().sum::<anyhow::Result<i32>>()?;
    Ok(f64::from(changes) / start.elapsed().as_secs_f64())
}

pub(super) async fn measure(
    cluster: &mut LocalCluster,
    scale: Scale,
    report: &mut Report,
) -> anyhow::Result<()> {
    let controller = healthy(cluster.address(1)).await?.controller.context("there is no controller")?;
    // Requests take the longer way, through a node that is not the controller.
    let node = controller % 3 + 1;
    let (mut client, mut times, start) = (cluster.connect(node).await?, Vec::new(), Instant::now());
    for number in 0..scale.many {
        let start = Instant::now();
        create_topic(&mut client, &format!("topic-{number}"), 1).await?;
        times.push(start.elapsed());
    }
    report.add(&format!("{} topics, one after the other", scale.many), start.elapsed().as_secs_f64(), "s")?;
    report.add_times("creating a topic", std::mem::take(&mut times))?;

    for number in 0..scale.many / 20 {
        let start = Instant::now();
        produce_until_acknowledged(cluster.address(node), &format!("automatic-{number}"), 0).await?;
        times.push(start.elapsed());
    }
    report.add_times("the first produce to a topic that is created for it", std::mem::take(&mut times))?;

    create_topic(&mut client, TOPIC, (CLIENTS * BATCH) as usize).await?;
    for round in 0..scale.many as i32 {
        let start = Instant::now();
        reassign(&mut client, 0..1, round).await?;
        times.push(start.elapsed());
    }
    report.add_times("assigning a partition", times)?;
    for batch in [1, BATCH] {
        let rate = changes_per_s(cluster, scale, batch).await?;
        report.add(
            &format!("assignments by {CLIENTS} clients, {batch} in each request"),
            rate,
            "changes/s",
        )?;
    }
    for batch in [1, BATCH] {
        let rate = metadata_mix::operations_per_s(cluster, scale, CLIENTS, batch).await?;
        let name = format!("create, alter, reassign, delete by {CLIENTS} clients, {batch} in each request");
        report.add(&name, rate, "changes/s")?;
    }
    Ok(())
}
