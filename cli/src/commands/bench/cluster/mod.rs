//! `thalweg bench cluster`: three brokers on this machine, beside a single one.
//!
//! - **A slow disk** is a controller that sleeps 50 ms before each write. The measurement starts 10 s later,
//!   when that node has left the ISR. On one machine, two replicas commit faster than three, so the baseline
//!   is the same cluster with that node stopped.
//! - **A metadata change** is complete once all three nodes have applied it. In the mix, each client creates
//!   topics of one partition, alters their retention, reassigns them to two of their three replicas and
//!   deletes them. Each topic in a request counts as one change.

mod failover;
mod idle_partitions;
mod metadata;
mod metadata_mix;
pub(super) mod requests;
mod slow_disk;

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use thalweg_cluster::node::Member;

use crate::broker::Connector;
use crate::commands::bench::figures::{self, Report, TrialArgs};
use crate::commands::bench::load::Load;
use crate::commands::cluster::local::{LocalCluster, LocalNode};
use crate::global::Global;

/// How large the trials are.
#[derive(Clone, Copy)]
struct Scale {
    /// Of a throughput trial. Other trials take a sixth of it.
    time: Duration,
    /// The wait for a slow node to be demoted, and for new partitions to become idle.
    settle: Duration,
    /// Topics, and the partitions of a wide topic. Ten times as many are idle.
    many: usize,
    /// Failovers of each kind. They are divided among the trials.
    rounds: usize,
}

const FULL: Scale =
    Scale { time: Duration::from_secs(30), settle: Duration::from_secs(10), many: 1000, rounds: 5 };
const QUICK: Scale =
    Scale { time: Duration::from_millis(600), settle: Duration::from_millis(200), many: 20, rounds: 1 };

/// Brokers on free ports, which are not running yet.
fn brokers(global: &Global, folder: PathBuf, count: usize) -> anyhow::Result<LocalCluster> {
    let probes = (0..3 * count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
    let node = |probes: &[TcpListener]| {
        let address = |index: usize| probes[index].local_addr().map(|address| address.to_string());
        let settings = vec![format!("cluster.enabled={}", count > 1), "admin.enabled=false".to_owned()];
        anyhow::Ok(LocalNode { member: Member::new(address(0)?, address(1)?, address(2)?), settings })
    };
    let nodes = probes.chunks(3).map(node).collect::<anyhow::Result<_>>()?;
    Ok(LocalCluster::new(folder, global.config.clone(), nodes))
}

/// Produces to a new topic. Returns the records per second and the median latency, ms.
async fn produce(brokers: &mut LocalCluster, partitions: usize, load: Load) -> anyhow::Result<(f64, f64)> {
    let (mut client, topic) = (brokers.connect(1).await?, "load");
    requests::create_topic(&mut client, topic, partitions).await?;
    let loaded = load.run(&Connector::plain(brokers.address(1))?, topic).await?.loaded;
    requests::delete_topic(&mut client, topic).await?;
    Ok((loaded.per_s(), loaded.latency.value_at_quantile(0.5) as f64 / 1e6))
}

async fn measure(global: &Global, folder: &Path, scale: Scale, report: &mut Report) -> anyhow::Result<()> {
    let full = Load { concurrency: 128, connections: 8, message_bytes: 1024, acks: -1, time: scale.time };
    let one = Load { concurrency: 1, connections: 1, time: scale.time / 6, ..full };
    let mut single = brokers(global, folder.join("single"), 1)?;
    single.start(1)?;
    let (alone_per_s, _) = produce(&mut single, 3, Load { time: one.time, ..full }).await?;
    report.add("single broker, 128 in flight, 3 partitions", alone_per_s, "records/s")?;
    let (_, alone_ms) = produce(&mut single, 1, one).await?;
    report.add("single broker, 1 in flight, p50", alone_ms, "ms")?;
    drop(single);
    slow_disk::measure(global, folder, full, scale.settle, report).await?;

    let cluster = &mut brokers(global, folder.join("cluster"), 3)?;
    cluster.assemble().await?;
    let (_, one_ms) = produce(cluster, 1, one).await?;
    report.add("1 in flight, p50", one_ms, "ms")?;
    report.add("  against the single broker", one_ms / alone_ms, "x")?;
    let (narrow_per_s, _) = produce(cluster, 3, full).await?;
    report.add("128 in flight, 3 partitions", narrow_per_s, "records/s")?;
    let (wide_per_s, _) = produce(cluster, scale.many, full).await?;
    report.add(&format!("128 in flight, {} partitions", scale.many), wide_per_s, "records/s")?;
    report.add("  against 3 partitions", wide_per_s / narrow_per_s, "x")?;
    idle_partitions::measure(cluster, scale, report).await?;
    failover::measure(cluster, scale, report).await?;
    failover::measure_idle(cluster, scale, report).await?;
    metadata::measure(cluster, scale, report).await
}

pub(super) fn run(global: &Global, args: &TrialArgs) -> anyhow::Result<ExitCode> {
    let scale = if args.quick { QUICK } else { FULL };
    let (time, rounds) = (args.duration_or(scale.time)?, scale.rounds.div_ceil(args.rounds));
    let scale = Scale { time, rounds, ..scale };
    figures::run(global, args, async |folder, report| measure(global, folder, scale, report).await)
}
