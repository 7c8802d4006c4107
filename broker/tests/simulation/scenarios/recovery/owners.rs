//! A bucket has one owner.

use thalweg_broker::history::RecoveryError;
use thalweg_remote::store::ObjectStore;
use tokio::task::spawn_local;

use super::*;
use crate::client::Producer;
use crate::world::{network, store, try_recover};

async fn assert_fenced(sim: &Sim) {
    for node in sim.nodes() {
        let error = sim.exited(node).await.unwrap_err();
        assert!(error.contains("fenced"), "{error}");
    }
}

#[test]
fn a_running_owner_exits_and_its_successor_has_all_that_it_committed() {
    single_and_cluster(async |old| {
        create_topics(&old).await;
        let writers = ["hybrid", "diskless"].map(|topic| {
            let client = old.new_client();
            spawn_local(async move {
                let (leader, mut sent) = (client.leader(topic, 0).await, Vec::new());
                loop {
                    let record = sent.len().to_string();
                    match client.send_to(leader, &Producer::plain(&client).batch(topic, 0, &[&record])).await
                    {
                        Ok(_) => sent.push(record),
                        Err(_) => return (topic, sent),
                    }
                }
            })
        });
        pass(1000).await;
        let new = old.recover().await;
        for node in old.nodes() {
            assert!(old.send_to(node, &Producer::plain(&old).batch("tiered", 0, &["lost"])).await.is_err());
        }
        assert_fenced(&old).await;
        for writer in writers {
            let (topic, sent) = writer.await.unwrap();
            assert!(sent.len() > 3 && new.read(topic, 0, Committed).await.starts_with(&sent), "{topic}");
        }
        old.nodes().for_each(|node| old.launch(node));
        assert_fenced(&old).await;
    });
}

#[test]
fn an_owner_that_was_cut_off_commits_and_deletes_nothing() {
    for (setup, restarts) in [(single(), false), (single(), true), (cluster(), false), (cluster(), true)] {
        let setup = setup.with(|it| {
            (it.broker.tier.check_interval_ms, it.broker.tier.gc_grace_ms) = (500, 0);
            (it.broker.store.requests.timeout_ms, it.broker.store.requests.deadline_ms) = (2000, 5000);
        });
        simulate(setup, async move |old| {
            old.create_topic("known", 3, DISKLESS).await;
            old.produce("known", 0, &["before"]).await;
            pass(2000).await;
            old.cut_store();
            let new = old.recover().await;
            new.create_topic("later", 1, DISKLESS).await;
            new.produce("later", 0, &["after"]).await;
            if restarts {
                restart_all(&old).await;
            }
            for (topic, settings) in [("hybrid", HYBRID), ("diskless", DISKLESS)] {
                let _ = old.create_topic_at(1, topic, 1, settings).await;
            }
            upload().await;
            let writes = ["known", "hybrid", "diskless"].map(|topic| {
                let mut producer = Producer::plain(&old.new_client());
                spawn_local(async move { producer.send(topic, 0, &["stale"]).await.unwrap_err() })
            });
            network::heal();
            assert_fenced(&old).await;
            writes.iter().for_each(|write| write.abort());
            restart_all(&new).await;
            assert_eq!([visible(&new, "known").await, visible(&new, "later").await], ["before", "after"]);
        });
    }
}

#[test]
fn each_kind_of_broker_refuses_the_bucket_of_another() {
    for (owner, others) in [
        (Setup::stateless(), vec![(single(), "stateless"), (cluster(), "stateless")]),
        (single(), vec![(Setup::stateless(), "data directory"), (single(), "fenced"), (cluster(), "fenced")]),
        (
            cluster(),
            vec![(Setup::stateless(), "data directory"), (single(), "fenced"), (cluster(), "fenced")],
        ),
    ] {
        simulate(owner, async |sim| {
            sim.create_topic("t", 1, DISKLESS).await;
            sim.produce("t", 0, &["kept"]).await;
            kill_all(&sim);
            pass(1000).await;
            let objects = store::objects("");
            for (setup, reason) in others {
                let other = Sim::new(setup.with(|it| it.broker.store.requests.deadline_ms = 60_000));
                other.init().await;
                other.cut_store();
                assert!(other.try_start(1).await.is_err(), "it cannot know whose the bucket is");
                network::heal();
                let error = other.try_start(1).await.unwrap_err();
                assert!(error.contains(reason), "{error}");
            }
            assert_eq!(store::objects(""), objects);
            restart_all(&sim).await;
            assert_eq!(visible(&sim, "t").await, "kept");
        });
    }
}

#[test]
fn a_paused_owner_acknowledges_nothing_when_it_resumes() {
    simulate(single(), async |old| {
        create_topics(&old).await;
        old.pause(1);
        let _new = old.recover().await;
        let writes = TOPICS.map(|(topic, _)| {
            let client = old.new_client();
            spawn_local(async move {
                client.send_to(1, &Producer::plain(&client).batch(topic, 0, &["a=1"])).await
            })
        });
        pass(100).await;
        old.resume(1);
        for write in writes {
            write.await.unwrap().unwrap_err();
        }
        assert_fenced(&old).await;
    });
}

#[test]
fn a_recovery_that_lacks_metadata_leaves_the_owner_running() {
    for is_missing in [false, true] {
        single_and_cluster(async move |old| {
            old.create_topic("t", 1, DISKLESS).await;
            old.create_acl(1, "only-in-the-metadata").await.unwrap();
            upload().await;
            assert_eq!(store::corrupt("only-in-the-metadata"), 1);
            for name in store::objects("segment/").iter().filter(|_| is_missing) {
                store::bucket().delete(name).await.unwrap();
            }
            let successor = Sim::new(old.setup.borrow().clone());
            let error = successor.offline(1, try_recover).await.unwrap_err();
            assert!(matches!(error, RecoveryError::MetadataLost(_)), "{error}");
            pass(5000).await;
            assert!(old.is_healthy().await);
            assert_eq!(old.produce("t", 0, &["a"]).await, 0);
        });
    }
}

#[test]
fn a_restored_broker_that_has_started_in_an_outage_exits_when_the_store_returns() {
    simulate(single(), async |sim| {
        sim.create_topic("t", 1, TIERED).await;
        upload().await;
        let old = sim.disk(1).snapshot();
        for _ in 0..3 {
            sim.produce("t", 0, &["stored"]).await;
            upload().await;
        }
        sim.kill(1);
        sim.restore(1, &old);
        sim.cut_store();
        sim.start(1).await;
        sim.produce("t", 0, &["reuses an offset"]).await;
        network::heal();
        let error = sim.exited(1).await.unwrap_err();
        assert!(error.contains("older copy"), "{error}");
    });
}
