//! The bucket is compressed once all nodes can read that, and consumers do not notice.

use thalweg_broker::broker::{Deployment, MemoryPlan};
use thalweg_remote::internal::tier::read_catalog;
use thalweg_remote::store::ObjectStore;

use crate::client::EARLIEST_LOCAL;
use crate::client::Isolation::Committed;
use crate::unpacked::unpacked;
use crate::world::{Setup, Sim, number_from_env, pass, run, simulate, store, until};

const MODES: [(&str, (&str, &str)); 3] = [
    ("tiered", ("remote.storage.enable", "true")),
    ("hybrid", ("storage.mode", "hybrid")),
    ("diskless", ("storage.mode", "diskless")),
];

/// For each segment that contains `text`, whether it has compressed units.
async fn are_compressed(text: &str) -> Vec<bool> {
    let mut found = Vec::new();
    for name in store::holding(text).iter().filter(|name| name.contains("segment/")) {
        let bytes = store::bucket().get(name).await.unwrap();
        found.push(unpacked(&bytes).len() > bytes.len());
    }
    found
}

#[test]
fn a_cluster_compresses_every_mode_from_feature_level_4_on() {
    run(number_from_env("THALWEG_SEED").unwrap_or(0), async || {
        let sim = Sim::new(Setup::cluster(3).with_store().with(|it| it.seeds = 3));
        sim.launch(1);
        sim.launch(2);
        sim.launch_with(3, |it| it.cluster.feature_level_max = Some(3));
        sim.healthy().await;
        for (topic, mode) in MODES {
            sim.create_topic(topic, 3, &[mode]).await;
        }
        let write = async |age: &str| {
            for (topic, index) in MODES.iter().flat_map(|it| (0..3).map(|index| (it.0, index))) {
                sim.produce(topic, index, &[format!("{age} {topic}~5001")]).await;
            }
            pass(15_000).await;
        };
        write("old").await;
        for (topic, _) in MODES {
            let found = are_compressed(&format!("old {topic}")).await;
            assert!(!found.is_empty() && !found.contains(&true), "{topic}: {found:?}");
        }
        for name in store::objects("").iter().filter(|name| name.contains("catalog/")) {
            assert_eq!(store::bucket().get(name).await.unwrap()[7], 2, "the last release must read {name}");
        }
        // The other nodes keep their partitions open while the level rises.
        sim.stop(3).await;
        sim.launch_with(3, |it| it.cluster.feature_level_max = None);
        until("the level has risen", async || sim.status(1).await.unwrap().feature_level == 4).await;
        pass(15_000).await;
        write("new").await;
        for (topic, _) in MODES {
            let found = are_compressed(&format!("new {topic}")).await;
            assert!(!found.is_empty() && !found.contains(&false), "{topic}: {found:?}");
            let both = ["old", "new"].map(|age| format!("{age} {topic}~5001"));
            assert_eq!(sim.read(topic, 0, Committed).await, both);
        }
    });
}

#[test]
fn a_broker_with_little_memory_serves_records_that_shrink_to_almost_nothing() {
    let setup = Setup::single().with_store().with(|it| {
        (it.broker.limits.requests_bytes_max, it.broker.limits.responses_bytes_max) = (3 << 20, 3 << 20);
        (it.broker.engine.limits.batch_bytes_max, it.broker.limits.partitions_max) = (3 << 20, 1000);
        it.broker = MemoryPlan::new(&it.broker, Deployment::Single, 128 << 20).config;
    });
    simulate(setup, async |sim| {
        let offloaded = [("segment.ms", "500"), ("local.retention.ms", "500")];
        let settings = [MODES[0].1, offloaded[0], offloaded[1], ("max.message.bytes", "9000000")];
        sim.create_topic("t", 1, &settings).await;
        let records = ["small", "a~40001", "b~40001", "large~2900001", "c~40001", "d~900001", "last"];
        for record in records {
            sim.produce("t", 0, &[record]).await;
        }
        let is_offloaded = async || sim.list_offset("t", 0, EARLIEST_LOCAL, Committed).await == 7;
        until("the records have left the disk", is_offloaded).await;
        sim.restart(1).await;
        let catalog = read_catalog(&store::bucket()).await.unwrap();
        let size =
            catalog.partitions.values().map(|it| it.size()).max_by_key(|it| it.unpacked_bytes).unwrap();
        assert!(size.unpacked_bytes > 1000 * size.bytes, "{size:?}");
        assert_eq!(sim.read("t", 0, Committed).await, records);
        assert_eq!(sim.fetch_memory_bytes(1), 0);
    });
}
