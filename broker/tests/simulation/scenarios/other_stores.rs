//! A cluster's object store is mistyped, copied, added, moved or replaced.

use crate::client::Isolation::Committed;
use crate::world::{Setup, Sim, begin_store, network, pass, simulate, store};

const DISKLESS: &[(&str, &str)] = &[("storage.mode", "diskless")];

fn cluster() -> Setup {
    Setup::cluster(3).with_store().with(|it| it.broker.tier.upload_age_max_ms = 1000)
}

fn at(url: &str) -> impl FnOnce(&mut Setup) {
    move |it| it.broker.store.url = Some(url.to_owned())
}

async fn write(sim: &Sim, topic: &str, value: &str) {
    for partition in 0..3 {
        sim.produce(topic, partition, &[value]).await;
    }
}

async fn expect(sim: &Sim, topic: &str, values: &[&str]) {
    for partition in 0..3 {
        assert_eq!(sim.read(topic, partition, Committed).await, values, "{topic}/{partition}");
    }
}

#[test]
fn a_node_with_an_empty_a_copied_or_no_store_is_refused_and_writes_nothing() {
    simulate(cluster(), async |sim| {
        sim.create_topic("t", 3, DISKLESS).await;
        for is_new in [false, true] {
            for (url, reason) in
                [("empty:", "lacks the object"), ("copy:", "is a copy"), ("", "set store.url")]
            {
                sim.kill(3);
                if is_new {
                    sim.wipe(3);
                }
                store::copy_to("copy:");
                let creates = store::creates_elsewhere();
                sim.launch_with(3, |it| it.broker.store.url = (!url.is_empty()).then(|| url.to_owned()));
                sim.refused(3, reason).await;
                write(&sim, "t", "kept").await;
                assert_eq!(store::creates_elsewhere(), creates);
            }
            sim.restart(3).await;
            sim.healthy().await;
        }
        sim.unanimous().await;
        expect(&sim, "t", &["kept"; 6]).await;
    });
}

#[test]
fn a_store_that_was_down_at_the_start_is_verified_when_it_responds() {
    simulate(cluster(), async |sim| {
        sim.create_topic("local", 3, &[]).await;
        sim.create_topic("t", 3, DISKLESS).await;
        store::alias("proxy:");
        sim.kill(3);
        sim.launch_with(3, at("proxy:"));
        sim.healthy().await;
        write(&sim, "t", "before").await;
        pass(3000).await;

        sim.cut_store();
        sim.nodes().for_each(|node| sim.kill(node));
        store::lose("proxy:");
        let creates = store::creates_elsewhere();
        (1..=2).for_each(|node| sim.launch(node));
        sim.launch_with(3, at("proxy:"));
        sim.healthy().await;
        write(&sim, "local", "served").await;
        network::heal();
        sim.reported(3, "cannot use the store").await;
        write(&sim, "t", "after").await;
        expect(&sim, "t", &["before", "after"]).await;
        assert_eq!(store::creates_elsewhere(), creates);
    });
}

#[test]
fn a_store_is_added_gets_another_url_and_is_moved() {
    simulate(Setup::cluster(3), async |sim| {
        store::alias("alias:");
        for (url, node) in [store::URL, "alias:"].into_iter().flat_map(|url| [(url, 1), (url, 2), (url, 3)]) {
            sim.stop(node).await;
            sim.launch_with(node, at(url));
            sim.healthy().await;
            if url == store::URL {
                assert_eq!(sim.create_topic_at(1, "t", 3, DISKLESS).await.is_ok(), node == 3);
            }
        }
        write(&sim, "t", "before").await;

        sim.nodes().for_each(|node| sim.kill(node));
        pass(1000).await;
        store::copy_to("moved:");
        at("moved:")(&mut sim.setup.borrow_mut());
        (1..=2).for_each(|node| sim.launch(node));
        write(&sim, "t", "after").await;
        sim.launch_with(3, at("alias:"));
        sim.refused(3, "lacks the object").await;
        sim.restart(3).await;
        sim.healthy().await;
        expect(&sim, "t", &["before", "after"]).await;
    });
}

/// The steps of "Replace a cluster's store" in the manual. Node 3 misses step 2 at first.
#[test]
fn a_lost_store_is_replaced() {
    // A hybrid partition has on disk only what its present leader has written.
    simulate(cluster().with(|it| it.cluster.prefer_leaders = false), async |sim| {
        let kept = [("local", "segment.ms", "9000"), ("tiered", "remote.storage.enable", "true")];
        for (topic, key, value) in kept.into_iter().chain([("diskless", "storage.mode", "diskless")]) {
            sim.create_topic(topic, 3, &[(key, value)]).await;
            write(&sim, topic, "before").await;
        }
        sim.create_topic("hybrid", 3, &[("storage.mode", "hybrid")]).await;
        for partition in 0..3 {
            sim.reassign(1, "hybrid", partition, &[1, 2]).await.unwrap();
        }
        write(&sim, "hybrid", "before").await;
        sim.delete_records("diskless", 0, 1).await.unwrap();
        pass(3000).await;

        sim.nodes().for_each(|node| sim.kill(node));
        assert!(sim.offline(1, begin_store).await.unwrap_err().contains("present store"));
        store::lose(store::URL);
        at("new:")(&mut sim.setup.borrow_mut());
        for node in [1, 2, 2] {
            sim.offline(node, begin_store).await.unwrap();
        }
        sim.nodes().for_each(|node| sim.launch(node));
        sim.refused(3, "run `thalweg tier begin` (step 2").await;
        sim.stop(3).await;
        sim.offline(3, begin_store).await.unwrap();
        sim.start(3).await;
        sim.healthy().await;

        for topic in ["local", "tiered", "hybrid", "diskless"] {
            write(&sim, topic, "after").await;
        }
        sim.restart_all().await;
        expect(&sim, "local", &["before", "after"]).await;
        pass(4000).await;
        sim.nodes().for_each(|node| sim.kill(node));
        // A recovered cluster has terms of its own.
        sim.setup.borrow_mut().cluster.lag_max_ms += 1;
        let successor = sim.recover().await;
        for topic in ["tiered", "hybrid"] {
            expect(&successor, topic, &["before", "after"]).await;
        }
        expect(&successor, "diskless", &["after"]).await;
    });
}

#[test]
fn a_copy_in_which_records_were_deleted_trims_no_replica() {
    simulate(cluster(), async |sim| {
        sim.create_topic("t", 1, &[("remote.storage.enable", "true")]).await;
        sim.produce("t", 0, &["kept"]).await;
        pass(3000).await;
        sim.nodes().for_each(|node| sim.kill(node));
        pass(1000).await;
        let disks = Vec::from_iter(sim.nodes().map(|node| (node, sim.disk(node).snapshot())));
        store::copy_to("drill:");
        sim.nodes().for_each(|node| sim.launch_with(node, at("drill:")));
        sim.delete_records("t", 0, 1).await.unwrap();
        pass(1000).await;
        for (node, disk) in &disks {
            sim.kill(*node);
            sim.restore(*node, disk);
        }

        (1..=2).for_each(|node| sim.launch(node));
        sim.end_offset("t", 0).await;
        sim.launch_with(3, at("drill:"));
        sim.refused(3, "is a copy").await;
        sim.stop(3).await;
        let local_start = async |it: Setup| {
            let engine = thalweg::Engine::open(it.broker.engine).unwrap();
            let replica = engine.partitions().into_iter().find(|it| it.name().starts_with("topics/t/"));
            let start = replica.unwrap().describe().await.unwrap().local_start;
            engine.close().unwrap();
            start.0
        };
        assert_eq!(sim.offline(3, local_start).await, 0);
        sim.start(3).await;
    });
}

#[test]
fn one_node_cannot_replace_the_store() {
    simulate(cluster(), async |sim| {
        sim.create_topic("t", 3, DISKLESS).await;
        write(&sim, "t", "kept").await;
        sim.nodes().for_each(|node| sim.kill(node));
        let right = sim.setup.replace(cluster().with(at("new:")));
        sim.offline(1, begin_store).await.unwrap();
        sim.launch(1);
        sim.setup.replace(right);
        (2..=3).for_each(|node| sim.launch(node));
        sim.refused(1, "has not given up its store").await;
        sim.restart(1).await;
        sim.healthy().await;
        expect(&sim, "t", &["kept"]).await;
    });
}

#[test]
fn a_node_refuses_a_store_without_conditional_create() {
    simulate(cluster(), async |sim| {
        store::ignore_conditions();
        sim.kill(3);
        sim.launch(3);
        sim.refused(3, "conditional create").await;
    });
}
