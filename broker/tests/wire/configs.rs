//! Topic settings, and the broker's defaults for them.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    AlterConfigsRequest, DescribeConfigsRequest, IncrementalAlterConfigsRequest, alter_configs_request,
};
use thalweg_broker::topics::{Settings, all_settings};

use crate::client::{PRODUCE, Raw, TOPIC, fetch, produce};
use crate::wire::records::{append, found, sending};
use crate::wire::topics::list_offsets;
use crate::wire::validation::keyed;
use crate::wire::world::{World, until};

type Resource = (i8, &'static str);
pub(crate) const THE_TOPIC: Resource = (2, TOPIC);
const CLUSTER: Resource = (4, "");
const BROKER: Resource = (4, "1");

/// Applies operations of IncrementalAlterConfigs; returns the error code.
async fn alter(client: &mut Raw, resource: Resource, edits: &[(i8, &str, &str)]) -> i16 {
    let configs = edits.iter().map(|(operation, key, value)| {
        let config = AlterableConfig::default().with_name(key.to_string().into());
        config.with_config_operation(*operation).with_value(Some(value.to_string().into()))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(resource.0)
        .with_resource_name(resource.1.into())
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    client.call(&request, 1).await.responses[0].error_code
}

pub(crate) async fn set(client: &mut Raw, resource: Resource, settings: &[(&str, &str)]) {
    let edits: Vec<_> = settings.iter().map(|(key, value)| (0, *key, *value)).collect();
    assert_eq!(alter(client, resource, &edits).await, 0, "{settings:?}");
}

async fn describe(client: &mut Raw, resource: Resource) -> Vec<DescribeConfigsResourceResult> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(resource.0)
        .with_resource_name(resource.1.into())
        .with_configuration_keys(Some(Vec::new()));
    let request =
        DescribeConfigsRequest::default().with_resources(vec![resource]).with_include_synonyms(true);
    client.call(&request, 4).await.results.remove(0).configs
}

/// Every value of a setting as `source:name=value`, the one that applies first.
async fn synonyms(client: &mut Raw, resource: Resource, name: &str) -> Vec<String> {
    let config = describe(client, resource).await.into_iter().find(|config| &*config.name == name).unwrap();
    assert_eq!((&config.value, config.config_source), (&config.synonyms[0].value, config.synonyms[0].source));
    let synonyms = config.synonyms.iter();
    synonyms.map(|one| format!("{}:{}={}", one.source, &*one.name, one.value.as_deref().unwrap())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_setting_is_accepted_stored_and_described() {
    let world = World::start().await;
    let all: Vec<_> = all_settings().map(|setting| (setting.name, setting.default)).collect();
    set(&mut world.client().await, THE_TOPIC, &all).await;
    let world = world.restart().await;
    let described = describe(&mut world.client().await, THE_TOPIC).await;
    let described: Vec<_> = described.iter().filter(|config| config.config_source == 1).collect();
    assert_eq!(
        described.iter().map(|one| (&*one.name, one.value.as_deref().unwrap())).collect::<Vec<_>>(),
        all
    );
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn defaults_apply_in_kafkas_order_and_survive_a_restart() {
    let file = Settings::new([("retention.ms".to_owned(), "4000".to_owned())]).unwrap();
    let world = World::start_with(|_, _| {}, file).await;
    let mut client = world.client().await;
    set(&mut client, CLUSTER, &[("log.retention.ms", "3000")]).await;
    set(&mut client, BROKER, &[("log.retention.ms", "2000")]).await;
    let world = world.restart().await;
    let mut client = world.client().await;
    let all = [
        "1:retention.ms=-1",
        "2:log.retention.ms=2000",
        "3:log.retention.ms=3000",
        "4:log.retention.ms=4000",
        "5:log.retention.ms=604800000",
    ];
    assert_eq!(synonyms(&mut client, THE_TOPIC, "retention.ms").await, all);
    assert_eq!(synonyms(&mut client, BROKER, "log.retention.ms").await, all[1..]);
    assert_eq!(describe(&mut client, CLUSTER).await.len(), 1);

    // AlterConfigs replaces all that was set for the broker.
    let resource = alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(4)
        .with_resource_name("1".into());
    let replaced = client.call(&AlterConfigsRequest::default().with_resources(vec![resource]), 2).await;
    assert_eq!(replaced.responses[0].error_code, 0);
    assert_eq!(synonyms(&mut client, BROKER, "log.retention.ms").await, all[2..]);
    for (key, value) in [("log.retention.ms", "a week"), ("num.partitions", "3"), ("retention.ms", "1")] {
        assert_eq!(alter(&mut client, CLUSTER, &[(0, key, value)]).await, 42, "{key}");
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_default_retention_acts_on_existing_topics_and_from_the_start() {
    let quick = |config: &mut thalweg_broker::config::BrokerConfig, _: &_| {
        config.engine.segment.check_interval_ms = 10
    };
    let world = World::start_with(quick, Settings::default()).await;
    let mut client = world.client().await;
    set(&mut client, CLUSTER, &[("log.retention.ms", "-1")]).await;
    assert_eq!(alter(&mut client, THE_TOPIC, &[(1, "retention.ms", "")]).await, 0);
    append(&mut client, &produce(b"of 1970"), PRODUCE).await;
    let world = world.restart().await;
    let mut client = world.client().await;
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert_eq!(list_offsets(&mut client, -2).await.offset, 0);
    set(&mut client, CLUSTER, &[("log.retention.ms", "1000")]).await;
    until("retention", async || list_offsets(&mut client, -2).await.offset == 1).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_is_appended_to_and_subtracted_from() {
    let world = World::start().await;
    let mut client = world.client().await;
    for (operation, value, after) in
        [(2, "Compact", "delete,compact"), (2, "delete", "delete,compact"), (3, "delete", "compact")]
    {
        assert_eq!(alter(&mut client, THE_TOPIC, &[(operation, "cleanup.policy", value)]).await, 0);
        assert_eq!(
            synonyms(&mut client, THE_TOPIC, "cleanup.policy").await[0],
            format!("1:cleanup.policy={after}")
        );
    }
    assert_eq!(alter(&mut client, THE_TOPIC, &[(2, "retention.ms", "1")]).await, 40);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_of_64_mib_is_stored_with_the_default_configuration() {
    let defaults = |config: &mut thalweg_broker::config::BrokerConfig, _: &_| {
        (config.engine.wal, config.engine.cache) = Default::default();
    };
    let world = World::start_with(defaults, Settings::default()).await;
    let mut client = world.client().await;
    set(&mut client, CLUSTER, &[("message.max.bytes", "2147483647")]).await;
    set(&mut client, THE_TOPIC, &[("min.insync.replicas", "2")]).await;
    assert_eq!(alter(&mut client, THE_TOPIC, &[(0, "max.message.bytes", "2147483648")]).await, 40);
    assert_eq!(append(&mut client, &produce(&vec![7; 64 << 20]), PRODUCE).await, (0, 0));
    let response = client.call(&produce(&vec![7; 65 << 20]), PRODUCE).await;
    let refused = &response.responses[0].partition_responses[0];
    assert_eq!(refused.error_code, 10);
    assert!(refused.error_message.as_deref().unwrap().contains("raise engine.limits.batch_bytes_max"));
    let world = world.restart().await;
    assert!(found(&mut world.client().await, &fetch(0, 1 << 20)).await.len() > 64 << 20);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_overwritten_value_disappears_from_a_quiet_topic() {
    for setting in ["segment.ms", "max.compaction.lag.ms"] {
        let world = World::start().await;
        let mut client = world.client().await;
        set(&mut client, THE_TOPIC, &[("cleanup.policy", "compact"), (setting, "200")]).await;
        let others: Vec<_> = (0..100).map(|key| key.to_string()).collect();
        let mut first = vec![("k", "first"), ("k", "second")];
        first.extend(others.iter().map(|key| (key.as_str(), "other")));
        // The second round is far below the dirty ratio.
        for (records, overwritten) in [(first, "first"), (vec![("k", "third")], "second")] {
            assert_eq!(append(&mut client, &sending(keyed(&records, 1), 0), PRODUCE).await.0, 0);
            until(overwritten, async || {
                let log = found(&mut client, &fetch(0, 1 << 20)).await;
                !String::from_utf8_lossy(&log).contains(overwritten)
            })
            .await;
        }
        world.end().await;
    }
}
