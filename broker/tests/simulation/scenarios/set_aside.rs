//! A quorum that is rebuilt from old metadata destroys nothing that it has forgotten.

use thalweg_broker::cluster::{ClusterOperation, recover_quorum_with_topics};

use crate::client::Isolation::Committed;
use crate::client::retry;
use crate::world::{Setup, Sim, pass, simulate, store, until};

const TOPICS: [&str; 2] = ["local", "diskless"];

fn setup() -> Setup {
    Setup::cluster(3).with_store().with(|it| {
        let tier = &mut it.broker.tier;
        (tier.upload_age_max_ms, tier.check_interval_ms, tier.gc_grace_ms) = (500, 1000, 1000);
    })
}

fn has(sim: &Sim, node: i32, prefix: &str) -> bool {
    sim.on_node(node, |broker| broker.log.partitions().iter().any(|it| it.name().starts_with(prefix)))
}

fn is_in_segments(text: &str) -> bool {
    store::holding(text).iter().any(|name| name.contains("segment/"))
}

async fn rebuild(sim: &Sim, node: i32, topics: &[&str]) -> Result<(), String> {
    sim.nodes().for_each(|node| sim.kill(node));
    let topics = Vec::from_iter(topics.iter().map(ToString::to_string));
    let rebuilding = sim.offline(node, async move |it| recover_quorum_with_topics(&it.broker, &topics));
    rebuilding.await.map_err(|error| error.to_string())?;
    sim.start(node).await;
    for other in sim.nodes().filter(|it| *it != node) {
        assert!(sim.try_start(other).await.unwrap_err().contains("start this node again"));
        sim.start(other).await;
    }
    sim.healthy().await;
    Ok(())
}

/// Rebuilds the quorum on a node that was down when the topics were created.
async fn forget_topics(sim: &Sim) {
    sim.stop(3).await;
    for mode in TOPICS {
        sim.create_topic(mode, 1, &[("storage.mode", mode)]).await;
        sim.produce(mode, 0, &["forgotten"]).await;
    }
    until("the record is merged", async || is_in_segments("forgotten")).await;
    // Until the manifest names it, the segment is garbage, and the record is kept in its WAL object.
    pass(1000).await;
    rebuild(sim, 3, &[]).await.unwrap();
    assert!(sim.metadata(1, "local").await.is_err());
    // The mode's maintenance runs only while it has a topic.
    sim.create_topic("other", 1, &[("storage.mode", "diskless")]).await;
    pass(5000).await;
    assert!(has(sim, 1, "topics/local/") && has(sim, 1, "set-aside/") && is_in_segments("forgotten"));
}

async fn await_deletion(sim: &Sim) {
    let is_free = |node| !has(sim, node, "topics/local/") && !has(sim, node, "set-aside/");
    until("all is deleted", async || sim.nodes().all(is_free) && !is_in_segments("forgotten")).await;
}

#[test]
fn forgotten_topics_can_be_restored() {
    simulate(setup(), async |sim| {
        forget_topics(&sim).await;
        assert!(rebuild(&sim, 1, &["unknown"]).await.unwrap_err().contains("not in the metadata"));
        rebuild(&sim, 1, &TOPICS).await.unwrap();
        sim.operate(2, &ClusterOperation::DiscardSetAside).await.unwrap();
        until("the old logs are deleted", async || sim.nodes().all(|it| !has(&sim, it, "set-aside/"))).await;
        for topic in TOPICS {
            sim.produce(topic, 0, &["more"]).await;
        }
        sim.restart(1).await;
        for topic in TOPICS {
            assert_eq!(sim.read(topic, 0, Committed).await, ["forgotten", "more"]);
        }
    });
}

#[test]
fn forgotten_topics_go_after_a_week_and_deleted_ones_at_once() {
    simulate(setup(), async |sim| {
        forget_topics(&sim).await;
        let id = sim.create_topic_at(1, "doomed", 1, &[("remote.storage.enable", "true")]).await.unwrap();
        sim.produce("doomed", 0, &["unwanted"]).await;
        until("the record is uploaded", async || is_in_segments("unwanted")).await;
        sim.skip_hours(6 * 24).await;
        sim.kill(1);
        retry(async || sim.delete_topic(2, id).await).await.unwrap();
        sim.shift_clock(1, 30 * 86_400_000);
        sim.start(1).await;
        until("the topic is gone", async || !has(&sim, 1, "topics/doomed/") && !is_in_segments("unwanted"))
            .await;
        pass(2000).await;
        assert!(has(&sim, 1, "topics/local/") && is_in_segments("forgotten"));
        sim.shift_clock(1, -30 * 86_400_000);
        sim.skip_hours(25).await;
        await_deletion(&sim).await;
    });
}
