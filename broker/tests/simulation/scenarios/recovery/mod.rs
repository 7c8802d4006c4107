//! Recovery from the bucket gives a consistent state, and fences the previous owner.

mod offsets;
mod owners;
mod topics;
mod transactions;

use crate::client::Isolation::Committed;
use crate::world::{Setup, Sim, pass, simulate};

type Settings = &'static [(&'static str, &'static str)];

const TIERED: Settings = &[("remote.storage.enable", "true")];
const HYBRID: Settings = &[("storage.mode", "hybrid")];
const DISKLESS: Settings = &[("storage.mode", "diskless")];
const TOPICS: [(&str, Settings); 5] = [
    ("local", &[]),
    ("tiered", TIERED),
    ("compacted", &[("remote.storage.enable", "true"), ("cleanup.policy", "compact")]),
    ("hybrid", HYBRID),
    ("diskless", DISKLESS),
];

fn single() -> Setup {
    Setup::single().with_store()
}

fn cluster() -> Setup {
    Setup::cluster(3).with_store()
}

fn single_and_cluster(scenario: impl AsyncFn(Sim) + Copy + Send + 'static) {
    simulate(single(), scenario);
    simulate(cluster(), scenario);
}

async fn create_topics(sim: &Sim) {
    for (name, settings) in TOPICS {
        sim.create_topic(name, 1, settings).await;
    }
}

/// Waits until the bucket has everything. What follows stays on disk for 10 seconds.
async fn upload() {
    pass(14_000).await;
}

/// Uploads the metadata log alone, as the deletion of a diskless topic does.
async fn upload_metadata(sim: &Sim, diskless: &str) {
    delete(sim, diskless).await;
    pass(700).await;
}

async fn delete(sim: &Sim, topic: &str) {
    sim.delete_topic(1, sim.metadata(1, topic).await.unwrap().topic_id).await.unwrap();
}

fn kill_all(sim: &Sim) {
    sim.nodes().for_each(|node| sim.kill(node));
}

async fn restart_all(sim: &Sim) {
    kill_all(sim);
    sim.nodes().for_each(|node| sim.launch(node));
    sim.healthy().await;
}

async fn lose_disks(sim: &Sim) -> Sim {
    kill_all(sim);
    sim.recover().await
}

/// The committed records of partition 0, once no transaction is open there.
async fn visible(sim: &Sim, topic: &str) -> String {
    sim.stable(topic, 0).await;
    sim.read(topic, 0, Committed).await.join(" ")
}
