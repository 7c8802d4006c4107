//! `thalweg topic create`.

use std::process::ExitCode;

use anyhow::Context;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::To;
use thalweg_remote::modes::StorageMode;

use crate::broker::{BrokerArgs, CHANGE_MS, Checked, topics};
use crate::commands::topic::settings;
use crate::global::Global;
use crate::terminal::errors::WithHint;
use crate::terminal::output::print_result;
use crate::values::{duration, number, size, topic_setting};

/// Arguments of `thalweg topic create`.
#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// The topic's name
    name: String,
    /// Number of partitions [default: the broker's `topics.partitions`]
    #[arg(short, long, value_name = "N", value_parser = number::count_in(1..=i32::MAX))]
    partitions: Option<i32>,
    /// Replicas of each partition [default: the broker's `cluster.replication_factor`, or 1 without a
    /// cluster]
    #[arg(short, long, value_name = "N", alias = "replicas", value_parser = number::count_in(1..=i16::MAX))]
    replication_factor: Option<i16>,
    /// A setting of the topic, such as retention.ms=7d or retention.bytes=10GiB
    #[arg(short = 'c', long, value_name = "KEY=VALUE", value_parser = topic_setting::parse)]
    set: Vec<(String, String)>,
    /// Where records are committed: local, hybrid or diskless [default: the broker's]
    #[arg(long, value_name = "MODE")]
    storage_mode: Option<StorageMode>,
    /// For a hybrid or diskless topic, the bytes at which buffered records are uploaded [default: 1MiB]
    #[arg(long, value_name = "SIZE", value_parser = size::bytes)]
    remote_storage_batch_size: Option<u64>,
    /// For a hybrid or diskless topic, how long records are buffered [default: 100]
    #[arg(long, value_name = "MS", value_parser = milliseconds)]
    remote_storage_batch_timeout_ms: Option<u64>,
    /// Succeed if the topic already exists, and leave it unchanged
    #[arg(long)]
    if_not_exists: bool,
}

fn milliseconds(text: &str) -> Result<u64, String> {
    duration::count_of(duration::MILLISECOND, text)
}

/// For `--json`.
#[derive(Serialize)]
struct Created<'a> {
    topic: &'a str,
    partitions: usize,
    created: bool,
}

impl CreateArgs {
    fn request(&self) -> CreateTopicsRequest {
        let flags = [
            ("storage.mode", self.storage_mode.map(|mode| mode.to_string())),
            ("remote.storage.batch.size", self.remote_storage_batch_size.map(|bytes| bytes.to_string())),
            (
                "remote.storage.batch.timeout.ms",
                self.remote_storage_batch_timeout_ms.map(|ms| ms.to_string()),
            ),
        ];
        let flags =
            Vec::from_iter(flags.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))));
        let set = self.set.iter().filter(|(key, _)| flags.iter().all(|(flag, _)| flag != key));
        let config = |(key, value): &(String, String)| {
            CreatableTopicConfig::default()
                .with_name(StrBytes::from_string(key.clone()))
                .with_value(Some(StrBytes::from_string(value.clone())))
        };
        let topic = CreatableTopic::default()
            .with_name(TopicName(StrBytes::from_string(self.name.clone())))
            .with_num_partitions(self.partitions.unwrap_or(-1))
            .with_replication_factor(self.replication_factor.unwrap_or(-1))
            .with_configs(set.chain(&flags).map(config).collect());
        CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(CHANGE_MS)
    }
}

/// Makes a topic.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &CreateArgs) -> anyhow::Result<ExitCode> {
    let name = &args.name;
    let (partitions, created) = broker.run(async |cluster| {
        settings::check_store(cluster, &args.set).await?;
        let answer = cluster.call(To::Controller, &args.request()).await?;
        let result =
            answer.topics.into_iter().next().context("the broker's response does not mention the topic")?;
        let exists =
            ResponseError::try_from_code(result.error_code) == Some(ResponseError::TopicAlreadyExists);
        if !(exists && args.if_not_exists) {
            let made = Checked(result.error_code, result.error_message.as_ref())
                .or_not(format_args!("topic {name:?}"), "created");
            match exists {
                true => made.hint("add --if-not-exists to accept an existing topic")?,
                false => made?,
            }
            if result.num_partitions > 0 {
                return Ok((result.num_partitions.unsigned_abs() as usize, true));
            }
        }
        let found = topics(cluster, Some(std::slice::from_ref(name))).await;
        let found = found.with_context(|| format!("topic {name:?} exists, but cannot be described"))?;
        Ok((found.iter().map(|topic| topic.partitions.len()).sum(), !exists))
    })?;
    let (what, exists) = if created { ("created ", "") } else { ("", " exists") };
    let many = if partitions == 1 { "" } else { "s" };
    let text = format!("{what}{name:?}{exists}, {partitions} partition{many}");
    print_result(global, &Created { topic: name, partitions, created }, text)?;
    Ok(ExitCode::SUCCESS)
}
