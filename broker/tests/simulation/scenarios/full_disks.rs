//! A topic can be deleted on full disks, which frees them.

use std::time::Duration;

use tokio::time::timeout;

use crate::client::Isolation::Committed;
use crate::client::retry;
use crate::world::{Setup, State, pass, simulate, until};

/// Unless the topic fills the disks by itself, another program takes their last bytes.
fn deletes_a_topic(setup: Setup, is_filled_by_topic: bool) {
    simulate(setup, async move |sim| {
        let id = sim.create_topic_at(1, "big", 1, &[]).await.unwrap();
        sim.create_topic("kept", 1, &[]).await;
        sim.produce("kept", 0, &["before"]).await;
        sim.nodes().for_each(|node| sim.disk(node).leave_free(28 << 20));
        sim.fill("big").await;
        for node in sim.nodes().filter(|_| !is_filled_by_topic) {
            sim.disk(node).repair();
            sim.disk(node).leave_free(0);
        }
        // More than the WAL's files hold.
        let mut commits = 0;
        while commits < 1000 {
            let committing = sim.commit_offset("group", "kept", 0, commits);
            let Ok(Ok(())) = timeout(Duration::from_secs(10), committing).await else { break };
            commits += 1;
            pass(25).await;
        }
        assert_eq!(commits == 1000, is_filled_by_topic, "{commits}");
        pass(20_000).await;
        sim.restart(1).await;

        retry(async || sim.delete_topic(1, id).await).await.unwrap();
        until("the disks have room", async || {
            sim.nodes().all(|it| sim.disk(it).files.free_bytes() > 8 << 20)
        })
        .await;
        sim.create_topic("next", 1, &[]).await;
        sim.produce("kept", 0, &["after"]).await;
        assert!(sim.nodes().all(|node| sim.state(node) == State::Serving));
        sim.restart(1).await;
        assert_eq!(sim.read("kept", 0, Committed).await, ["before", "after"]);
    });
}

#[test]
fn a_single_broker_deletes_the_topic_that_has_filled_its_disk() {
    deletes_a_topic(Setup::single(), true);
}

#[test]
fn a_single_broker_deletes_a_topic_without_a_free_byte() {
    deletes_a_topic(Setup::single(), false);
}

#[test]
fn a_cluster_deletes_the_topic_that_has_filled_its_disks() {
    deletes_a_topic(Setup::cluster(3), true);
}

#[test]
fn a_cluster_deletes_a_topic_without_a_free_byte() {
    deletes_a_topic(Setup::cluster(3), false);
}
