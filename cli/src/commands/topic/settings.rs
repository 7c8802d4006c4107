//! Settings of a topic, as arguments and as a broker tells them.

use anyhow::ensure;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::{ClientError, Cluster, To};
use thalweg_broker::topics::Settings;
use thalweg_remote::modes::StorageMode;

use crate::broker::Checked;
use crate::terminal::output::warn;

/// The number of topics among the kinds of things that have settings.
pub(super) const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const TIERED: &str = "remote.storage.enable";
const DEFAULT: &str = "default";

/// A setting, and who has set it.
#[derive(Debug, Serialize)]
pub(super) struct Setting {
    pub(super) key: String,
    /// None for what the broker keeps to itself.
    pub(super) value: Option<String>,
    pub(super) source: &'static str,
}

impl Setting {
    pub(super) fn is_default(&self) -> bool {
        self.source == DEFAULT
    }

    /// The storage mode, if this sets it.
    pub(super) fn mode(&self) -> Option<StorageMode> {
        self.value.as_ref().filter(|_| self.key == "storage.mode")?.parse().ok()
    }

    /// How many partitions are not in the topic's storage mode yet, if this says so.
    pub(super) fn partitions_to_move(&self) -> Option<u32> {
        self.value.as_ref().filter(|_| self.key == "storage.mode.partitions.remaining")?.parse().ok()
    }

    /// Whether it sends the topic's records to an object store.
    pub(super) fn is_tiering(&self) -> bool {
        (self.key == TIERED && self.value.as_deref() == Some("true"))
            || self.mode() == Some(StorageMode::Hybrid)
    }
}

/// All settings of a topic; none if the broker does not tell them, or not us.
pub(super) async fn all(cluster: &mut Cluster, topic: &str) -> anyhow::Result<Option<Vec<Setting>>> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(StrBytes::from_string(topic.to_owned()))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let answer = match cluster.call(To::Any, &request).await {
        Err(ClientError::Unsupported { .. }) => return Ok(None),
        answer => answer?,
    };
    let mut settings = Vec::new();
    for result in answer.results {
        if ResponseError::try_from_code(result.error_code) == Some(ResponseError::TopicAuthorizationFailed) {
            return Ok(None);
        }
        Checked(result.error_code, result.error_message.as_ref())
            .or_say(|| format!("settings of topic {topic:?}"))?;
        settings.extend(result.configs.into_iter().map(|config| {
            let (key, value) = (config.name.to_string(), config.value.map(|value| value.to_string()));
            Setting { key, value, source: source(config.config_source) }
        }));
    }
    settings.sort_by(|a, b| a.key.cmp(&b.key));
    Ok(Some(settings))
}

/// Refuses tiered storage without a store. The broker would ignore it, for MirrorMaker's sake.
pub(super) async fn check_store(cluster: &mut Cluster, set: &[(String, String)]) -> anyhow::Result<()> {
    if !set.iter().any(|(key, value)| key == TIERED && value == "true") {
        return Ok(());
    }
    for node in cluster.nodes() {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(BROKER)
            .with_resource_name(node.to_string().into())
            .with_configuration_keys(Some(vec!["remote.log.storage.system.enable".into()]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let Ok(response) = cluster.call(To::Node(node), &request).await else { continue };
        if let Some(result) = response.results.iter().find(|it| it.error_code == 0) {
            ensure!(
                result.configs.iter().all(|it| it.value.as_deref() != Some("false")),
                "{TIERED} must be false: the broker has no object store; set store.url to add one"
            );
            return Ok(());
        }
    }
    warn(format_args!(
        "cannot read the broker's settings; it ignores {TIERED} unless it has an object store"
    ));
    Ok(())
}

/// Refuses to reset a misspelled setting, which the broker would ignore.
pub(super) async fn check_known(cluster: &mut Cluster, topic: &str, unset: &[String]) -> anyhow::Result<()> {
    for key in unset {
        // Another broker may have settings that this program does not know.
        if let Err(unknown) = Settings::default().unset(key)
            && all(cluster, topic).await?.iter().flatten().all(|it| it.key != *key)
        {
            return Err(unknown.into());
        }
    }
    Ok(())
}

/// Who set it. Source: KIP-226.
fn source(number: i8) -> &'static str {
    match number {
        1 => "topic",
        2 => "broker",
        3 => "all brokers",
        4 => "broker's file",
        5 => DEFAULT,
        _ => "unknown",
    }
}
