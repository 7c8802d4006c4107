//! Topics that change shortly before the loss, or have lost objects.

use kafka_protocol::ResponseError::UnknownTopicOrPartition;
use kafka_protocol::messages::CreatePartitionsRequest;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use thalweg_broker::cluster::init;

use super::*;
use crate::client::{Producer, text};
use crate::world::{network, store};

#[test]
fn a_new_partition_takes_records_only_once_the_bucket_knows_it() {
    single_and_cluster(async |old| {
        old.setup.borrow_mut().broker.tier.upload_age_max_ms = 3_600_000;
        old.create_topic("grown", 1, HYBRID).await;
        old.cut_store();
        let _ = old.create_topic_at(1, "new", 1, DISKLESS).await;
        kill_all(&old);
        network::heal();
        restart_all(&old).await;
        old.produce("new", 0, &["a"]).await;

        let second = lose_disks(&old).await;
        let topic = CreatePartitionsTopic::default().with_name(text("grown")).with_count(2);
        let grow = CreatePartitionsRequest::default().with_topics(vec![topic.with_assignments(None)]);
        assert_eq!(second.call(1, &grow, 3).await.unwrap().results[0].error_code, 0);
        second.produce("grown", 1, &["b"]).await;

        let third = lose_disks(&second).await;
        assert_eq!(visible(&third, "new").await, "a");
        assert_eq!(third.read("grown", 1, Committed).await, ["b"]);
    });
}

#[test]
fn a_recreated_topic_does_not_get_the_deleted_records() {
    single_and_cluster(async |old| {
        create_topics(&old).await;
        for (topic, _) in TOPICS {
            old.produce(topic, 0, &["a=deleted"; 3]).await;
        }
        upload().await;
        for (topic, _) in TOPICS {
            delete(&old, topic).await;
        }
        create_topics(&old).await;
        old.produce("tiered", 0, &["new"]).await;
        upload().await;
        old.produce("diskless", 0, &["new"]).await;
        upload_metadata(&old, "hybrid").await;
        let new = lose_disks(&old).await;
        for (topic, expected) in [("tiered", "new"), ("compacted", ""), ("diskless", "new")] {
            assert_eq!(visible(&new, topic).await, expected, "{topic}");
        }
        assert_eq!(new.metadata(1, "hybrid").await.err(), Some(UnknownTopicOrPartition));
    });
}

#[test]
fn a_new_cluster_does_not_give_a_recreated_topic_the_deleted_records() {
    simulate(single(), async |sim| {
        sim.create_topic("t", 1, TIERED).await;
        sim.produce("t", 0, &["deleted"; 3]).await;
        upload().await;
        delete(&sim, "t").await;
        sim.create_topic("t", 1, TIERED).await;
        sim.produce("t", 0, &["new"]).await;
        sim.stop(1).await;
        let try_init = async |it: Setup| init(&it.config(), it.member());
        let error = sim.offline(1, try_init).await.unwrap_err().to_string();
        assert!(error.contains("has recreated topics/t/0"), "{error}");

        sim.start(1).await;
        upload().await;
        sim.stop(1).await;
        sim.setup.replace(Setup::cluster(1).with_store());
        sim.bring_up().await;
        assert_eq!(visible(&sim, "t").await, "new");
    });
}

#[test]
fn a_corrupt_object_does_not_keep_the_other_topics_from_being_recovered() {
    simulate(single(), async |old| {
        create_topics(&old).await;
        upload().await;
        Producer::plain(&old).send("tiered", 0, &["in a segment"]).await.unwrap();
        upload().await;
        Producer::transactional(&old, "id").await.send("tiered", 0, &["open"]).await.unwrap();
        upload().await;
        old.produce("diskless", 0, &["in a WAL object"]).await;
        old.produce("hybrid", 0, &["intact"]).await;
        kill_all(&old);
        assert_eq!([store::corrupt("in a segment"), store::corrupt("in a WAL object")], [1, 1]);
        let new = old.recover().await;
        assert_eq!(visible(&new, "hybrid").await, "intact");
        let fetched = new.fetch(1, ("tiered", 0), 1, Committed, 500).await.unwrap();
        assert!(fetched.records.is_empty() && fetched.next > 1 && fetched.last_stable == 3, "{fetched:?}");
    });
}
