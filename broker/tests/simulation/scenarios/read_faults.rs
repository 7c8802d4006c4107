//! A broker tells corruption from a read that fails for a while.

use kafka_protocol::ResponseError::{CorruptMessage, KafkaStorageError};
use rustix::io::Errno;
use thalweg::Log;

use crate::client::Isolation::Committed;
use crate::client::Result;
use crate::scenarios::replicas::create_on;
use crate::world::{Setup, Sim, pass, simulate};

const SETTINGS: &[(&str, &str)] = &[("segment.ms", "1000")];
const RECORD: &str = "the record";

/// Writes a record, and restarts the nodes so that it is only in a segment.
async fn write_cold(sim: &Sim, nodes: &[i32]) {
    sim.produce("t", 0, &[RECORD]).await;
    pass(3000).await;
    for node in nodes {
        sim.restart(*node).await;
        sim.healthy().await;
    }
    pass(3000).await;
}

async fn fetch(sim: &Sim, node: i32) -> Result<usize> {
    Ok(sim.fetch(node, ("t", 0), 0, Committed, 0).await?.records.len())
}

/// The corrupt files that the node has found, and its passing faults.
async fn faults(sim: &Sim, node: i32) -> (u64, u64) {
    let ask = |log: &Log| Vec::from_iter((0..log.shards()).map(|shard| log.stats(shard)));
    let (asked, mut sums) = (sim.on_node(node, |broker| ask(&broker.log)), (0, 0));
    pass(10).await;
    for stats in asked {
        let stats = stats.await.unwrap();
        sums = (sums.0 + stats.corruptions, sums.1 + stats.read_errors);
    }
    sums
}

#[test]
fn corruption_that_a_consumer_meets_is_reported() {
    simulate(Setup::single(), async |sim| {
        sim.create_topic("t", 1, SETTINGS).await;
        write_cold(&sim, &[1]).await;
        assert!(sim.disk(1).corrupt(".log", RECORD) > 0);
        for _ in 0..3 {
            assert_eq!(fetch(&sim, 1).await, Err(CorruptMessage));
            assert_eq!(faults(&sim, 1).await, (1, 0));
        }
    });
}

#[test]
fn a_leader_that_lacks_memory_keeps_its_replica() {
    simulate(Setup::cluster(3), async |sim| {
        create_on(&sim, &[2, 3], SETTINGS).await;
        write_cold(&sim, &[3, 2]).await;
        let leader = sim.leader("t", 0).await;
        let epoch = async || sim.metadata(1, "t").await.unwrap().partitions[0].leader_epoch;
        let before = epoch().await;
        assert!(sim.disk(leader).fail_reads(RECORD, Errno::NOMEM, u64::MAX) > 0);
        for _ in 0..3 {
            assert_eq!(fetch(&sim, leader).await, Err(KafkaStorageError));
        }
        sim.disk(leader).repair();
        pass(3000).await;
        assert_eq!((fetch(&sim, leader).await, epoch().await), (Ok(1), before));
        assert!(matches!(faults(&sim, leader).await, (0, 1..)));
    });
}

#[test]
fn a_leader_waits_out_a_failing_device_and_is_copied_again_for_a_bad_sector() {
    for times in [20, u64::MAX] {
        simulate(Setup::cluster(3), async move |sim| {
            create_on(&sim, &[2, 3], SETTINGS).await;
            write_cold(&sim, &[3, 2]).await;
            let leader = sim.leader("t", 0).await;
            assert!(sim.disk(leader).fail_reads(RECORD, Errno::IO, times) > 0);
            assert_eq!(sim.read("t", 0, Committed).await, [RECORD]);
            assert_eq!(faults(&sim, leader).await.0 > 0, times == u64::MAX);
            sim.healthy().await;
            sim.stop(5 - leader).await;
            assert_eq!(sim.read("t", 0, Committed).await, [RECORD]);
        });
    }
}
