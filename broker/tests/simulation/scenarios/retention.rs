//! The bucket follows a topic's present retention, whatever it was when the records were uploaded.

use kafka_protocol::ResponseError::OffsetOutOfRange;
use thalweg_remote::store::Operation;

use crate::client::Isolation::Committed;
use crate::client::retry;
use crate::world::{Setup, Sim, network, pass, simulate, store, until};

const TIERED: &str = "remote.storage.enable";

fn with_frequent_passes(setup: Setup) -> Setup {
    setup.with_store().with(|it| {
        let tier = &mut it.broker.tier;
        (tier.upload_age_max_ms, tier.check_interval_ms) = (500, 1000);
    })
}

/// Creates a topic with one record, and waits until only the bucket has that.
async fn upload(sim: &Sim, topic: &str, storage: (&str, &str), retention_ms: &str) {
    let settings = [storage, ("retention.ms", retention_ms), ("local.retention.ms", "500")];
    sim.create_topic(topic, 1, &settings).await;
    sim.produce(topic, 0, &["uploaded"]).await;
    pass(4000).await;
}

async fn set(sim: &Sim, topic: &str, key: &str, value: &str) {
    retry(async || sim.set_config(1, topic, key, value).await).await.unwrap();
}

#[test]
fn a_new_retention_holds_after_tiering_is_turned_off() {
    for setup in [Setup::single(), Setup::cluster(3)] {
        simulate(with_frequent_passes(setup), async |sim| {
            for (topic, before, after) in [("longer", "10000", "-1"), ("shorter", "-1", "1000")] {
                upload(&sim, topic, (TIERED, "true"), before).await;
                set(&sim, topic, TIERED, "false").await;
                set(&sim, topic, "retention.ms", after).await;
            }
            until("the record has expired", async || sim.start_offset("shorter", 0).await == 1).await;
            pass(5000).await;
            sim.restart(sim.leader("longer", 0).await).await;
            pass(3000).await;
            assert_eq!(sim.read("longer", 0, Committed).await, ["uploaded"]);
        });
    }
}

#[test]
fn a_retention_that_is_raised_in_an_outage_holds_before_the_partition_opens() {
    for mode in ["hybrid", "diskless"] {
        simulate(with_frequent_passes(Setup::single()), async move |sim| {
            upload(&sim, "t", ("storage.mode", mode), "30000").await;
            sim.cut_store();
            sim.restart(1).await;
            set(&sim, "t", "retention.ms", "-1").await;
            pass(30_000).await;
            // Maintenance resumes long before the object WAL has been replayed.
            store::set_slow_listing("wal/", 4000);
            network::heal();
            assert_eq!(sim.read("t", 0, Committed).await, ["uploaded"]);
        });
    }
}

#[test]
fn the_earliest_offset_is_never_one_that_a_fetch_has_refused() {
    simulate(with_frequent_passes(Setup::cluster(3)), async |sim| {
        let diskless = ("storage.mode", "diskless");
        sim.create_topic("t", 3, &[diskless]).await;
        for partition in 0..3 {
            sim.produce("t", partition, &["uploaded"]).await;
        }
        pass(2000).await;
        // Only the bucket has the records afterwards.
        for node in 1..=3 {
            sim.restart(node).await;
        }
        // This delays the periodic check of the remote manifest, after which the engine learns of a trim.
        store::set_delay_ms(Operation::Info, 800);
        set(&sim, "t", "retention.ms", "1000").await;
        let mut others = (0..50).map(|number| format!("other-{number}"));
        let mut refused = 0;
        while refused < 3 {
            // A node reads the remote manifest when it opens a partition.
            sim.create_topic(&others.next().expect("the records expire"), 3, &[diskless]).await;
            refused = 0;
            for partition in 0..3 {
                let leader = sim.leader("t", partition).await;
                if matches!(sim.fetch(leader, ("t", partition), 0, Committed, 0).await, Err(OffsetOutOfRange))
                {
                    assert_eq!(sim.start_offset("t", partition).await, 1);
                    refused += 1;
                }
            }
        }
    });
}
