//! The latency of producers after one of three disks has become slow.
//!
//! The slow node leaves the ISR, so a commit needs only two replicas. On shared cores and a shared disk, that
//! is faster than three healthy ones. The baseline is therefore the same cluster without that node.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Signal, kill_process};

use crate::broker::Connector;
use crate::commands::bench::cluster::requests::{create_topic, healthy, produce_until_acknowledged};
use crate::commands::bench::cluster::{Report, brokers};
use crate::commands::bench::load::Load;
use crate::global::Global;

const TOPIC: &str = "slow-disk";
const PARTITIONS: usize = 3;

/// Runs a third of `load` with healthy disks, `settle` after the controller's turns slow, and without it.
pub(super) async fn measure(
    global: &Global,
    folder: &Path,
    load: Load,
    settle: Duration,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut cluster = brokers(global, folder.join("slow-disk"), 3)?;
    cluster.serve = &["serve", "--slow-disk-ms=50"];
    cluster.assemble().await?;
    create_topic(&mut cluster.connect(1).await?, TOPIC, PARTITIONS).await?;
    let controller = healthy(cluster.address(1)).await?.controller.context("there is no controller")?;
    let other = controller % 3 + 1;
    let (load, connector) = (Load { time: load.time / 3, ..load }, Connector::plain(cluster.address(other))?);
    let p99_ms = async || {
        anyhow::Ok(load.run(&connector, TOPIC).await?.loaded.latency.value_at_quantile(0.99) as f64 / 1e6)
    };
    let healthy_ms = p99_ms().await?;
    report.add("three healthy disks, p99", healthy_ms, "ms")?;
    kill_process(cluster.pid(controller), Signal::USR1)?;
    Load { time: settle, ..load }.run(&connector, TOPIC).await?;
    let slow_ms = p99_ms().await?;
    report.add(&format!("one of three disks takes 50 ms per write, p99 after {settle:?}"), slow_ms, "ms")?;
    report.add("  against healthy disks", slow_ms / healthy_ms, "x")?;
    cluster.kill(controller)?;
    for partition in 0..PARTITIONS {
        produce_until_acknowledged(cluster.address(other), TOPIC, partition).await?;
    }
    report.add("  against the two healthy nodes alone", slow_ms / p99_ms().await?, "x")
}
