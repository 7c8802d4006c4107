//! Admin requests at nodes that lag, and with outcomes that are not known.

use futures_util::future::join_all;
use kafka_protocol::ResponseError::{
    ClusterAuthorizationFailed, CoordinatorNotAvailable, GroupAuthorizationFailed, PolicyViolation,
    RequestTimedOut, TopicAlreadyExists, UnknownTopicId,
};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateTopicsRequest, DeleteGroupsRequest, OffsetDeleteRequest, WriteTxnMarkersRequest,
};
use tokio::join;

use crate::client::Isolation::Committed;
use crate::client::{Result, check, retry, text};
use crate::world::{Setup, Sim, network, pass, simulate, until};

const SHA256: (&str, i8) = ("alice", 1);
const SHA512: (&str, i8) = ("alice", 2);

/// The controller and another node.
async fn controller_and_other(sim: &Sim) -> (i32, i32) {
    let controller = sim.status(1).await.unwrap().controller.unwrap();
    (controller, controller % 3 + 1)
}

/// Makes a change that `node` misses, and sends it a request before it can catch up.
async fn while_lagging<T>(sim: &Sim, node: i32, change: impl Future, request: impl Future<Output = T>) -> T {
    sim.pause(node);
    sim.isolate(&[node]);
    pass(6000).await;
    change.await;
    sim.resume(node);
    let heal = async {
        pass(50).await;
        network::heal();
    };
    let (response, ()) = join!(request, heal);
    sim.healthy().await;
    response
}

async fn decides_nothing_from_its_copy(sim: &Sim, lagging: i32, other: i32) {
    let old = sim.create_topic_at(other, "t", 1, &[]).await.unwrap();
    let recreate = async {
        sim.delete_topic(other, old).await.unwrap();
        sim.create_topic_at(other, "t", 1, &[]).await.unwrap();
        // The producer may ask the paused node for its id.
        sim.new_with_timeout(5000).produce("t", 0, &["kept"]).await;
    };
    assert_eq!(
        while_lagging(sim, lagging, recreate, sim.delete_topic(lagging, old)).await,
        Err(UnknownTopicId)
    );
    assert_eq!(sim.read("t", 0, Committed).await, ["kept"]);

    let id = sim.metadata(other, "t").await.unwrap().topic_id;
    while_lagging(sim, lagging, sim.delete_topic(other, id), sim.create_topic_at(lagging, "t", 1, &[]))
        .await
        .unwrap();

    sim.set_credential(other, SHA256, Some(4096)).await.unwrap();
    let revoke = sim.set_credential(other, SHA256, None);
    while_lagging(sim, lagging, revoke, sim.set_credential(lagging, SHA512, Some(5000))).await.unwrap();
    assert_eq!(sim.credential(other, SHA256).await, Ok(None));
    assert_eq!(sim.credential(other, SHA512).await, Ok(Some(5000)));

    let grant = async { sim.create_acl(other, "t").await.unwrap() };
    while_lagging(sim, lagging, grant, sim.delete_acl(lagging, "t")).await.unwrap();
    assert_eq!(sim.has_acl(other, "t").await, Ok(false));
}

#[test]
fn a_node_that_lags_decides_nothing_from_its_copy() {
    simulate(Setup::cluster(3), async |sim| {
        let (controller, other) = controller_and_other(&sim).await;
        decides_nothing_from_its_copy(&sim, controller, other).await;
    });
}

/// Resource types with names, operations and permissions, as the protocol has them.
const GROUP: (i8, &str) = (3, "group");
const CLUSTER: (i8, &str) = (4, "kafka-cluster");
const ALL: i8 = 2;
const DELETE: i8 = 6;
const ALTER: i8 = 7;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
const LITERAL: i8 = 3;

async fn create_own_acls(sim: &Sim, node: i32, permission: i8, acls: [((i8, &str), i8); 2]) {
    let acls = acls.map(|((kind, name), operation)| {
        let acl = AclCreation::default().with_principal(text("User:ANONYMOUS")).with_host(text("*"));
        let acl = acl.with_resource_type(kind).with_resource_name(text(name));
        acl.with_resource_pattern_type(LITERAL).with_operation(operation).with_permission_type(permission)
    });
    let response = sim.call(node, &CreateAclsRequest::default().with_creations(acls.into()), 3).await;
    response.unwrap().results.iter().for_each(|result| check(result.error_code).unwrap());
}

/// Sends DeleteGroups, OffsetDelete and WriteTxnMarkers at once.
async fn delete_and_abort(sim: &Sim, node: i32) -> [Result<()>; 3] {
    let groups = DeleteGroupsRequest::default().with_groups_names(vec![text(GROUP.1)]);
    let offsets = OffsetDeleteRequest::default().with_group_id(text(GROUP.1));
    let topic = WritableTxnMarkerTopic::default().with_name(text("t")).with_partition_indexes(vec![0]);
    let marker = WritableTxnMarker::default().with_topics(vec![topic]);
    let markers = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let (groups, offsets, markers) =
        join!(sim.call(node, &groups, 2), sim.call(node, &offsets, 0), sim.call(node, &markers, 1));
    let aborted = markers.unwrap().markers[0].topics[0].partitions[0].error_code;
    [groups.unwrap().results[0].error_code, offsets.unwrap().error_code, aborted].map(check)
}

#[test]
fn a_node_that_lags_lets_no_revoked_permission_delete_or_abort() {
    simulate(Setup::cluster(3), async |sim| {
        create_own_acls(&sim, 1, ALLOW, [(GROUP, ALL), (CLUSTER, ALL)]).await;
        sim.setup.borrow_mut().broker.security.super_users = vec!["User:admin".into()];
        sim.setup.borrow_mut().cluster.changing = vec!["security.super_users".into()];
        for node in sim.nodes() {
            sim.restart(node).await;
            sim.healthy().await;
        }
        let (controller, other) = controller_and_other(&sim).await;
        let revoke = create_own_acls(&sim, controller, DENY, [(GROUP, DELETE), (CLUSTER, ALTER)]);
        assert_eq!(
            while_lagging(&sim, other, revoke, delete_and_abort(&sim, other)).await,
            [GroupAuthorizationFailed, GroupAuthorizationFailed, ClusterAuthorizationFailed].map(Err)
        );
        sim.isolate(&[other]);
        assert_eq!(
            delete_and_abort(&sim, other).await,
            [CoordinatorNotAvailable, CoordinatorNotAvailable, RequestTimedOut].map(Err)
        );
    });
}

#[test]
fn changes_without_a_quorum_time_out_and_can_be_retried() {
    simulate(Setup::cluster(3), async |sim| {
        let id = sim.create_topic_at(1, "t", 1, &[]).await.unwrap();
        [2, 3].into_iter().for_each(|node| sim.kill(node));
        let results = join!(
            sim.create_acl(1, "t"),
            sim.delete_acl(1, "other"),
            sim.set_credential(1, SHA256, Some(4096)),
            sim.set_config(1, "t", "retention.ms", "1234"),
            sim.delete_topic(1, id),
        );
        assert_eq!(<[_; 5]>::from(results), [Err(RequestTimedOut); 5]);
        [2, 3].into_iter().for_each(|node| sim.launch(node));
        retry(async || sim.create_acl(2, "t").await).await.unwrap();
        assert_eq!(sim.has_acl(1, "t").await, Ok(true));
    });
}

#[test]
fn a_command_whose_response_is_lost_is_executed_once() {
    simulate(Setup::cluster(3), async |sim| {
        let (controller, other) = controller_and_other(&sim).await;
        // The request has to pass before the link fails, so try each moment.
        for delay_ms in 0..12 {
            let name = format!("t{delay_ms}");
            let lose_response = async {
                pass(delay_ms).await;
                network::reset(sim.address(controller));
            };
            let (created, ()) = join!(sim.create_topic_at(other, &name, 1, &[]), lose_response);
            assert_eq!(created, sim.metadata(other, &name).await.map(|topic| topic.topic_id));
            pass(500).await;
        }
    });
}

#[test]
fn concurrent_commands_see_each_other_and_run_once_when_the_controller_dies() {
    simulate(Setup::cluster(3), async |sim| {
        for delay_ms in [0, 1, 2, 4, 1000] {
            let (controller, other) = controller_and_other(&sim).await;
            // Four clients on two nodes compete for each name.
            let name = |number: usize| format!("t{delay_ms}-{number}");
            let create = async |at: usize| {
                sim.create_topic_at([other, other % 3 + 1][at % 2], &name(at / 4), 1, &[]).await
            };
            let kill = async {
                pass(delay_ms).await;
                sim.kill(controller);
            };
            let (results, ()) = join!(join_all((0..16).map(create)), kill);
            sim.start(controller).await;
            sim.healthy().await;
            for (number, results) in results.chunks(4).enumerate() {
                let id =
                    retry(async || sim.metadata(controller, &name(number)).await).await.unwrap().topic_id;
                let winners = results.iter().copied().filter(|it| *it != Err(TopicAlreadyExists));
                assert_eq!(Vec::from_iter(winners), [Ok(id)]);
            }
        }
    });
}

#[test]
fn a_stateless_broker_applies_what_commits_after_a_timeout() {
    simulate(Setup::stateless(), async |sim| {
        sim.create_topic("t", 1, &[]).await;
        sim.cut_store();
        assert_eq!(sim.set_config(1, "t", "retention.ms", "1234").await, Err(RequestTimedOut));
        assert_eq!(sim.create_acl(1, "t").await, Err(RequestTimedOut));
        network::heal();
        until("the change is applied", async || sim.config(1, "t", "retention.ms").await.unwrap() == "1234")
            .await;
        let has_acl = sim.has_acl(1, "t").await;
        sim.restart(1).await;
        assert_eq!(sim.config(1, "t", "retention.ms").await.unwrap(), "1234");
        assert_eq!(sim.has_acl(1, "t").await, has_acl);
    });
}

#[test]
fn a_request_validates_a_bounded_number_of_partitions() {
    simulate(Setup::cluster(3), async |sim| {
        let topic = CreatableTopic::default().with_num_partitions(10_000).with_replication_factor(3);
        let topics = (0..1000).map(|number| topic.clone().with_name(text(&format!("t{number}"))));
        let request = CreateTopicsRequest::default().with_topics(topics.collect()).with_validate_only(true);
        for (number, topic) in sim.call(2, &request, 7).await.unwrap().topics.iter().enumerate() {
            assert_eq!(check(topic.error_code), if number < 10 { Ok(()) } else { Err(PolicyViolation) });
        }
        assert!(sim.metadata(2, "t0").await.is_err());
    });
}

#[test]
fn a_command_that_arrives_after_its_timeout_undoes_no_later_change() {
    simulate(Setup::cluster(3), async |sim| {
        let (controller, other) = controller_and_other(&sim).await;
        network::cut(sim.address(other), sim.address(controller));
        network::cut(sim.address(other), sim.address(other % 3 + 1));
        let upsert = async |node| sim.set_credential(node, SHA256, Some(4096)).await;
        assert_eq!(upsert(other).await, Err(RequestTimedOut));
        upsert(controller).await.unwrap();
        sim.set_credential(controller, SHA256, None).await.unwrap();
        network::heal();
        sim.healthy().await;
        assert_eq!(sim.credential(controller, SHA256).await, Ok(None));
    });
}

#[test]
fn a_replaced_stateless_broker_refuses_nothing_from_its_copy() {
    simulate(Setup::stateless(), async |sim| {
        sim.pause(1);
        sim.cut_store();
        sim.recover().await.set_credential(1, SHA256, Some(4096)).await.unwrap();
        sim.resume(1);
        assert_eq!(sim.set_credential(1, SHA256, None).await, Err(RequestTimedOut));
    });
}

#[test]
fn a_large_request_ends_with_its_first_timeout() {
    simulate(Setup::cluster(3), async |sim| {
        sim.isolate(&[2]);
        let topic = CreatableTopic::default().with_num_partitions(1).with_replication_factor(1);
        let topics = (0..2000).map(|number| topic.clone().with_name(text(&format!("t{number}"))));
        let response = sim.call(2, &CreateTopicsRequest::default().with_topics(topics.collect()), 7).await;
        assert!(response.unwrap().topics.iter().all(|it| check(it.error_code) == Err(RequestTimedOut)));
    });
}

#[test]
fn an_offset_that_commits_after_its_timeout_is_deleted_with_its_topic() {
    simulate(Setup::stateless(), async |sim| {
        let id = sim.create_topic_at(1, "t", 1, &[]).await.unwrap();
        sim.cut_store();
        assert!(sim.commit_offset_at(1, ("group", "", -1), ("t", 0), 5).await.unwrap_err().is_retriable());
        network::heal();
        until("the offset is applied", async || sim.committed_offset("group", "t", 0).await == Ok(5)).await;
        sim.delete_topic(1, id).await.unwrap();
        sim.create_topic("t", 1, &[]).await;
        sim.restart(1).await;
        assert_eq!(sim.committed_offset("group", "t", 0).await, Ok(-1));
    });
}
