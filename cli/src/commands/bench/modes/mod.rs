//! `thalweg bench modes`: local, hybrid and diskless topics side by side on one broker.

#[cfg(feature = "librdkafka")]
mod librdkafka;
mod reading;
mod served;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use thalweg_bench::delayed::Delayed;
use thalweg_bench::load::Loaded;
use thalweg_remote::modes::StorageMode::{self, Diskless, Hybrid, Local};
use thalweg_remote::store::{Folder, ObjectStore, StoreOptions};

use self::served::Served;
use crate::broker::Connector;
use crate::commands::bench::cluster::requests;
use crate::commands::bench::figures::{self, Report, TrialArgs};
use crate::commands::bench::load::Load;
use crate::global::Global;

#[derive(Debug, clap::Args)]
pub(super) struct ModesArgs {
    #[command(flatten)]
    trials: TrialArgs,
    /// An empty object store, which gets several GB and is emptied afterwards [default: a local directory]
    #[arg(long, value_name = "URL")]
    store: Option<String>,
}

/// How large the trials are.
#[derive(Clone, Copy)]
struct Scale {
    /// Of a latency trial. A throughput trial takes a third of it.
    time: Duration,
    /// The wait for merges before a cold read.
    settle: Duration,
    /// The partitions of a wide topic.
    many: usize,
}

const FULL: Scale = Scale { time: Duration::from_secs(9), settle: reading::MERGED_AFTER, many: 1000 };
const QUICK: Scale = Scale { time: Duration::from_millis(400), settle: Duration::from_millis(800), many: 20 };

const RECORD_BYTES: usize = 1024;
/// Producers that each wait for one record.
const SMALL: Load =
    Load { concurrency: 16, connections: 16, message_bytes: RECORD_BYTES, acks: -1, time: Duration::ZERO };
/// Producers that each wait for a batch of 512 KiB.
const BULK: Load = Load { concurrency: 16 * 512, ..SMALL };

type Setting = (&'static str, u64);

struct Bench {
    broker: Served,
    store: Arc<Delayed>,
    scale: Scale,
}

fn quantile_ms(loaded: &Loaded, quantile: f64) -> f64 {
    loaded.latency.value_at_quantile(quantile) as f64 / 1e6
}

impl Bench {
    fn connector(&self) -> anyhow::Result<Connector> {
        Connector::plain(&self.broker.address)
    }

    async fn create(
        &self,
        topic: &str,
        mode: StorageMode,
        partitions: usize,
        more: &[Setting],
    ) -> anyhow::Result<()> {
        let more = more.iter().map(|(key, value)| (*key, value.to_string()));
        let settings = Vec::from_iter(more.chain([("storage.mode", mode.to_string())]));
        requests::create_topic_with(&mut self.connector()?.connect().await?, topic, partitions, &settings)
            .await
    }

    async fn produce(&self, topic: &str, load: Load) -> anyhow::Result<Loaded> {
        Ok(load.run(&self.connector()?, topic).await?.loaded)
    }

    async fn delete(&self, topic: &str) -> anyhow::Result<()> {
        requests::delete_topic(&mut self.connector()?.connect().await?, topic).await
    }

    /// Produces to a new topic. Also returns the PUTs and the other store requests per second.
    async fn trial(
        &self,
        mode: StorageMode,
        partitions: usize,
        settings: &[Setting],
        load: Load,
    ) -> anyhow::Result<(Loaded, [f64; 2])> {
        self.create("load", mode, partitions, settings).await?;
        let before = self.store.requests();
        let (loaded, after) = (self.produce("load", load).await?, self.store.requests());
        self.delete("load").await?;
        let per_s = [0, 1].map(|kind| (after[kind] - before[kind]) as f64 / loaded.time.as_secs_f64());
        Ok((loaded, per_s))
    }

    async fn latency(&self, report: &mut Report) -> anyhow::Result<()> {
        for (mode, put_ms, has_outliers, timeout_ms) in [
            (Local, 100, false, 100),
            (Hybrid, 100, false, 100),
            (Diskless, 100, false, 100),
            (Diskless, 100, true, 100),
            (Diskless, 10, false, 20),
        ] {
            self.store.set_delay(put_ms, has_outliers);
            // Outliers need several hundred PUTs.
            let load = Load { time: self.scale.time * if has_outliers { 7 } else { 1 }, ..SMALL };
            let settings = [("remote.storage.batch.timeout.ms", timeout_ms)];
            let (loaded, _) = self.trial(mode, 1, &settings, load).await?;
            let outliers = if has_outliers { ", 1 % 2 s" } else { "" };
            let name = format!("{mode}, PUT +{put_ms} ms{outliers}, timeout {timeout_ms} ms");
            for (label, quantile) in [("p50", 0.5), ("p99", 0.99), ("max", 1.0)] {
                report.add(&format!("{name}, {label}"), quantile_ms(&loaded, quantile), "ms")?;
            }
        }
        Ok(())
    }

    async fn local_acks(&self, report: &mut Report) -> anyhow::Result<()> {
        self.store.set_delay(100, false);
        let load = Load { concurrency: 1, connections: 1, acks: 1, time: self.scale.time / 3, ..SMALL };
        let mut medians = Vec::new();
        for mode in [Local, Hybrid] {
            medians.push(quantile_ms(&self.trial(mode, 1, &[], load).await?.0, 0.5));
            report.add(&format!("{mode}, acks=1, 1 in flight, p50"), medians[medians.len() - 1], "ms")?;
        }
        report.add("  against local", medians[1] / medians[0], "x")
    }

    async fn requests(&self, report: &mut Report) -> anyhow::Result<()> {
        self.store.set_delay(100, false);
        let connections = (self.scale.many / 4) as u32;
        let load = Load { concurrency: connections, connections, time: self.scale.time, ..SMALL };
        for (mode, partitions) in [(Local, 1), (Hybrid, 1), (Diskless, 1), (Diskless, self.scale.many)] {
            let (_, [puts, others]) = self.trial(mode, partitions, &[], load).await?;
            report.add(&format!("{mode}, partitions: {partitions}, PUTs"), puts, "per s")?;
            report.add("  other requests", others, "per s")?;
        }
        Ok(())
    }

    async fn throughput(&self, report: &mut Report) -> anyhow::Result<()> {
        self.store.set_delay(0, false);
        let load = Load { time: self.scale.time / 3, ..BULK };
        for (mode, kib) in
            [(Local, 1024), (Hybrid, 1024), (Diskless, 256), (Diskless, 1024), (Diskless, 4096)]
        {
            let (loaded, [puts, _]) =
                self.trial(mode, 1, &[("remote.storage.batch.size", kib << 10)], load).await?;
            let megabytes = loaded.per_s() * RECORD_BYTES as f64 / 1e6;
            report.add(&format!("{mode}, one partition, batch size {kib} KiB"), megabytes, "MB/s")?;
            report.add("  PUTs", puts, "per s")?;
        }
        Ok(())
    }
}

async fn measure(
    store: Arc<dyn ObjectStore>,
    folder: &Path,
    scale: Scale,
    report: &mut Report,
) -> anyhow::Result<()> {
    let store = Arc::new(Delayed::new(store));
    let bench = Bench { broker: Served::start(&folder.join("broker"), store.clone()).await?, store, scale };
    reading::measure(&bench, report).await?;
    #[cfg(feature = "librdkafka")]
    librdkafka::measure(&bench, report).await?;
    bench.latency(report).await?;
    bench.local_acks(report).await?;
    bench.requests(report).await?;
    bench.throughput(report).await
}

pub(super) fn run(global: &Global, args: &ModesArgs) -> anyhow::Result<ExitCode> {
    let scale = if args.trials.quick { QUICK } else { FULL };
    let scale = Scale { time: args.trials.duration_or(scale.time)?, ..scale };
    figures::run(global, &args.trials, async |folder, report| {
        // Connections belong to the runtime that makes them, and the broker's ends first.
        let open = || match &args.store {
            Some(url) => anyhow::Ok(thalweg_remote::store::open(url, &StoreOptions::default())?),
            None => Ok(Arc::new(Folder::open(&folder.join("store"))?) as Arc<dyn ObjectStore>),
        };
        let own = open()?;
        ensure!(
            own.list("", "", 1).await?.is_empty(),
            "--store must be empty, because it is emptied afterwards"
        );
        let measured = measure(open()?, folder, scale, report).await;
        for object in own.list("", "", usize::MAX).await? {
            own.delete(&object.name).await?;
        }
        measured
    })
}
