//! AlterConfigs and IncrementalAlterConfigs: the settings of a topic, or the broker's defaults for them.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, alter_configs_response, incremental_alter_configs_response,
};

use crate::catalog::TopicError;
use crate::refusal::{Refusal, duplicates, outcome};
use crate::requests::config_resource::ConfigResource;
use crate::requests::{Call, cluster_operations};
use crate::security::Operation;
use crate::settings::{DEFINITIONS, Definition, Kind, Settings, SettingsError};
use crate::topology::{OPERATION_KEY, RESOURCE_TYPE};

/// Operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// One change of one setting.
struct Edit<'a> {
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
    edits: Vec<Edit<'a>>,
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
        let edits =
            given.map(|config| Edit { operation: SET, key: &config.name, value: config.value.as_deref() });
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
        let edits = resource.configs.iter().map(|config| Edit {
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
    let repeated = duplicates(alterations.iter().map(|one| (one.resource_type, one.name)));
    let mut parts = Vec::new();
    for one in alterations {
        let is_repeated = repeated.contains(&(one.resource_type, one.name));
        parts.push(async move {
            match is_repeated {
                true => Err(invalid_request("the resource appears more than once in the request")),
                false => alter(call, one, only_check).await,
            }
        });
    }
    call.run_all(parts).await
}

fn invalid_request(why: impl Into<String>) -> Refusal {
    Refusal::new(ResponseError::InvalidRequest, why)
}

async fn alter(call: &Call, alteration: &Alteration<'_>, only_check: bool) -> Result<(), Refusal> {
    let Alteration { resource_type, name, replaces, edits } = alteration;
    if *resource_type == RESOURCE_TYPE && !only_check {
        let operation = edits.iter().find(|edit| edit.key == OPERATION_KEY).and_then(|edit| edit.value);
        return cluster_operations::operate(call, operation.unwrap_or_default()).await;
    }
    let resource = ConfigResource::authorized(call, Operation::AlterConfigs, *resource_type, name)?;
    if let Some(edit) = edits.iter().find(|edit| edit.operation != DELETE && edit.value.is_none()) {
        return Err(invalid_request(format!("{}: the value must not be null", edit.key)));
    }
    let topics = &call.broker.topics;
    if let ConfigResource::Topic(name) = resource {
        topics.check_not_internal(name)?;
    }
    let change = |before: &Settings| {
        let mut settings = if *replaces { Settings::default() } else { before.clone() };
        for edit in edits {
            let key = match resource {
                ConfigResource::Topic(_) => edit.key,
                ConfigResource::Broker(_) => topic_setting_of(edit)?,
            };
            apply(&mut settings, key, edit)?;
        }
        call.broker.check_settings(&settings)?;
        Ok(settings)
    };
    if let Some(cluster) = &call.broker.cluster {
        return match resource {
            ConfigResource::Topic(name) => cluster.configure_topic(topics, name, only_check, change).await,
            ConfigResource::Broker(scope) => {
                cluster.configure_defaults(topics, scope, only_check, change).await
            }
        };
    }
    match resource {
        ConfigResource::Topic(name) => Ok(topics.configure(name, only_check, change).await?),
        ConfigResource::Broker(scope) => match topics.configure_defaults(scope, only_check, change).await {
            // Kafka has this code for every invalid broker setting.
            Err(TopicError::BadSetting(error)) => Err(invalid_request(error.to_string())),
            outcome => Ok(outcome?),
        },
    }
}

/// The topic setting whose default a broker setting is.
fn topic_setting_of(edit: &Edit<'_>) -> Result<&'static str, SettingsError> {
    if let Some(setting) = DEFINITIONS.iter().find(|setting| setting.broker_name == Some(edit.key)) {
        return Ok(setting.name);
    }
    let meant = match edit.key {
        "log.retention.hours" | "log.retention.minutes" => Some("log.retention.ms"),
        "log.roll.hours" => Some("log.roll.ms"),
        key => Definition::find(key).and_then(|setting| setting.broker_name),
    };
    let rule = match meant {
        Some(meant) => format!("cannot be changed on a running broker; use {meant}"),
        None => "only the defaults of topic settings can be changed on a running broker".to_owned(),
    };
    Err(SettingsError::new(edit.key, edit.value.unwrap_or_default(), rule))
}

fn apply(settings: &mut Settings, key: &str, edit: &Edit<'_>) -> Result<(), SettingsError> {
    let value = edit.value.unwrap_or_default();
    match edit.operation {
        SET => settings.set(key, value),
        DELETE => settings.unset(key),
        APPEND | SUBTRACT => {
            let Some(setting) = Definition::find(key).filter(|setting| setting.kind() == Kind::List) else {
                return Err(SettingsError::new(
                    key,
                    value,
                    "only a list can be appended to or subtracted from",
                ));
            };
            let given: Vec<_> = value.split(',').map(str::trim).collect();
            let mut items: Vec<_> = settings.value(setting.name).split(',').map(str::trim).collect();
            let has = |list: &[&str], item: &str| list.iter().any(|other| other.eq_ignore_ascii_case(item));
            if edit.operation == APPEND {
                let new: Vec<_> = given.into_iter().filter(|item| !has(&items, item)).collect();
                items.extend(new);
            } else {
                items.retain(|item| !has(&given, item));
            }
            let list = items.join(",");
            settings.set(key, &list)
        }
        _ => Err(SettingsError::new(
            key,
            value,
            "the operation must be 0 (set), 1 (delete), 2 (append) or 3 (subtract)",
        )),
    }
}
