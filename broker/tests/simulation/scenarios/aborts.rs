//! A `read_committed` consumer learns the outcomes of long transactions without a read of their markers.

use thalweg_broker::planted::{Planted, plant};

use crate::client::Isolation::{self, Committed, Uncommitted};
use crate::client::{FetchSession, LATEST_TIERED, Producer, retry};
use crate::scenarios::replicas::create_on;
use crate::world::{Setup, Sim, pass, simulate, store, until};

/// What lies between the transactions' records and their markers.
const FILLER_BYTES: usize = 3_000_000;
const TIERED: (&str, &str) = ("remote.storage.enable", "true");
const DISKLESS: (&str, &str) = ("storage.mode", "diskless");

fn with_small_cache(setup: Setup) -> Setup {
    setup.with_store().with(|it| {
        let tier = &mut it.broker.tier;
        (tier.upload_age_max_ms, tier.cache_bytes, tier.check_interval_ms) = (500, 1 << 20, 600_000);
    })
}

fn settings(storage: (&'static str, &'static str)) -> [(&'static str, &'static str); 3] {
    [storage, ("segment.ms", "500"), ("local.retention.ms", "500")]
}

/// Offsets 0 to 3 get one transaction each, and the odd ones abort. Then everything leaves the disks.
async fn write(sim: &Sim) {
    let mut producers = Vec::new();
    for name in ["0", "1", "2", "3"] {
        let mut producer = Producer::transactional(sim, name).await;
        producer.send("t", 0, &[name]).await.unwrap();
        producers.push(producer);
    }
    let filler = Producer::plain(sim).batch("t", 0, &[format!("x~{}", FILLER_BYTES / 30)]);
    assert!(sim.pipeline(sim.leader("t", 0).await, &vec![filler; 30]).await.iter().all(Result::is_ok));
    for (offset, producer) in producers.iter_mut().enumerate() {
        if offset % 2 == 0 { producer.commit().await } else { producer.abort().await }.unwrap();
    }
    until("the markers are uploaded", async || sim.list_offset("t", 0, LATEST_TIERED, Committed).await == 37)
        .await;
    // An upload within a second of the last has no snapshot.
    pass(2000).await;
    let last = sim.produce("t", 0, &["last"]).await;
    until("all is uploaded", async || sim.list_offset("t", 0, LATEST_TIERED, Committed).await == last).await;
    pass(3000).await;
}

/// Reads the transactions one by one, from the leader or a follower. Returns the bytes that this downloads.
async fn replay(sim: &Sim, follower: Option<i32>, isolation: Isolation) -> usize {
    sim.stable("t", 0).await;
    let (node, before) = (follower.unwrap_or(sim.leader("t", 0).await), store::range_bytes());
    let rack = sim.setup_of(node).cluster.rack.unwrap();
    let (mut session, mut records) = (FetchSession::new(sim, node, &rack, isolation), Vec::new());
    (session.request.max_bytes, session.positions) = (1, [(("t", 0), 0)].into());
    until("the transactions are read", async || {
        let fetched = session.fetch(0).await.into_iter().flatten().flat_map(|(_, fetched)| fetched);
        records.extend(fetched.flat_map(|it| it.records).map(|(_, record)| record));
        session.positions[&("t", 0)] >= 4
    })
    .await;
    assert_eq!(records.concat(), if isolation == Committed { "02" } else { "0123" });
    pass(2000).await;
    store::range_bytes() - before
}

async fn check_indexed(sim: &Sim, follower: Option<i32>) {
    let bytes = replay(sim, follower, Committed).await;
    assert!(bytes < FILLER_BYTES / 3, "the replay downloads {bytes} B");
}

async fn restart_all(sim: &Sim) {
    sim.nodes().for_each(|node| sim.kill(node));
    sim.nodes().for_each(|node| sim.launch(node));
    sim.healthy().await;
}

#[test]
fn a_replay_downloads_as_much_at_either_isolation_level() {
    let hybrid = ("storage.mode", "hybrid");
    for (setup, storage) in
        [(Setup::single(), TIERED), (Setup::single(), hybrid), (Setup::stateless(), DISKLESS)]
    {
        simulate(with_small_cache(setup), async move |sim| {
            sim.create_topic("t", 1, &settings(storage)).await;
            write(&sim).await;
            sim.restart(1).await;
            let uncommitted = replay(&sim, None, Uncommitted).await;
            sim.restart(1).await;
            let committed = replay(&sim, None, Committed).await;
            assert!((1..FILLER_BYTES / 3).contains(&uncommitted), "{storage:?}: {uncommitted} B");
            assert!(10 * committed <= 12 * uncommitted, "{storage:?}: {committed} B and {uncommitted} B");
        });
    }
}

#[test]
fn the_index_reaches_a_new_follower_another_mode_and_a_successor() {
    simulate(with_small_cache(Setup::cluster(3)), async |sim| {
        create_on(&sim, &[1, 2], &settings(TIERED)).await;
        write(&sim).await;
        sim.reassign(1, "t", 0, &[1, 2, 3]).await.unwrap();
        sim.healthy().await;
        check_indexed(&sim, Some(2)).await;
        check_indexed(&sim, Some(3)).await;
        retry(async || sim.set_config(1, "t", DISKLESS.0, DISKLESS.1).await).await.unwrap();
        sim.await_mode("t", DISKLESS.1).await;
        sim.stop(sim.leader("t", 0).await).await;
        pass(1000).await;
        check_indexed(&sim, None).await;
        sim.nodes().for_each(|node| sim.cut_power(node));
        check_indexed(&sim.recover().await, None).await;
    });
}

/// The bucket has such snapshots from release 0.1.1.
#[test]
fn an_idle_partition_without_an_index_is_scanned_once() {
    simulate(with_small_cache(Setup::cluster(3)), async |sim| {
        plant(Some(Planted::NoAbortIndex));
        sim.create_topic("t", 1, &settings(DISKLESS)).await;
        write(&sim).await;
        plant(None);
        restart_all(&sim).await;
        pass(3000).await;
        let bytes = replay(&sim, None, Committed).await;
        assert!((FILLER_BYTES..2 * FILLER_BYTES).contains(&bytes), "the first replay downloads {bytes} B");
        restart_all(&sim).await;
        check_indexed(&sim, None).await;
    });
}
