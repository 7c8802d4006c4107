//! Clients learn promptly that a leader or a coordinator has moved.

use kafka_protocol::ResponseError::{FencedLeaderEpoch, NotLeaderOrFollower};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{AddOffsetsToTxnRequest, FetchRequest};

use crate::client::{Connection, PORT, Producer, To, check, retry, text};
use crate::world::{Setup, Sim, pass, simulate};

/// Coordinators move to their preferred nodes within this time after a start.
const PREFERRED_ELECTIONS_MS: u64 = 17_000;

#[test]
fn produce_and_fetch_name_the_new_leader() {
    simulate(Setup::cluster(2), async |sim| {
        sim.create_topic("t", 2, &[]).await;
        for (partition, node) in [(0, 1), (1, 1), (1, 2)] {
            sim.reassign(1, "t", partition, &[node]).await.unwrap();
            sim.healthy().await;
            sim.produce("t", partition, &["moved"]).await;
        }
        let topic = sim.metadata(1, "t").await.unwrap();
        let epoch = topic.partitions[1].leader_epoch;
        let host = sim.address(2).to_string();
        let endpoint = (2, &*host, i32::from(PORT), Some("rack-2"));

        let mut request = Producer::plain(&sim).batch("t", 0, &["a"]).request;
        request.topic_data.extend(Producer::plain(&sim).batch("t", 1, &["b"]).request.topic_data);
        let response = sim.call(1, &request, 10).await.unwrap();
        let named =
            response.responses.iter().flat_map(|it| &it.partition_responses).map(|it| {
                (check(it.error_code), it.current_leader.leader_id.0, it.current_leader.leader_epoch)
            });
        assert_eq!(Vec::from_iter(named), [(Ok(()), -1, -1), (Err(NotLeaderOrFollower), 2, epoch)]);
        let [it] = &response.node_endpoints[..] else { panic!("{response:?}") };
        assert_eq!((it.node_id.0, &*it.host, it.port, it.rack.as_deref()), endpoint);
        assert!(sim.call(1, &request, 9).await.unwrap().node_endpoints.is_empty());

        let first = FetchPartition::default().with_partition_max_bytes(1000);
        let outdated = first.clone().with_partition(1).with_current_leader_epoch(epoch - 1);
        let wanted =
            FetchTopic::default().with_topic_id(topic.topic_id).with_partitions(vec![first, outdated]);
        let fetch = FetchRequest::default().with_topics(vec![wanted]);
        for (node, error) in [(1, NotLeaderOrFollower), (2, FencedLeaderEpoch)] {
            let response = sim.call(node, &fetch, 16).await.unwrap();
            let (moved, it) = (&response.responses[0].partitions[1], response.node_endpoints.last().unwrap());
            assert_eq!(check(moved.error_code), Err(error));
            assert_eq!((moved.current_leader.leader_id.0, moved.current_leader.leader_epoch), (2, epoch));
            assert_eq!((it.node_id.0, &*it.host, it.port, it.rack.as_deref()), endpoint);
        }
        assert!(sim.call(1, &fetch, 15).await.unwrap().node_endpoints.is_empty());

        sim.isolate(&[2]);
        pass(5000).await;
        assert!(sim.call(2, &fetch, 16).await.unwrap().node_endpoints.is_empty());
    });
}

/// Returns the connection, on which the producer then stays silent.
async fn add_offsets(sim: &Sim, producer: &Producer) -> Connection {
    let request =
        AddOffsetsToTxnRequest::default().with_transactional_id(text("id")).with_group_id(text("g"));
    let request = request.with_producer_id(producer.id.into()).with_producer_epoch(producer.epoch);
    let send = async || {
        let (client, node) = (sim.new_client(), sim.find(To::Transaction("id")).await);
        check(client.call(node, &request, 3).await?.error_code)?;
        client.connect(node).await
    };
    retry(send).await.unwrap()
}

async fn stays_open(mut connection: Connection) -> bool {
    pass(9000).await;
    connection.is_idle()
}

#[test]
fn a_producer_that_is_silent_after_adding_offsets_is_woken_once_a_coordinator_has_moved() {
    simulate(Setup::cluster(3), async |sim| {
        pass(PREFERRED_ELECTIONS_MS).await;
        let mut producer = Producer::transactional(&sim, "id").await;
        assert!(stays_open(add_offsets(&sim, &producer).await).await);

        // The move comes before the request.
        let own = sim.find(To::Transaction("id")).await;
        sim.stop(own).await;
        assert!(!stays_open(add_offsets(&sim, &producer).await).await);
        assert!(stays_open(add_offsets(&sim, &producer).await).await);

        // It comes while the producer waits.
        sim.start(own).await;
        pass(PREFERRED_ELECTIONS_MS).await;
        add_offsets(&sim, &producer).await;
        let waiting = add_offsets(&sim, &producer).await;
        sim.kill(sim.find(To::Transaction("id")).await % 3 + 1);
        assert!(!stays_open(waiting).await);
        producer.commit().await.unwrap();
    });
}
