//! `thalweg topic alter`.

use std::process::ExitCode;

use clap::ArgGroup;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{CreatePartitionsRequest, IncrementalAlterConfigsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use thalweg_broker::client::{Cluster, To};

use crate::broker::{BrokerArgs, CHANGE_MS, Changes, Checked};
use crate::commands::topic::info::TopicInfo;
use crate::commands::topic::settings;
use crate::global::Global;
use crate::values::{number, topic_setting};

/// What is done to a setting. Source: KIP-339.
const SET: i8 = 0;
const UNSET: i8 = 1;

/// Arguments of `thalweg topic alter`.
#[derive(Debug, clap::Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub(crate) struct AlterArgs {
    /// The topic's name
    name: String,
    /// The new total number of partitions; keyed records may then map to different partitions
    #[arg(short, long, value_name = "N", value_parser = number::count_in(1..=i32::MAX), group = "change")]
    partitions: Option<i32>,
    /// Change a setting, such as retention.ms=7d or retention.bytes=10GiB
    #[arg(short = 'c', long, value_name = "KEY=VALUE", value_parser = topic_setting::parse, group = "change")]
    set: Vec<(String, String)>,
    /// Reset a setting to its default
    #[arg(long, value_name = "KEY", group = "change")]
    unset: Vec<String>,
}

impl AlterArgs {
    async fn configure(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let resource = AlterConfigsResource::default()
            .with_resource_type(settings::TOPIC)
            .with_resource_name(StrBytes::from_string(self.name.clone()))
            .with_configs(self.configs());
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        for result in cluster.call(To::Controller, &request).await?.responses {
            Checked(result.error_code, result.error_message.as_ref())
                .or_not(format_args!("topic {:?}", self.name), "changed")?;
        }
        Ok(())
    }

    /// Adds partitions, or only has the broker validate that.
    async fn grow(&self, cluster: &mut Cluster, count: i32, only_look: bool) -> anyhow::Result<()> {
        let topic = CreatePartitionsTopic::default()
            .with_name(TopicName(StrBytes::from_string(self.name.clone())))
            .with_count(count)
            .with_assignments(None);
        let request = CreatePartitionsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(CHANGE_MS)
            .with_validate_only(only_look);
        for result in cluster.call(To::Controller, &request).await?.results {
            let part = if only_look { "" } else { "the partition count of " };
            Checked(result.error_code, result.error_message.as_ref())
                .or_not(format_args!("{part}topic {:?}", self.name), "changed")?;
        }
        Ok(())
    }

    async fn apply(&self, cluster: &mut Cluster, changes: &mut Changes) -> anyhow::Result<TopicInfo> {
        let name = &self.name;
        if !(self.set.is_empty() && self.unset.is_empty()) {
            // There are two requests, and a refusal of the second should not leave the first one done.
            if let Some(count) = self.partitions {
                self.grow(cluster, count, true).await?;
            }
            self.configure(cluster).await?;
            changes.push(format!("the settings of topic {name:?} were changed"));
        }
        if let Some(count) = self.partitions {
            self.grow(cluster, count, false).await?;
            changes.push(format!("topic {name:?} now has {count} partitions"));
        }
        TopicInfo::ask(cluster, name, false).await
    }

    fn configs(&self) -> Vec<AlterableConfig> {
        let change = |key: &String, operation, value: Option<&String>| {
            AlterableConfig::default()
                .with_name(StrBytes::from_string(key.clone()))
                .with_config_operation(operation)
                .with_value(value.map(|value| StrBytes::from_string(value.clone())))
        };
        let set = self.set.iter().map(|(key, value)| change(key, SET, Some(value)));
        set.chain(self.unset.iter().map(|key| change(key, UNSET, None))).collect()
    }
}

/// Changes a topic, and shows it.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &AlterArgs) -> anyhow::Result<ExitCode> {
    broker.run(async |cluster| {
        settings::check_store(cluster, &args.set).await?;
        settings::check_known(cluster, &args.name, &args.unset).await?;
        let mut changes = Changes::default();
        let shown = args.apply(cluster, &mut changes).await.and_then(|info| info.show(global));
        shown.map_err(|error| changes.before(error))
    })?;
    Ok(ExitCode::SUCCESS)
}
