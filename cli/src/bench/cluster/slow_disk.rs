//! The latency of producers after one of three disks has become slow.

use std::path::Path;

use anyhow::Context;
use rustix::process::{Signal, kill_process};

use crate::Global;
use crate::bench::cluster::requests::{create_topic, healthy};
use crate::bench::cluster::{Report, brokers};
use crate::bench::producer::Load;
use crate::broker::Connector;

const TOPIC: &str = "slow-disk";

/// Runs a third of `load` three times: with healthy disks, while the controller's turns slow, and after that.
pub(super) async fn measure(
    global: &Global,
    folder: &Path,
    load: Load,
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut cluster = brokers(global, folder.join("slow-disk"), 3)?;
    cluster.serve = &["serve", "--slow-disk-ms=50"];
    cluster.assemble().await?;
    create_topic(&mut cluster.connect(1).await?, TOPIC, 3).await?;
    let controller = healthy(cluster.address(1)).await?.controller.context("there is no controller")?;
    let (load, connector) =
        (Load { time: load.time / 3, ..load }, Connector::plain(cluster.address(controller % 3 + 1))?);
    let p99_ms = async || {
        anyhow::Ok(load.run(&connector, TOPIC).await?.loaded.latency.value_at_quantile(0.99) as f64 / 1e6)
    };
    let normal_ms = p99_ms().await?;
    kill_process(cluster.pid(controller), Signal::USR1)?;
    load.run(&connector, TOPIC).await?;
    let after_ms = p99_ms().await?;
    report.add(
        &format!("one of three disks takes 50 ms per write, p99 after {:?}", load.time),
        after_ms,
        "ms",
    )?;
    report.add("  against healthy disks", after_ms / normal_ms, "x")
}
