//! No stored offset lies beyond the end of its recovered partition.

use kafka_protocol::ResponseError::UnknownMemberId;

use super::*;
use crate::client::{Member, Producer};
use crate::world::{network, until};

#[test]
fn committed_offsets_are_limited_to_the_end_for_good() {
    single_and_cluster(async |old| {
        create_topics(&old).await;
        for (topic, _) in TOPICS {
            old.produce(topic, 0, &["a=1", "b=2"]).await;
            old.commit_offset("behind", topic, 0, 1).await.unwrap();
            old.commit_offset("ahead", topic, 0, 4).await.unwrap();
        }
        upload().await;
        let new = lose_disks(&old).await;
        for (topic, _) in TOPICS {
            new.produce(topic, 0, &["c=3"; 5]).await;
        }
        restart_all(&new).await;
        for (topic, _) in TOPICS {
            let found = [
                new.committed_offset("behind", topic, 0).await,
                new.committed_offset("ahead", topic, 0).await,
            ];
            assert_eq!(found, if topic == "local" { [Ok(-1); 2] } else { [Ok(1), Ok(2)] }, "{topic}");
        }
    });
}

#[test]
fn an_earlier_delete_records_spares_the_records_that_reuse_its_offsets() {
    simulate(cluster(), async |old| {
        old.create_topic("local", 1, &[]).await;
        old.produce("local", 0, &["old"; 5]).await;
        old.delete_records("local", 0, 4).await.unwrap();
        upload().await;
        let new = lose_disks(&old).await;
        assert_eq!(new.produce("local", 0, &["a", "b"]).await, 0);
        restart_all(&new).await;
        assert_eq!(visible(&new, "local").await, "a b");
    });
}

#[test]
fn offsets_that_were_deleted_before_their_first_upload_are_not_reused() {
    single_and_cluster(async |old| {
        let (mut producer, mut batches) = (Producer::idempotent(&old).await, Vec::new());
        for topic in ["all", "some"] {
            old.create_topic(topic, 1, TIERED).await;
        }
        upload().await;
        for (topic, before) in [("all", 3), ("some", 2)] {
            let batch = producer.batch(topic, 0, &["a", "b", "c"]);
            assert_eq!(old.send(&batch).await, Ok(0));
            old.delete_records(topic, 0, before).await.unwrap();
            batches.push((topic, before, batch));
        }
        let new = lose_disks(&old).await;
        for (topic, before, batch) in batches {
            assert_eq!(new.start_offset(topic, 0).await, before, "{topic}");
            assert_eq!(new.send(&batch).await, Ok(0), "{topic}");
            assert_eq!(new.produce(topic, 0, &["d"]).await, 3, "{topic}");
        }
        assert_eq!([visible(&new, "all").await, visible(&new, "some").await], ["d", "c d"]);
    });
}

#[test]
fn a_delete_records_that_is_retried_at_a_new_leader_reaches_the_bucket() {
    simulate(cluster(), async |old| {
        old.create_topic("t", 1, TIERED).await;
        old.produce("t", 0, &["uploaded"]).await;
        upload().await;
        old.cut_store();
        old.produce("t", 0, &["a", "b"]).await;
        let leader = old.leader("t", 0).await;
        tokio::select! {
            deleted = old.delete_records("t", 0, 3) => panic!("it needs the store, but got {deleted:?}"),
            () = pass(2000) => old.kill(leader),
        }
        network::heal();
        upload().await;
        old.delete_records("t", 0, 3).await.unwrap();
        let new = lose_disks(&old).await;
        assert_eq!(new.produce("t", 0, &["c"]).await, 3);
        assert_eq!(visible(&new, "t").await, "c");
    });
}

async fn commit_as(member: &Member, sim: &Sim, offset: i64) -> crate::client::Result<()> {
    sim.commit_offset_at(1, (member.group, &member.id, member.generation), ("tiered", 0), offset).await
}

async fn join(member: &mut Member) {
    until("the member has its partition", async || {
        member.heartbeat().await.is_ok() && member.assigned == [0]
    })
    .await;
}

#[test]
fn a_member_that_runs_on_cannot_commit_its_old_position() {
    for is_classic in [true, false] {
        simulate(single(), async move |old| {
            create_topics(&old).await;
            old.produce("tiered", 0, &["kept"]).await;
            upload().await;
            let mut member = Member::new(&old, "group", is_classic, ("tiered", 1));
            join(&mut member).await;
            old.produce("tiered", 0, &["lost"; 4]).await;
            commit_as(&member, &old, 5).await.unwrap();
            upload_metadata(&old, "diskless").await;

            let new = lose_disks(&old).await;
            let mut member = member.moved_to(&new);
            assert_eq!(commit_as(&member, &new, 5).await, Err(UnknownMemberId));
            join(&mut member).await;
            assert_eq!(new.committed_offset("group", "tiered", 0).await, Ok(1));
        });
    }
}

async fn commit_to_two_topics(sim: &Sim) {
    for topic in ["kept", "recreated"] {
        sim.create_topic(topic, 1, DISKLESS).await;
        sim.produce(topic, 0, &["old"; 3]).await;
        sim.commit_offset("group", topic, 0, 2).await.unwrap();
    }
}

/// The group's partition is loaded as it was before the deletion, as after a failover that lost that write.
async fn recreate_one_and_check_offsets(old: &Sim) {
    upload().await;
    delete(old, "recreated").await;
    old.create_topic("recreated", 1, DISKLESS).await;
    old.produce("recreated", 0, &["new"; 3]).await;
    let new = lose_disks(old).await;
    assert_eq!(new.committed_offset("group", "recreated", 0).await, Ok(-1));
    assert_eq!(new.committed_offset("group", "kept", 0).await, Ok(2));
}

#[test]
fn a_recreated_topic_does_not_inherit_committed_offsets() {
    simulate(cluster(), async |old| {
        commit_to_two_topics(&old).await;
        recreate_one_and_check_offsets(&old).await;
    });
}

#[test]
fn a_recreated_topic_does_not_inherit_offsets_from_before_the_cluster() {
    simulate(single(), async |old| {
        commit_to_two_topics(&old).await;
        old.stop(1).await;
        old.setup.replace(cluster());
        old.bring_up().await;
        recreate_one_and_check_offsets(&old).await;
    });
}

#[test]
fn offsets_survive_a_loss_right_after_cluster_init() {
    simulate(single(), async |old| {
        old.create_topic("t", 1, DISKLESS).await;
        old.produce("t", 0, &["a"]).await;
        old.commit_offset("group", "t", 0, 1).await.unwrap();
        upload().await;
        old.stop(1).await;
        old.setup.replace(Setup::cluster(1).with_store());
        old.bring_up().await;
        old.produce("t", 0, &["b"]).await;
        let new = lose_disks(&lose_disks(&old).await).await;
        assert_eq!(new.committed_offset("group", "t", 0).await, Ok(1));
        assert_eq!(visible(&new, "t").await, "a b");
    });
}
