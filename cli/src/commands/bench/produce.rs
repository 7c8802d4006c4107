//! `thalweg bench produce`: a closed loop of producers against running brokers.
//!
//! Each connection sends its producers' records as one uncompressed batch, to each partition in turn.

use std::io::Write;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::{Cluster, To};

use crate::broker::{BrokerArgs, CHANGE_MS, Checked, Connector, topics};
use crate::commands::bench::load::{Load, Measured};
use crate::global::Global;
use crate::terminal::errors::WithHint;
use crate::terminal::output::{Out, warn};
use crate::values::{duration, number, size};

const CONNECTIONS: u32 = 8;
/// The default number of connections grows so that a batch stays below this, well within brokers' limits.
const BATCH_BYTES: u64 = 512 << 10;
/// What a record takes in a batch besides its value, rounded up.
const RECORD_OVERHEAD_BYTES: u64 = 16;
const IN_FLIGHT_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Acks {
    /// Wait for every in-sync replica
    #[value(alias = "-1")]
    All = -1,
    /// Wait for the leader
    #[value(name = "1")]
    #[serde(rename = "1")]
    Leader = 1,
    /// Wait only for the socket
    #[value(name = "0")]
    #[serde(rename = "0")]
    None = 0,
}

#[derive(Debug, clap::Args)]
pub(super) struct ProduceArgs {
    /// The topic to write to; the records stay in it
    #[arg(long, value_name = "NAME", default_value = "thalweg-bench")]
    topic: String,
    /// Records in flight: producers that each wait for one record before they send the next
    #[arg(long, value_name = "N", default_value_t = 128, value_parser = number::count_in(1..=1_000_000_u32))]
    concurrency: u32,
    /// Connections per broker; the producers of one connection share a batch [default: 8, more for large
    /// batches]
    #[arg(long, value_name = "N", value_parser = number::count_in(1..=10_000_u32))]
    connections: Option<u32>,
    /// Size of a record's value
    #[arg(long, value_name = "SIZE", default_value = "1KiB", value_parser = size::bytes)]
    message_size: u64,
    /// How long to produce: seconds, or a duration such as 2min
    #[arg(long, value_name = "S", default_value = "10")]
    #[arg(value_parser = |text: &str| duration::real_of(duration::SECOND, text))]
    duration: f64,
    /// When a record counts as written
    #[arg(long, value_enum, default_value_t = Acks::All, allow_negative_numbers = true)]
    acks: Acks,
    /// Create the topic if it does not exist
    #[arg(long)]
    create_topic: bool,
    /// Partitions of a new topic [default: the broker's]
    #[arg(long, value_name = "N", value_parser = number::count_in(1..=i32::MAX))]
    partitions: Option<i32>,
    /// Replicas of each partition of a new topic [default: the broker's]
    #[arg(long, value_name = "N", value_parser = number::count_in(1..=i16::MAX))]
    replication_factor: Option<i16>,
    #[command(flatten)]
    broker: BrokerArgs,
}

#[derive(Serialize)]
struct Report<'a> {
    topic: &'a str,
    partitions: usize,
    replication_factor: usize,
    acks: Acks,
    concurrency: u32,
    connections: u32,
    message_bytes: u64,
    records: u64,
    seconds: f64,
    records_per_s: f64,
    bytes_per_s: f64,
    retries: u64,
    p50_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    max_ms: f64,
}

pub(super) fn run(global: &Global, args: &ProduceArgs) -> anyhow::Result<ExitCode> {
    let ProduceArgs { concurrency, message_size, duration, .. } = *args;
    ensure!((0.1..=86_400.0).contains(&duration), "--duration={duration}: must be 0.1 to 86400 seconds");
    ensure!(
        message_size.saturating_mul(concurrency.into()) <= IN_FLIGHT_BYTES_MAX,
        "--concurrency={concurrency} --message-size={message_size}: at most 1 GiB may be in flight"
    );
    let report = args.broker.run_with_connector(async |cluster, connector| {
        let (partitions, replication_factor) = args.prepare_topic(cluster, connector.timeout()).await?;
        let measured = args.measure(&connector).await?;
        let ms = |quantile| measured.loaded.latency.value_at_quantile(quantile) as f64 / 1e6;
        Ok(Report {
            topic: &args.topic,
            partitions,
            replication_factor,
            acks: args.acks,
            concurrency,
            connections: args.connections(),
            message_bytes: message_size,
            records: measured.loaded.records,
            seconds: measured.loaded.time.as_secs_f64(),
            records_per_s: measured.loaded.per_s(),
            bytes_per_s: measured.loaded.per_s() * message_size as f64,
            retries: measured.retries,
            p50_ms: ms(0.5),
            p99_ms: ms(0.99),
            p999_ms: ms(0.999),
            max_ms: ms(1.0),
        })
    })?;
    let mut out = Out::new()?;
    if global.json { out.json(&report) } else { report.print(&mut out) }?;
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

impl ProduceArgs {
    fn connections(&self) -> u32 {
        let per_batch = (BATCH_BYTES / (self.message_size + RECORD_OVERHEAD_BYTES)).max(1) as u32;
        let enough = self.concurrency.div_ceil(per_batch).max(CONNECTIONS);
        self.connections.unwrap_or(enough).min(self.concurrency)
    }

    /// Creates the topic on request, and returns its partition count and replication factor.
    async fn prepare_topic(
        &self,
        cluster: &mut Cluster,
        timeout: Duration,
    ) -> anyhow::Result<(usize, usize)> {
        if self.create_topic {
            self.create(cluster).await?;
        }
        let (name, deadline) = (&self.topic, Instant::now() + timeout);
        let found = loop {
            match topics(cluster, Some(std::slice::from_ref(name))).await {
                Ok(found) => break found,
                // This broker may not know the new topic yet.
                Err(_) if self.create_topic && Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                Err(error) if self.create_topic => return Err(error),
                Err(error) => return Err(error).hint("add --create-topic to create a topic that is missing"),
            }
        };
        let first = found.first().and_then(|topic| Some((topic.partitions.len(), topic.partitions.first()?)));
        let (partitions, first) = first.with_context(|| format!("topic {name:?} has no partitions"))?;
        let replicas = first.replica_nodes.len();
        if self.partitions.is_some_and(|wanted| wanted as usize != partitions)
            || self.replication_factor.is_some_and(|wanted| wanted as usize != replicas)
        {
            warn(format_args!(
                "{name:?} exists, with {partitions} partitions and replication factor {replicas}"
            ));
        }
        Ok((partitions, replicas))
    }

    async fn create(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let topic = CreatableTopic::default()
            .with_name(TopicName(StrBytes::from_string(self.topic.clone())))
            .with_num_partitions(self.partitions.unwrap_or(-1))
            .with_replication_factor(self.replication_factor.unwrap_or(-1));
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(CHANGE_MS);
        for result in cluster.call(To::Controller, &request).await?.topics {
            if result.error_code != ResponseError::TopicAlreadyExists.code() {
                Checked(result.error_code, result.error_message.as_ref())
                    .or_say(|| format!("topic {:?} was not created", self.topic))?;
            }
        }
        Ok(())
    }

    async fn measure(&self, connector: &Connector) -> anyhow::Result<Measured> {
        let load = Load {
            concurrency: self.concurrency,
            connections: self.connections(),
            message_bytes: self.message_size as usize,
            acks: self.acks as i16,
            time: Duration::from_secs_f64(self.duration),
        };
        load.run(connector, &self.topic).await
    }
}

impl Report<'_> {
    fn print(&self, out: &mut Out) -> std::io::Result<()> {
        let Report { topic, partitions, replication_factor, records, message_bytes, seconds, .. } = self;
        let Report { records_per_s, retries, p50_ms, p99_ms, p999_ms, max_ms, .. } = self;
        out.line(format_args!(
            "topic       {topic:?}: partitions {partitions}, replication factor {replication_factor}"
        ))?;
        out.line(format_args!("records     {records} of {message_bytes} B in {seconds:.1} s"))?;
        out.line(format_args!(
            "throughput  {records_per_s:.0} records/s, {:.1} MB/s",
            self.bytes_per_s / 1e6
        ))?;
        out.line(format_args!(
            "latency     p50 {p50_ms:.2} ms, p99 {p99_ms:.2} ms, p99.9 {p999_ms:.2} ms, max {max_ms:.2} ms"
        ))?;
        out.line(format_args!("retries     {retries}"))
    }
}
