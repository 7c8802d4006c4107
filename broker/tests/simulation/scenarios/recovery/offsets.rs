//! No stored offset lies beyond the end of its recovered partition.

use super::*;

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
