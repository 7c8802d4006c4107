//! How long partitions are unavailable when a node fails, and what idle partitions cost.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use kafka_protocol::messages::ListOffsetsRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use rustix::process::{Pid, Signal, kill_process};
use thalweg_broker::client::{Cluster, To};
use thalweg_cluster::image::NodeId;

use crate::broker::topics;
use crate::commands::bench::cluster::requests::{
    create_topic, delete_topic, describe, healthy, produce_until_acknowledged, retry, topic_name,
};
use crate::commands::bench::cluster::{Report, Scale};
use crate::commands::cluster::local::LocalCluster;

const TOPIC: &str = "failover";
const LATEST: i64 = -1;

/// The next of the three nodes.
fn other(node: NodeId) -> NodeId {
    node % 3 + 1
}

/// The controller or another node, and one of the partitions that it leads.
async fn choose(cluster: &mut LocalCluster, is_controller: bool) -> anyhow::Result<(NodeId, usize)> {
    // A node that has been away leads again only once it has been up for a while.
    retry(async || {
        let controller = healthy(cluster.address(1)).await?.controller;
        let partitions = describe(&mut cluster.connect(1).await?, TOPIC).await?.partitions;
        let found = partitions.iter().find(|it| (Some(it.leader_id.0) == controller) == is_controller);
        found.map(|it| (it.leader_id.0, it.partition_index as usize)).context("the node leads no partition")
    })
    .await
}

pub(super) async fn measure(
    cluster: &mut LocalCluster,
    scale: Scale,
    report: &mut Report,
) -> anyhow::Result<()> {
    create_topic(&mut cluster.connect(1).await?, TOPIC, 6).await?;
    let mut restarts = Vec::new();
    let faults = [
        ("kill -9 of the controller", true, Signal::KILL),
        ("kill -9 of a leader", false, Signal::KILL),
        ("SIGSTOP of a leader", false, Signal::STOP),
    ];
    for (name, is_controller, signal) in faults {
        let mut times = Vec::new();
        for _ in 0..scale.rounds {
            let (node, partition) = choose(cluster, is_controller).await?;
            let start = Instant::now();
            kill_process(cluster.pid(node), signal)?;
            produce_until_acknowledged(cluster.address(other(node)), TOPIC, partition).await?;
            times.push(start.elapsed());
            cluster.kill(node)?;
            restarts.push(restart(cluster, node).await?);
        }
        report.add_times(&format!("from {name} to the next acknowledgement"), times)?;
    }
    report.add_times("from a node's start until it knows a new topic", restarts)
}

/// Creates a topic, and starts the node. Returns how long the node took to report that topic.
async fn restart(cluster: &mut LocalCluster, node: NodeId) -> anyhow::Result<Duration> {
    let (mut client, names) = (cluster.connect(other(node)).await?, ["meanwhile".to_owned()]);
    create_topic(&mut client, &names[0], 1).await?;
    let start = Instant::now();
    cluster.start(node)?;
    retry(async || topics(&mut cluster.connect(node).await?, Some(&names)).await).await?;
    let time = start.elapsed();
    delete_topic(&mut client, &names[0]).await.map(|()| time)
}

/// The time that the threads of a process have spent on a core.
fn cpu_time(pid: Pid) -> anyhow::Result<Duration> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()))?;
    let stats =
        threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("schedstat")).ok());
    Ok(Duration::from_nanos(stats.filter_map(|stat| stat.split(' ').next()?.parse::<u64>().ok()).sum()))
}

/// Fails unless a live leader reports the high watermark of each partition, which takes all of its ISR.
async fn check_available(client: &mut Cluster, name: &str, dead: Option<NodeId>) -> anyhow::Result<()> {
    let partitions = describe(client, name).await?.partitions;
    ensure!(partitions.iter().all(|it| it.leader_id.0 > 0 && Some(it.leader_id.0) != dead), "no leader");
    for node in (1..=3).filter(|node| Some(*node) != dead) {
        let led = partitions.iter().filter(|it| it.leader_id.0 == node).map(|it| {
            ListOffsetsPartition::default().with_partition_index(it.partition_index).with_timestamp(LATEST)
        });
        let topic = ListOffsetsTopic::default().with_name(topic_name(name)).with_partitions(led.collect());
        let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]);
        let response = client.call(To::Node(node), &request).await?;
        let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
        ensure!(results.all(|it| it.error_code == 0), "a leader is not ready");
    }
    Ok(())
}

pub(super) async fn measure_idle(
    cluster: &mut LocalCluster,
    scale: Scale,
    report: &mut Report,
) -> anyhow::Result<()> {
    let names = Vec::from_iter((0..10).map(|number| format!("idle-{number}")));
    let controller = healthy(cluster.address(1)).await?.controller.context("there is no controller")?;
    let mut client = cluster.connect(other(controller)).await?;
    for name in &names {
        create_topic(&mut client, name, scale.many).await?;
        retry(async || check_available(&mut client, name, None).await).await?;
    }
    tokio::time::sleep(scale.settle).await;
    let cpu_times = || (1..=3).map(|node| cpu_time(cluster.pid(node))).collect::<anyhow::Result<Vec<_>>>();
    let (before, start) = (cpu_times()?, Instant::now());
    tokio::time::sleep(scale.time / 3).await;
    let used = cpu_times()?.into_iter().zip(before).map(|(after, before)| after.saturating_sub(before));
    let (share, replicas) =
        (used.max().unwrap_or_default().div_duration_f64(start.elapsed()), 30 * scale.many);
    report.add(&format!("{replicas} idle replicas, the busiest node"), 100.0 * share, "% of a core")?;

    let start = Instant::now();
    cluster.kill(controller)?;
    for name in &names {
        retry(async || check_available(&mut client, name, Some(controller)).await).await?;
    }
    report.add(
        "  from kill -9 of the controller until all are available",
        start.elapsed().as_secs_f64(),
        "s",
    )?;
    for name in &names {
        delete_topic(&mut client, name).await?;
    }
    cluster.start(controller)
}
