//! `thalweg topic alter`.

use std::process::ExitCode;

use clap::ArgGroup;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{CreatePartitionsRequest, IncrementalAlterConfigsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use thalweg_broker::client::{Cluster, To};

use crate::Global;
use crate::broker::{BrokerArgs, CHANGE_MS, Checked};
use crate::topic::info::TopicInfo;
use crate::topic::settings;
use crate::values::number;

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
    #[arg(long, value_name = "N", value_parser = number::count_in(1..=i32::MAX), group = "change")]
    partitions: Option<i32>,
    /// Change a setting, such as retention.ms=7d or retention.bytes=10GiB
    #[arg(long, value_name = "KEY=VALUE", value_parser = settings::parse, group = "change")]
    set: Vec<(String, String)>,
    /// Reset a setting to its default
    #[arg(long, value_name = "KEY", group = "change")]
    unset: Vec<String>,
}

impl AlterArgs {
    /// Makes the changes, or only has the broker look at them.
    async fn apply(&self, cluster: &mut Cluster, only_look: bool) -> anyhow::Result<()> {
        let unchanged = || format!("topic {:?} was not changed", self.name);
        let configs = self.configs();
        if !configs.is_empty() {
            let resource = AlterConfigsResource::default()
                .with_resource_type(settings::TOPIC)
                .with_resource_name(StrBytes::from_string(self.name.clone()))
                .with_configs(configs);
            let request = IncrementalAlterConfigsRequest::default()
                .with_resources(vec![resource])
                .with_validate_only(only_look);
            for result in cluster.call(To::Controller, &request).await?.responses {
                Checked(result.error_code, result.error_message.as_ref()).or_say(unchanged)?;
            }
        }
        if let Some(count) = self.partitions {
            let topic = CreatePartitionsTopic::default()
                .with_name(TopicName(StrBytes::from_string(self.name.clone())))
                .with_count(count)
                .with_assignments(None);
            let request = CreatePartitionsRequest::default()
                .with_topics(vec![topic])
                .with_timeout_ms(CHANGE_MS)
                .with_validate_only(only_look);
            for result in cluster.call(To::Controller, &request).await?.results {
                Checked(result.error_code, result.error_message.as_ref()).or_say(unchanged)?;
            }
        }
        Ok(())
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
    let info = broker.run(async |cluster| {
        settings::check_store(cluster, &args.set).await?;
        settings::check_known(cluster, &args.name, &args.unset).await?;
        // Two requests: that the second is refused should not leave half of it done.
        if args.partitions.is_some() && !(args.set.is_empty() && args.unset.is_empty()) {
            args.apply(cluster, true).await?;
        }
        args.apply(cluster, false).await?;
        TopicInfo::ask(cluster, &args.name).await
    })?;
    info.show(global)?;
    Ok(ExitCode::SUCCESS)
}
