//! DescribeConfigs: the settings of topics and of the broker.

use std::collections::HashSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};

use crate::backups;
use crate::catalog::Scope;
use crate::refusal::Refusal;
use crate::requests::config_resource::ConfigResource;
use crate::requests::mirroring::is_portable;
use crate::requests::{Call, backup, cluster_operations};
use crate::security::Operation;
use crate::settings::{DEFINITIONS, Definition, Kind, Settings, Source, broker_settings, check_name};
use crate::topology::RESOURCE_TYPE;

/// The number of the boolean type in DescribeConfigs.
const BOOLEAN: i8 = 1;
/// Listed while some partitions of a topic are not in its mode yet.
const PARTITIONS_TO_MOVE: &str = "storage.mode.partitions.remaining";

pub(crate) async fn answer(call: &Call, request: &DescribeConfigsRequest) -> DescribeConfigsResponse {
    let mut seen = HashSet::new();
    let mut results = Vec::new();
    for resource in &request.resources {
        if !seen.insert((resource.resource_type, &resource.resource_name)) {
            continue;
        }
        let result = DescribeConfigsResult::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone());
        let described = match resource.resource_type {
            RESOURCE_TYPE => cluster_operations::describe(call, &resource.resource_name).await,
            backups::RESOURCE_TYPE => backup::describe(call, &resource.resource_name),
            _ => describe(call, request, resource),
        };
        results.push(match described {
            Ok(mut configs) => {
                // An empty list asks for all of them, as null does.
                if let Some(keys) = resource.configuration_keys.as_ref().filter(|keys| !keys.is_empty()) {
                    configs.retain(|config| keys.contains(&config.name));
                }
                result.with_configs(configs)
            }
            Err(refusal) => result.with_error_code(refusal.code()).with_error_message(refusal.message()),
        });
    }
    DescribeConfigsResponse::default().with_results(results)
}

fn describe(
    call: &Call,
    request: &DescribeConfigsRequest,
    resource: &DescribeConfigsResource,
) -> Result<Vec<DescribeConfigsResourceResult>, Refusal> {
    let (kind, name) = (resource.resource_type, &*resource.resource_name);
    let scope = match ConfigResource::authorized(call, Operation::DescribeConfigs, kind, name)? {
        ConfigResource::Topic(name) => {
            check_name(name).map_err(|why| Refusal::new(ResponseError::InvalidTopicException, why))?;
            let topic = call.broker.topics.readable(name);
            let topic = topic.ok_or(Refusal::of(ResponseError::UnknownTopicOrPartition))?;
            let one = |setting: &'static Definition| {
                let entry = entry(request, setting, setting.name, topic.settings.sources_of_topic(setting))?;
                let is_read_only = !is_portable(setting.name, entry.value.as_deref()?);
                Some(entry.with_read_only(is_read_only))
            };
            let moving =
                Some(call.broker.topics.registry.partitions_to_move(&topic)).filter(|count| *count > 0);
            let moving =
                moving.map(|count| read_only_entry(PARTITIONS_TO_MOVE, Kind::Int.code(), count.to_string()));
            return Ok(DEFINITIONS.iter().filter_map(one).chain(moving).collect());
        }
        ConfigResource::Broker(scope) => scope,
    };
    let defaults = call.broker.topics.with_defaults(Settings::default());
    // For the cluster, Kafka lists only what was set for the cluster.
    let is_listed = |(source, _): &(Source, &str)| scope == Scope::Broker || *source == Source::Cluster;
    let one = |(name, setting): (&'static str, &'static Definition)| {
        // As in Kafka, a rate is listed only while it is set. Tools wait for it to disappear.
        let exists = defaults.is_given(setting.name) || Definition::find(setting.name).is_some();
        entry(request, setting, name, defaults.sources(setting).filter(is_listed)).filter(|_| exists)
    };
    let mut configs: Vec<_> = broker_settings().filter_map(one).collect();
    if scope == Scope::Broker {
        configs.extend(read_only(call));
    }
    Ok(configs)
}

/// Describes a setting under `name`, if it has any value.
fn entry<'a>(
    request: &DescribeConfigsRequest,
    setting: &'static Definition,
    name: &'static str,
    values: impl Iterator<Item = (Source, &'a str)>,
) -> Option<DescribeConfigsResourceResult> {
    let synonym = |(source, value): (Source, &str)| {
        let name = setting.broker_name.filter(|_| source != Source::Topic).unwrap_or(setting.name);
        DescribeConfigsSynonym::default()
            .with_name(name.into())
            .with_value(Some(value.to_owned().into()))
            .with_source(source as i8)
    };
    let synonyms: Vec<_> = values.map(synonym).collect();
    let first = synonyms.first()?;
    let entry = DescribeConfigsResourceResult::default()
        .with_name(name.into())
        .with_value(first.value.clone())
        .with_config_source(first.source)
        .with_config_type(setting.type_code())
        .with_documentation(request.include_documentation.then(|| setting.what.into()));
    Some(if request.include_synonyms { entry.with_synonyms(synonyms) } else { entry })
}

/// What tools look for among a broker's settings, and only its configuration can change.
fn read_only(call: &Call) -> impl Iterator<Item = DescribeConfigsResourceResult> {
    let (config, (host, port)) = (&call.broker.config, &*call.session.advertised);
    let (text, int) = (Kind::Text.code(), Kind::Int.code());
    let (groups, consumers) = (call.broker.groups.config(), call.broker.groups.consumer_config());
    let topics = call.broker.topics_config();
    let replication_factor = call.broker.topology.default_replication_factor();
    let settings = [
        ("advertised.listeners", text, format!("{host}:{port}")),
        ("auto.create.topics.enable", BOOLEAN, topics.auto_create.to_string()),
        ("broker.id", int, config.node_id.to_string()),
        ("default.replication.factor", int, replication_factor.to_string()),
        ("delete.topic.enable", BOOLEAN, "true".to_owned()),
        ("group.consumer.heartbeat.interval.ms", int, consumers.heartbeat_interval_ms.to_string()),
        ("group.consumer.session.timeout.ms", int, consumers.session_timeout_ms.to_string()),
        ("group.initial.rebalance.delay.ms", int, groups.initial_rebalance_delay_ms.to_string()),
        ("group.max.session.timeout.ms", int, groups.session_timeout_max_ms.to_string()),
        ("group.min.session.timeout.ms", int, groups.session_timeout_min_ms.to_string()),
        ("log.dirs", text, config.engine.data_dir.display().to_string()),
        ("node.id", int, config.node_id.to_string()),
        ("num.partitions", int, topics.partitions.to_string()),
        ("offsets.retention.minutes", int, (groups.offsets_retention_or_default_ms() / 60_000).to_string()),
        (
            "remote.log.storage.system.enable",
            BOOLEAN,
            call.broker.topics.current_policy().has_store.to_string(),
        ),
        ("socket.request.max.bytes", int, config.limits.frame_bytes_max.to_string()),
    ];
    settings.into_iter().map(|(name, config_type, value)| read_only_entry(name, config_type, value))
}

fn read_only_entry(name: &'static str, config_type: i8, value: String) -> DescribeConfigsResourceResult {
    DescribeConfigsResourceResult::default()
        .with_name(name.into())
        .with_value(Some(value.into()))
        .with_read_only(true)
        .with_config_source(Source::File as i8)
        .with_config_type(config_type)
}
