//! Produce requests of one connection that are in flight together.

use kafka_protocol::messages::ProduceRequest;
use thalweg_broker::config::BrokerConfig;
use thalweg_broker::topics::Settings;

use crate::client::{FETCH, PRODUCE, fetch, frame, produce};
use crate::wire::world::{World, until};

/// A broker with a folder as its object store, and one default for its topics.
async fn with_store(key: &str, value: &str, adjust: fn(&mut BrokerConfig)) -> World {
    let defaults = Settings::new([(key.to_owned(), value.to_owned())]).unwrap();
    let configure = |config: &mut BrokerConfig, folder: &std::path::Path| {
        config.store.url = Some(format!("file://{}/bucket", folder.display()));
        adjust(config);
    };
    World::start_with(configure, defaults).await
}

#[tokio::test(flavor = "multi_thread")]
async fn more_small_requests_than_may_be_in_flight_are_all_stored_in_order() {
    const REQUESTS: usize = 3000;
    let world = with_store("storage.mode", "diskless", |it| it.limits.connection_bytes_max = 2 << 20).await;
    let mut client = world.client().await;
    client.send(&frame(&produce(b"small"), PRODUCE).repeat(REQUESTS)).await;
    for offset in 0..REQUESTS as i64 {
        let response = client.answer_to::<ProduceRequest>(PRODUCE).await;
        let partition = &response.responses[0].partition_responses[0];
        assert_eq!((partition.error_code, partition.base_offset), (0, offset));
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_throttled_producer_cannot_run_ahead_of_its_responses() {
    /// The broker delays each by a second, so no stall of this test lets all of them through.
    const REQUESTS: usize = 500;
    let world = with_store("remote.storage.enable", "true", |it| it.tier.backlog_bytes_max = 1).await;
    let bucket = world.config.engine.data_dir.with_file_name("bucket");
    // Uploads fail while a file stands where their folder belongs.
    until("uploads fail", async || {
        let _ = std::fs::remove_dir_all(bucket.join("segment"));
        std::fs::write(bucket.join("segment"), "").is_ok()
    })
    .await;
    let (mut client, request) = (world.client().await, produce(b"small"));
    until("it throttles", async || client.call(&request, PRODUCE).await.throttle_time_ms == 1000).await;
    client.send(&frame(&request, PRODUCE).repeat(REQUESTS)).await;
    let response = client.answer_to::<ProduceRequest>(PRODUCE).await;
    let first = response.responses[0].partition_responses[0].base_offset;
    let end =
        world.client().await.call(&fetch(first, 1), FETCH).await.responses[0].partitions[0].high_watermark;
    assert!((first + 1..first + REQUESTS as i64).contains(&end), "{first}..{end} were stored");
    std::fs::remove_file(bucket.join("segment")).unwrap();
    drop(client);
    world.end().await;
}
