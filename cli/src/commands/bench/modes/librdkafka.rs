//! librdkafka at its default settings on diskless topics, in a store with S3's latency.

use thalweg_bench::kafka::DefaultProducer;
use thalweg_remote::modes::StorageMode::Diskless;

use super::{Bench, quantile_ms};
use crate::commands::bench::figures::Report;

const TOPIC: &str = "librdkafka";
/// Partitions, records per second, and bytes per record.
const LOADS: [(usize, u32, usize); 8] = [
    (1, 500, 100),
    (1, 20_000, 100),
    (1, 20_000, 1000),
    (10, 500, 100),
    (10, 20_000, 100),
    (50, 20_000, 100),
    (1000, 500, 100),
    (1000, 20_000, 100),
];

/// Runs a producer against a new topic with default settings.
async fn trial<T: Send + 'static>(
    bench: &Bench,
    partitions: usize,
    setting: (&'static str, &'static str),
    run: impl FnOnce(&DefaultProducer) -> thalweg_bench::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    bench.create(TOPIC, Diskless, partitions, &[]).await?;
    let address = bench.broker.address.clone();
    let producing = move || run(&DefaultProducer::connect(&address, TOPIC, &[setting])?);
    let outcome = tokio::task::spawn_blocking(producing).await?.map_err(anyhow::Error::from_boxed)?;
    bench.delete(TOPIC).await.map(|()| outcome)
}

pub(super) async fn measure(bench: &Bench, report: &mut Report) -> anyhow::Result<()> {
    bench.store.set_delay(100, false);
    bench.store.set_get_delay(30);
    for (name, is_idempotent) in [("librdkafka", "false"), ("idempotent librdkafka", "true")] {
        let (setting, time) = (("enable.idempotence", is_idempotent), bench.scale.time);
        for (partitions, per_s, bytes) in LOADS {
            let partitions = partitions.min(bench.scale.many);
            let run = move |producer: &DefaultProducer| {
                // An idempotent producer first waits for its id.
                producer.send_to_each(TOPIC, 1)?;
                producer.paced(TOPIC, per_s, bytes, time)
            };
            let loaded = trial(bench, partitions, setting, run).await?;
            let row = format!("{name}, partitions: {partitions}, {per_s} x {bytes} B per s, p99");
            report.add(&row, quantile_ms(&loaded, 0.99), "ms")?;
            report.add("  acknowledged", loaded.per_s() * bytes as f64 / 1e6, "MB/s")?;
        }
        let time = trial(bench, 100, setting, |producer| producer.send_to_each(TOPIC, 100)).await?;
        report.add(&format!("{name}, first records to 100 partitions"), time.as_secs_f64() * 1e3, "ms")?;
    }
    let time =
        trial(bench, 50, ("transactional.id", "wide"), |producer| producer.transact(TOPIC, 50)).await?;
    bench.store.set_get_delay(0);
    report.add("librdkafka, a transaction over 50 partitions", time.as_secs_f64() * 1e3, "ms")
}
