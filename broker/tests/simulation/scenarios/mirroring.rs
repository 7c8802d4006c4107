//! Topic settings, as MirrorMaker 2 copies them from Kafka and back.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError::InvalidConfig;

use crate::client::Isolation::Committed;
use crate::client::{BROKER_RESOURCE, TOPIC_RESOURCE};
use crate::world::{Setup, Sim, pass, simulate};

const INT_MAX: &str = "2147483647";
const LONG_MAX: &str = "9223372036854775807";
const TIERED: &str = "remote.storage.enable";

/// The settings that both Kafka 3.9 and 4 have, each with the ends of its range in either.
const COMMON: &[(&str, [&str; 2])] = &[
    ("cleanup.policy", ["", "compact,delete"]),
    ("compression.gzip.level", ["-1", "9"]),
    ("compression.lz4.level", ["1", "17"]),
    ("compression.type", ["uncompressed", "producer"]),
    ("compression.zstd.level", ["-131072", "22"]),
    ("delete.retention.ms", ["0", LONG_MAX]),
    ("file.delete.delay.ms", ["0", LONG_MAX]),
    ("flush.messages", ["1", LONG_MAX]),
    ("flush.ms", ["0", LONG_MAX]),
    ("follower.replication.throttled.replicas", ["", "*"]),
    ("index.interval.bytes", ["0", INT_MAX]),
    ("leader.replication.throttled.replicas", ["0:0", "0:1,1:99999999999"]),
    ("local.retention.bytes", ["-2", LONG_MAX]),
    ("local.retention.ms", ["-2", LONG_MAX]),
    ("max.compaction.lag.ms", ["1", LONG_MAX]),
    ("max.message.bytes", ["0", INT_MAX]),
    ("message.timestamp.after.max.ms", ["0", LONG_MAX]),
    ("message.timestamp.before.max.ms", ["0", LONG_MAX]),
    ("message.timestamp.type", ["LogAppendTime", "CreateTime"]),
    ("min.cleanable.dirty.ratio", ["0.0", "1.0"]),
    ("min.compaction.lag.ms", ["0", LONG_MAX]),
    ("min.insync.replicas", ["1", INT_MAX]),
    ("preallocate", ["false", "true"]),
    ("remote.log.copy.disable", ["false", "true"]),
    ("remote.log.delete.on.disable", ["false", "true"]),
    (TIERED, ["false", "true"]),
    ("retention.bytes", ["-9223372036854775808", LONG_MAX]),
    ("retention.ms", ["-1", LONG_MAX]),
    ("segment.bytes", ["14", INT_MAX]),
    ("segment.index.bytes", ["4", INT_MAX]),
    ("segment.jitter.ms", ["0", LONG_MAX]),
    ("segment.ms", ["1", LONG_MAX]),
    ("unclean.leader.election.enable", ["false", "true"]),
];
const OF_SOME_RELEASES: &[(&str, [&str; 2])] = &[
    ("internal.segment.bytes", ["-2147483648", INT_MAX]),
    ("message.downconversion.enable", ["false", "true"]),
    ("message.format.version", ["0.8.0", "3.9.1-SNAPSHOT"]),
    ("message.timestamp.difference.max.ms", ["0", LONG_MAX]),
];

/// What MirrorMaker sets on its target. It skips what is read-only or from the broker's file (source 4), and
/// deletes the defaults (source 5), so Kafka must know their names too.
async fn mirrored(sim: &Sim, topic: &str) -> BTreeMap<String, String> {
    let mut configs = sim.configs(1, (TOPIC_RESOURCE, topic), None).await.unwrap();
    configs.retain(|it| !it.read_only && it.config_source != 4);
    for config in &configs {
        assert!(COMMON.iter().any(|it| it.0 == &*config.name), "Kafka does not know {:?}", config.name);
    }
    let set = configs.into_iter().filter(|it| it.config_source != 5);
    set.map(|it| (it.name.to_string(), it.value.unwrap().to_string())).collect()
}

fn map(settings: &[(&str, &str)]) -> BTreeMap<String, String> {
    settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn topics_work_with_the_extremes_of_every_setting_and_are_mirrored_back() {
    for setup in [Setup::single(), Setup::stateless(), Setup::cluster(3).with_store()] {
        simulate(setup, async |sim| {
            for (end, topic) in ["least", "greatest"].into_iter().enumerate() {
                let mut settings =
                    Vec::from_iter(COMMON.iter().chain(OF_SOME_RELEASES).map(|it| (it.0, it.1[end])));
                sim.create_topic(topic, 1, &settings).await;
                let edits = Vec::from_iter(settings.iter().map(|it| (it.0, Some(it.1))));
                sim.edit(1, (TOPIC_RESOURCE, topic), &edits).await.unwrap();
                settings.truncate(COMMON.len());
                settings.retain(|it| ![(TIERED, "true"), ("segment.bytes", "14")].contains(it));
                assert_eq!(mirrored(&sim, topic).await, map(&settings));
            }
            sim.set_config(1, "least", "max.message.bytes", "1000").await.unwrap();
            for topic in ["least", "greatest"] {
                sim.produce(topic, 0, &["a=1", "b=2"]).await;
            }
            pass(70_000).await;
            sim.restart(1).await;
            for topic in ["least", "greatest"] {
                assert_eq!(sim.read(topic, 0, Committed).await, ["a=1", "b=2"]);
            }
        });
    }
}

#[test]
fn without_a_store_a_tiered_topic_keeps_all_its_records_on_disk() {
    simulate(Setup::single(), async |sim| {
        let settings = [(TIERED, "true"), ("local.retention.ms", "1"), ("segment.ms", "100")];
        sim.create_topic("t", 1, &settings).await;
        sim.produce("t", 0, &["kept"]).await;
        // The periodic copy also deletes the settings that have their defaults in another product.
        let edits = [(TIERED, Some("true")), ("vendor.setting", None), ("retention.ms", Some("-1"))];
        sim.edit(1, (TOPIC_RESOURCE, "t"), &edits).await.unwrap();
        assert_eq!(sim.set_config(1, "t", "vendor.setting", "1").await, Err(InvalidConfig));
        pass(70_000).await;
        sim.restart(1).await;
        assert_eq!(sim.read("t", 0, Committed).await, ["kept"]);
        assert_eq!(sim.config(1, "t", TIERED).await.unwrap(), "false");
        assert_eq!(sim.config(1, "t", "retention.ms").await.unwrap(), "-1");
    });
}

#[test]
fn storage_settings_are_not_mirrored_and_can_still_be_changed() {
    let setup =
        Setup::single().with_store().with(|it| it.topic_defaults.set("storage.mode", "diskless").unwrap());
    simulate(setup, async |sim| {
        let portable = [("cleanup.policy", "compact"), ("retention.ms", "-1")];
        sim.create_topic("t", 1, &portable).await;
        sim.edit(1, (BROKER_RESOURCE, ""), &[("log.remote.storage.batch.size", Some("9000"))]).await.unwrap();
        sim.set_config(1, "t", "remote.storage.upload.parallelism", "2").await.unwrap();
        sim.set_config(1, "t", "compression.gzip.level", "0").await.unwrap();
        sim.await_mode("t", "diskless").await;
        assert_eq!(mirrored(&sim, "t").await, map(&portable));
        for mode in ["hybrid", "local"] {
            sim.set_config(1, "t", "storage.mode", mode).await.unwrap();
            assert_eq!(mirrored(&sim, "t").await, map(&portable));
            sim.await_mode("t", mode).await;
        }
    });
}
