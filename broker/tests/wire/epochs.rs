//! Leader epochs after a recovery from the object store (KIP-320).

use std::path::Path;

use kafka_protocol::messages::OffsetForLeaderEpochRequest;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use thalweg::Engine;
use thalweg_broker::config::BrokerConfig;
use thalweg_broker::history::{Places, bring_metadata_home};
use thalweg_broker::topics::Settings;

use crate::client::{FETCH, PRODUCE, TOPIC, fetch, produce};
use crate::wire::configs::{THE_TOPIC, set};
use crate::wire::records::{append, found};
use crate::wire::topics::{about, list_offsets};
use crate::wire::world::{World, create, topic_name, until};

/// Loses the broker's disk, and starts another broker from its object store.
async fn recover(world: World, data_dir: &str) -> World {
    let mut config = world.config.clone();
    let dir = world.end().await;
    config.engine.data_dir = dir.path().join(data_dir);
    let engine = Engine::open(config.engine.clone()).unwrap();
    let Places { store, copy } = Places::open(&config).unwrap().unwrap();
    thalweg_remote::tier::recover(engine.log(), store.clone(), copy.clone(), |_, _| {}).await.unwrap();
    bring_metadata_home(engine.log(), store, copy).await.unwrap();
    engine.close().unwrap();
    World::serve(config, Settings::default(), dir).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_learns_where_a_recovered_log_diverged() {
    let with_store = |config: &mut BrokerConfig, dir: &Path| {
        std::fs::create_dir(dir.join("bucket")).unwrap();
        config.store.url = Some(format!("file://{}", dir.join("bucket").display()));
        config.tier.upload_age_max_ms = 100;
    };
    let mut world = World::start_with(with_store, Settings::default()).await;
    set(&mut world.client().await, THE_TOPIC, &[("remote.storage.enable", "true")]).await;
    for (offset, data_dir) in [(0, "second"), (1, "third")] {
        let mut client = world.client().await;
        assert_eq!(append(&mut client, &produce(b"uploaded"), PRODUCE).await, (0, offset));
        until("the upload", async || list_offsets(&mut client, -5).await.offset == offset).await;
        world = recover(world, data_dir).await;
    }
    for (offset, topic) in [(2, "before-restart"), (3, "after-restart")] {
        let mut client = world.client().await;
        assert_eq!(client.call(&create(topic, 3), 5).await.topics[0].error_code, 0);
        assert_eq!(append(&mut client, &produce(b"new"), PRODUCE).await, (0, offset));
        world = world.restart().await;
    }
    let mut client = world.client().await;
    let created = client.call(&about(&["before-restart", "after-restart"]), 12).await.topics;
    assert_eq!(Vec::from_iter(created.iter().map(|topic| topic.partitions.len())), [3, 3]);
    assert_eq!(client.call(&about(&[TOPIC]), 12).await.topics[0].partitions[0].leader_epoch, 2);
    for (epoch, end_offset) in [(0_i32, 1), (1, 2), (2, 4)] {
        // A read from the store may outlast a short wait, and the response is then empty.
        let request = fetch(epoch.into(), 1).with_max_wait_ms(20_000);
        assert_eq!(found(&mut client, &request).await[12..16], epoch.to_be_bytes());
        let partition =
            OffsetForLeaderPartition::default().with_current_leader_epoch(2).with_leader_epoch(epoch);
        let topic =
            OffsetForLeaderTopic::default().with_topic(topic_name(TOPIC)).with_partitions(vec![partition]);
        let response = client.call(&OffsetForLeaderEpochRequest::default().with_topics(vec![topic]), 4).await;
        let end = &response.topics[0].partitions[0];
        assert_eq!((end.leader_epoch, end.end_offset), (epoch, end_offset));
    }
    let mut stale = fetch(4, 1);
    stale.topics[0].partitions[0].current_leader_epoch = 1;
    assert_eq!(client.call(&stale, FETCH).await.responses[0].partitions[0].error_code, 74);
    world.end().await;
}
