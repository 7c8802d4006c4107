//! Thalweg's own resources in Kafka's requests for settings.

use anyhow::Context;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use thalweg_broker::client::{Cluster, To};
use thalweg_broker::cluster::OPERATION_KEY;

use crate::broker::Checked;
use crate::broker::hints::leaves_change_open;
use crate::terminal::errors::WithHint;

pub(crate) struct Resource<'a> {
    pub kind: i8,
    pub name: &'a str,
    /// What an error starts with.
    pub context: &'a str,
}

impl Resource<'_> {
    /// Its keys and values.
    pub(crate) async fn describe(&self, cluster: &mut Cluster) -> anyhow::Result<Vec<(String, String)>> {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(self.kind)
            .with_resource_name(self.name.to_owned().into());
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let result =
            cluster.call(To::Any, &request).await?.results.pop().context("the broker's response is empty")?;
        Checked(result.error_code, result.error_message.as_ref()).or_say(|| self.context.into())?;
        let configs = result.configs.into_iter();
        Ok(configs.map(|it| (it.name.to_string(), it.value.unwrap_or_default().to_string())).collect())
    }

    pub(crate) async fn operate(&self, cluster: &mut Cluster, operation: &str) -> anyhow::Result<()> {
        let value = Some(operation.to_owned().into());
        let resource = AlterConfigsResource::default()
            .with_resource_type(self.kind)
            .with_resource_name(self.name.to_owned().into())
            .with_configs(vec![AlterableConfig::default().with_name(OPERATION_KEY.into()).with_value(value)]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let result = cluster
            .call(To::Any, &request)
            .await?
            .responses
            .pop()
            .context("the broker's response is empty")?;
        let checked =
            Checked(result.error_code, result.error_message.as_ref()).or_say(|| self.context.into());
        match checked {
            Err(error) if error.code().is_some_and(leaves_change_open) => {
                Err(error).hint("the change may have been made all the same; repeating the command is safe")
            }
            checked => Ok(checked?),
        }
    }
}
