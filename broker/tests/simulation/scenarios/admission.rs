//! A node whose settings or listeners differ from its cluster's.

use kafka_protocol::messages::MetadataRequest;
use thalweg_broker::planted::{Planted, plant};

use crate::client::Isolation::Committed;
use crate::client::{LOGIN_PORT, PORT, Producer};
use crate::world::{Setup, Sim, State, number_from_env, pass, run, simulate, until};

fn short_retention(setup: &mut Setup) {
    setup.topic_defaults.set("retention.ms", "1").unwrap();
    setup.broker.groups.offsets_retention_ms = 1;
}

fn another_super_user(setup: &mut Setup) {
    setup.broker.security.super_users.push("User:other".into());
}

async fn roll(sim: &Sim, node: i32, change: impl FnOnce(&mut Setup)) {
    sim.stop(node).await;
    sim.launch_with(node, change);
    sim.healthy().await;
}

#[test]
fn a_node_follows_the_clusters_defaults_until_all_have_new_ones() {
    simulate(Setup::cluster(3), async |sim| {
        sim.create_topic("t", 3, &[("segment.ms", "1000")]).await;
        let groups = Vec::from_iter((0..9).map(|index| format!("group-{index}")));
        for partition in 0..3 {
            sim.produce("t", partition, &["kept"]).await;
        }
        for group in &groups {
            sim.commit_offset(group, "t", 0, 1).await.unwrap();
        }
        let change = |it: &mut Setup| {
            short_retention(it);
            it.topic_defaults.set("min.insync.replicas", "3").unwrap();
            (it.broker.topics.partitions, it.cluster.replication_factor) = (5, 1);
        };
        for node in [3, 2] {
            roll(&sim, node, change).await;
        }
        sim.reported(3, "topic_defaults.retention_ms is \"1\" here and unset in the cluster").await;
        pass(16_000).await;
        sim.skip_hours(1).await;
        pass(2000).await;
        for partition in 0..3 {
            assert_eq!(sim.read("t", partition, Committed).await, ["kept"]);
        }
        for group in &groups {
            assert_eq!(sim.committed_offset(group, "t", 0).await, Ok(1));
        }
        let shape = async |topic: &str| {
            sim.create_topic_at(3, topic, -1, &[]).await.unwrap();
            let partitions = sim.metadata(3, topic).await.unwrap().partitions;
            (partitions.len(), partitions[0].replica_nodes.len())
        };
        assert_eq!(shape("before").await, (1, 3));

        roll(&sim, 1, change).await;
        sim.unanimous().await;
        assert_eq!(shape("after").await, (5, 1));
        until("the record has expired", async || sim.start_offset("t", 0).await == 1).await;
        sim.stop(3).await;
        let (client, batch) =
            (sim.new_with_timeout(3000), Producer::plain(&sim).batch("t", 0, &["two copies"]));
        assert!(client.send_to(client.leader("t", 0).await, &batch).await.is_err());
    });
}

#[test]
fn other_security_settings_are_refused_unless_they_are_announced_or_on_all_nodes() {
    simulate(Setup::cluster(3), async |sim| {
        sim.create_topic("t", 3, &[]).await;
        let odd = sim.status(1).await.unwrap().controller.unwrap();
        sim.kill(odd);
        sim.launch_with(odd, |it| it.broker.security.authorization = false);
        sim.refused(odd, "cluster.changing=security.authorization").await;
        let other = odd % 3 + 1;
        until("another node controls", async || sim.status(other).await.unwrap().controller != Some(odd))
            .await;
        for partition in 0..3 {
            sim.produce("t", partition, &["served"]).await;
        }

        for node in [odd, other, other % 3 + 1] {
            roll(&sim, node, |it| {
                another_super_user(it);
                it.cluster.changing = vec!["security.super_users".into()];
            })
            .await;
        }
        sim.unanimous().await;
        sim.kill(1);
        sim.wipe(1);
        sim.launch(1);
        sim.refused(1, "security.super_users").await;
        sim.kill(1);
        sim.launch_with(1, another_super_user);
        sim.healthy().await;

        sim.restart_all().await;
        sim.unanimous().await;
    });
}

#[test]
fn a_majority_changes_settings_while_a_node_is_dead_but_no_failure_does() {
    simulate(Setup::cluster(3), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        for node in [1, 2] {
            roll(&sim, node, short_retention).await;
        }
        pass(1000).await;
        sim.kill(3);
        pass(5000).await;
        assert_eq!(sim.config(1, "t", "retention.ms").await.as_deref(), Ok("604800000"));

        let change = |it: &mut Setup| {
            another_super_user(it);
            it.topic_defaults.set("retention.ms", "-1").unwrap();
        };
        (1..=2).for_each(|node| sim.kill(node));
        (1..=2).for_each(|node| sim.launch_with(node, change));
        sim.produce("t", 0, &["served"]).await;
        let has_changed = async || sim.config(1, "t", "retention.ms").await.as_deref() == Ok("-1");
        until("the default has changed", has_changed).await;
        sim.launch(3);
        sim.refused(3, "restart the nodes [1, 2]").await;
    });
}

#[test]
fn a_single_node_changes_any_setting_by_a_restart() {
    run(0, async || {
        let sim = Sim::new(Setup::cluster(1));
        sim.init().await;
        sim.start(1).await;
        sim.setup.replace(Setup::cluster(1).with_store().with(another_super_user).with(short_retention));
        sim.restart(1).await;
        sim.create_topic("t", 1, &[("storage.mode", "diskless")]).await;
        sim.produce("t", 0, &["stored"]).await;
        assert_eq!(sim.config(1, "t", "retention.ms").await.as_deref(), Ok("1"));
    });
}

#[test]
fn nodes_that_differ_are_upgraded_and_keep_the_longest_retention() {
    run(0, async || {
        plant(Some(Planted::NoTerms));
        let sim = Sim::deploy(Setup::cluster(3)).await;
        sim.create_topic("t", 1, &[]).await;
        sim.nodes().for_each(|node| sim.kill(node));
        plant(None);
        for node in [1, 2] {
            sim.launch_with(node, short_retention);
        }
        sim.launch_with(3, another_super_user);
        sim.healthy().await;
        sim.reported(3, "runs with its own setting: security.super_users").await;
        roll(&sim, 3, another_super_user).await;
        sim.reported(3, "runs with its own setting: security.super_users").await;
        for node in sim.nodes() {
            assert_eq!(sim.config(node, "t", "retention.ms").await.as_deref(), Ok("604800000"));
        }
    });
}

#[test]
fn the_founder_does_not_outvote_the_other_seeds() {
    let mistakes: [fn(&mut Setup); 2] = [another_super_user, |it| it.broker.store.url = Some("typo:".into())];
    for mistake in mistakes {
        run(number_from_env("THALWEG_SEED").unwrap_or(0), async move || {
            let sim = Sim::new(Setup::cluster(3).with_store().with(|it| it.seeds = 3));
            sim.launch_with(1, mistake);
            (2..=3).for_each(|node| sim.launch(node));
            pass(15_000).await;
            assert_eq!(sim.state(1), State::Starting);
            sim.restart(1).await;
            sim.healthy().await;
            sim.unanimous().await;
        });
    }
}

#[test]
fn clients_stay_on_their_listener_whatever_its_position() {
    simulate(Setup::cluster(3), async |sim| {
        let changes: [fn(&mut Setup); 2] =
            [|it| it.broker.listeners.reverse(), |it| it.broker.listeners.truncate(1)];
        for change in changes {
            roll(&sim, 3, change).await;
            for node in sim.nodes() {
                let brokers = sim.call(node, &MetadataRequest::default(), 12).await.unwrap().brokers;
                assert_eq!(Vec::from_iter(brokers.iter().map(|it| it.port)), [i32::from(PORT); 3]);
            }
        }
        for node in [1, 2] {
            roll(&sim, node, changes[1]).await;
        }
        sim.stop(3).await;
        sim.launch_with(3, |it| it.broker.listeners.retain(|it| it.address.port() == LOGIN_PORT));
        sim.refused(3, "listeners is [\"SASL_PLAINTEXT\"] here").await;
    });
}
