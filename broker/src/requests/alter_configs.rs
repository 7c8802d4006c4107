//! AlterConfigs and IncrementalAlterConfigs: the settings of a topic or of the broker.

use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, alter_configs_response, incremental_alter_configs_response,
};

use crate::backups;
use crate::refusal::{Refusal, duplicates, outcome};
use crate::requests::config_resource::ConfigResource;
use crate::requests::mirroring::ignores_tiering;
use crate::requests::parts::run_all;
use crate::requests::{Call, backup, cluster_operations};
use crate::security::Operation;
use crate::settings::{Definition, Edit, Edits, SettingsError, broker_settings};
use crate::topology::{OPERATION_KEY, RESOURCE_TYPE};

/// One change of one setting, as the request has it.
struct Given<'a> {
    operation: i8,
    key: &'a str,
    value: Option<&'a str>,
}

/// What a request asks for one resource.
struct Alteration<'a> {
    resource_type: i8,
    name: &'a str,
    /// Whether settings that the edits do not name return to their defaults.
    replaces: bool,
    edits: Vec<Given<'a>>,
}

/// The response for each resource. The codec gives the two APIs separate types with the same fields.
macro_rules! responses {
    ($api:ident, $resources:expr, $outcomes:expr) => {
        std::iter::zip(&$resources, $outcomes)
            .map(|(resource, altered)| {
                let (code, message) = outcome(altered);
                $api::AlterConfigsResourceResponse::default()
                    .with_resource_type(resource.resource_type)
                    .with_resource_name(resource.resource_name.clone())
                    .with_error_code(code)
                    .with_error_message(message)
            })
            .collect()
    };
}

/// Gives each resource the settings in the request and no others.
pub(crate) async fn replace(call: &Call, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let mut alterations = Vec::new();
    for resource in &request.resources {
        // A setting without a value has its default.
        let given = resource.configs.iter().filter(|config| config.value.is_some());
        let edits = given.map(|config| Given {
            operation: Edit::SET,
            key: &config.name,
            value: config.value.as_deref(),
        });
        let (resource_type, name) = (resource.resource_type, &*resource.resource_name);
        alterations.push(Alteration { resource_type, name, replaces: true, edits: edits.collect() });
    }
    let outcomes = alter_all(call, &alterations, request.validate_only).await;
    let responses = responses!(alter_configs_response, request.resources, outcomes);
    AlterConfigsResponse::default().with_responses(responses)
}

/// Changes single settings (KIP-339).
pub(crate) async fn edit(
    call: &Call,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mut alterations = Vec::new();
    for resource in &request.resources {
        let edits = resource.configs.iter().map(|config| Given {
            operation: config.config_operation,
            key: &config.name,
            value: config.value.as_deref(),
        });
        let (resource_type, name) = (resource.resource_type, &*resource.resource_name);
        alterations.push(Alteration { resource_type, name, replaces: false, edits: edits.collect() });
    }
    let outcomes = alter_all(call, &alterations, request.validate_only).await;
    let responses = responses!(incremental_alter_configs_response, request.resources, outcomes);
    IncrementalAlterConfigsResponse::default().with_responses(responses)
}

async fn alter_all(
    call: &Call,
    alterations: &[Alteration<'_>],
    only_check: bool,
) -> Vec<Result<(), Refusal>> {
    let refreshed = &call.refresh_access().await;
    let repeated = duplicates(alterations.iter().map(|one| (one.resource_type, one.name)));
    let mut parts = Vec::new();
    for one in alterations {
        let is_repeated = repeated.contains(&(one.resource_type, one.name));
        parts.push(async move {
            refreshed.clone()?;
            match is_repeated {
                true => Err(Refusal::invalid("the resource appears more than once in the request")),
                false => alter(call, one, only_check).await,
            }
        });
    }
    run_all(parts).await
}

async fn alter(call: &Call, alteration: &Alteration<'_>, only_check: bool) -> Result<(), Refusal> {
    let Alteration { resource_type, name, replaces, edits } = alteration;
    if matches!(*resource_type, RESOURCE_TYPE | backups::RESOURCE_TYPE) && !only_check {
        let operation = edits.iter().find(|edit| edit.key == OPERATION_KEY).and_then(|edit| edit.value);
        return match *resource_type {
            RESOURCE_TYPE => cluster_operations::operate(call, operation.unwrap_or_default()).await,
            _ => backup::operate(call, name, operation.unwrap_or_default()),
        };
    }
    let resource = ConfigResource::authorized(call, Operation::AlterConfigs, *resource_type, name)?;
    if let Some(edit) = edits.iter().find(|edit| edit.operation != Edit::DELETE && edit.value.is_none()) {
        return Err(Refusal::invalid(format!("{}: the value must not be null", edit.key)));
    }
    let edits = edits.iter().filter(|given| !is_ignored(call, resource, given)).map(|given| {
        let key = match resource {
            ConfigResource::Topic(_) => given.key,
            ConfigResource::Broker(_) => stored_name(given).map_err(|it| Refusal::invalid(it.to_string()))?,
        };
        Ok(Edit {
            operation: given.operation,
            key: key.into(),
            value: given.value.unwrap_or_default().into(),
        })
    });
    let edits = Edits { replaces: *replaces, edits: edits.collect::<Result<_, Refusal>>()? };
    let topics = &call.broker.topics;
    match resource {
        ConfigResource::Topic(name) => {
            topics.check_not_internal(name)?;
            Ok(topics.configure_topic(name, edits, only_check).await?)
        }
        ConfigResource::Broker(scope) => Ok(topics.configure_defaults(scope, edits, only_check).await?),
    }
}

/// Deleting a setting that does not exist succeeds, as in Kafka: tools delete all that they may have set.
fn is_ignored(call: &Call, resource: ConfigResource<'_>, edit: &Given<'_>) -> bool {
    match (resource, edit.operation) {
        (ConfigResource::Topic(name), Edit::SET) => {
            ignores_tiering(call, name, edit.key, edit.value.unwrap_or_default())
        }
        (ConfigResource::Topic(_), Edit::DELETE) => Definition::find(edit.key).is_none(),
        (ConfigResource::Broker(_), Edit::DELETE) => broker_settings().all(|(name, _)| name != edit.key),
        _ => false,
    }
}

/// A broker's default is stored under the name of the topic setting.
fn stored_name(edit: &Given<'_>) -> Result<&'static str, SettingsError> {
    if let Some((_, setting)) = broker_settings().find(|(name, _)| *name == edit.key) {
        return Ok(setting.name);
    }
    let meant = match edit.key {
        "log.retention.hours" | "log.retention.minutes" => Some("log.retention.ms"),
        "log.roll.hours" => Some("log.roll.ms"),
        key => Definition::find(key).and_then(|setting| setting.broker_name),
    };
    let rule = match meant {
        Some(meant) => format!("cannot be changed on a running broker; use {meant}"),
        None => "only topic defaults and replication throttles can be changed on a running broker".to_owned(),
    };
    Err(SettingsError::new(edit.key, edit.value.unwrap_or_default(), rule))
}
