//! Backups of a single broker. `transactions.rs` restores one, and `cli/tests/cli/backup.rs` has the command.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, InitProducerIdRequest,
    OffsetForLeaderEpochRequest,
};
use thalweg_broker::backup::{BackupStatus, RESOURCE_TYPE};
use thalweg_broker::topics::Settings;
use thalweg_io::isolation::ran_in_child;
use thalweg_io::slow_disk::set_write_delay_ms;

use crate::client::{FETCH, PRODUCE, Raw, fetch, produce};
use crate::wire::records::append;
use crate::wire::world::{World, until};

const NAME: &str = "b";

impl World {
    /// Replaces the broker with one that starts from its backup.
    pub(crate) async fn restore(self) -> World {
        let mut config = self.config.clone();
        let dir = self.end().await;
        config.engine.data_dir = tempfile::tempdir_in(dir.path()).unwrap().keep();
        std::fs::rename(dir.path().join("backups").join(NAME), &config.engine.data_dir).unwrap();
        World::serve(config, Settings::default(), dir).await
    }
}

async fn operate(client: &mut Raw, operation: &'static str) {
    let config = AlterableConfig::default().with_name("operation".into()).with_value(Some(operation.into()));
    let resource = AlterConfigsResource::default()
        .with_resource_type(RESOURCE_TYPE)
        .with_resource_name(NAME.into())
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response = client.call(&request, 1).await.responses.remove(0);
    assert_eq!(response.error_code, 0, "{:?}", response.error_message);
}

async fn await_result(client: &mut Raw) -> Result<(), String> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(RESOURCE_TYPE)
        .with_resource_name(NAME.into())
        .with_configuration_keys(None);
    let (request, mut result) = (DescribeConfigsRequest::default().with_resources(vec![resource]), None);
    until("the backup ends", async || {
        let json = client.call(&request, 4).await.results.remove(0).configs.remove(0).value.unwrap();
        result = serde_json::from_str::<BackupStatus>(&json).unwrap().result;
        result.is_some()
    })
    .await;
    result.unwrap()
}

pub(crate) async fn back_up(client: &mut Raw) {
    operate(client, "start").await;
    await_result(client).await.unwrap();
}

async fn new_producer_id(client: &mut Raw) -> i64 {
    client.call(&InitProducerIdRequest::default().with_transactional_id(None), 4).await.producer_id.0
}

/// The error code, and where the epoch before `current` ends.
async fn previous_epoch_end(client: &mut Raw, current: i32) -> (i16, i64) {
    let asked =
        OffsetForLeaderPartition::default().with_current_leader_epoch(current).with_leader_epoch(current - 1);
    let name = produce(b"").topic_data[0].name.clone();
    let topics = vec![OffsetForLeaderTopic::default().with_topic(name).with_partitions(vec![asked])];
    let response = client.call(&OffsetForLeaderEpochRequest::default().with_topics(topics), 4).await;
    (response.topics[0].partitions[0].error_code, response.topics[0].partitions[0].end_offset)
}

#[tokio::test]
async fn each_restore_starts_a_leader_epoch_and_skips_producer_ids() {
    let mut world = World::start().await;
    for epoch in 1..=2 {
        let mut client = world.client().await;
        let (_, kept) = append(&mut client, &produce(b"in the backup"), PRODUCE).await;
        back_up(&mut client).await;
        append(&mut client, &produce(b"lost"), PRODUCE).await;
        world = world.restart().await;
        let lost_id = new_producer_id(&mut world.client().await).await;
        world = world.restore().await.restart().await;
        client = world.client().await;
        assert!(new_producer_id(&mut client).await > lost_id);
        assert_eq!(append(&mut client, &produce(b"new"), PRODUCE).await, (0, kept + 1));
        assert_eq!(previous_epoch_end(&mut client, epoch).await, (0, kept + 1));
    }
    world.end().await;
}

#[tokio::test]
async fn a_restored_broker_doubts_a_clock_that_is_far_past_its_backup() {
    let world = World::start().await;
    back_up(&mut world.client().await).await;
    // A marker without a date counts as from 1970.
    let backup = world.config.engine.data_dir.with_file_name("backups").join(NAME);
    std::fs::write(backup.join("BACKUP"), "").unwrap();
    let world = world.restore().await.restart().await;
    let trusted = std::fs::read_to_string(world.config.engine.data_dir.join("clock")).unwrap();
    assert!(trusted.trim().parse::<i64>().unwrap() < 86_400_000, "{trusted}");
    world.end().await;
}

#[tokio::test]
async fn a_cancelled_backup_leaves_the_previous_one() {
    // The delay applies to the whole process.
    if ran_in_child() {
        return;
    }
    let world = World::start().await;
    let mut client = world.client().await;
    assert_eq!(append(&mut client, &produce(b"in the backup"), PRODUCE).await, (0, 0));
    back_up(&mut client).await;
    assert_eq!(append(&mut client, &produce(b"later"), PRODUCE).await, (0, 1));
    set_write_delay_ms(3000);
    operate(&mut client, "start").await;
    operate(&mut client, "cancel").await;
    set_write_delay_ms(0);
    let error = await_result(&mut client).await.unwrap_err();
    assert!(error.contains("cancelled"), "{error}");
    let world = world.restore().await;
    let found = world.client().await.call(&fetch(0, 1 << 20), FETCH).await;
    assert_eq!(found.responses[0].partitions[0].high_watermark, 1);
    world.end().await;
}
