//! Producer state on a real engine. Opening the registry again stands for a restart.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use kafka_protocol::records::Record;
use thalweg::internal::{DerivedState, PartitionExt};
use thalweg::{Batch, LeaderEpoch, Log, Offset, PartitionConfig, Replica};
use thalweg_io::mutex::lock;

use crate::batch::tests::{batch, record};
use crate::batch::{BatchHeader, marker};
use crate::fixture::open_engine;
use crate::partition::TierLink;
use crate::partition::state::{ProducerStates, ReplicaState, Role, snapshots};
use crate::producers::{Producers, Verdict, split_snapshot};

const EPOCH: LeaderEpoch = LeaderEpoch(1);

fn numbered(producer_id: i64, sequence: i32) -> Bytes {
    batch(&[Record { producer_id, sequence, ..record(0, None, Some("value")) }])
}

struct Node {
    log: Log,
    replica: Replica,
    states: Arc<ProducerStates>,
    state: Arc<ReplicaState>,
}

impl Node {
    async fn create(log: &Log) -> Node {
        Node::open(log, log.create_replica("topics/t/0", PartitionConfig::default(), None).await.unwrap())
            .await
    }

    async fn open(log: &Log, replica: Replica) -> Node {
        let states = ProducerStates::open(log).await;
        let state = states.find(replica.partition().name()).unwrap();
        state.assign(Role::Follower, None);
        Node { log: log.clone(), replica, states, state }
    }

    async fn restart(self) -> Node {
        Node::open(&self.log, self.replica).await
    }

    async fn append(&self, batches: impl IntoIterator<Item = Bytes>, commit_to: u64) {
        let batches = batches.into_iter().map(|bytes| Batch::Opaque { count: 1, max_timestamp_ms: 0, bytes });
        let written = join_all(batches.map(|it| self.replica.write(EPOCH).append(it).submit())).await;
        assert!(written.iter().all(Result::is_ok));
        self.replica.set_high_watermark(Offset(commit_to)).await;
    }

    async fn lead(&self) -> Producers {
        self.state.assign(Role::Leader(TierLink::default()), None);
        self.state.load().await.unwrap();
        std::mem::take(&mut *lock(&self.state.fork().unwrap()))
    }

    async fn follow(&self, leader: &Node, epoch: LeaderEpoch) -> bool {
        self.state
            .complete(epoch, &self.states.follower_reads, |request| leader.states.respond(request))
            .await
    }
}

/// The offset of the original, or none if the batch would be appended.
#[track_caller]
fn retry(table: &mut Producers, producer: i64, sequence: i32) -> Option<u64> {
    match table.begin(&BatchHeader::read(&numbered(producer, sequence)).unwrap(), 0) {
        Verdict::Duplicate { base_offset, .. } => Some(base_offset),
        Verdict::Append(_) => None,
        refused => panic!("{refused:?}"),
    }
}

#[tokio::test]
async fn a_snapshot_is_exact_whatever_is_uncommitted() {
    let (_dir, engine) = open_engine();
    let node = Node::create(&engine).await;
    let transactional = batch(&[Record { transactional: true, ..record(0, None, None) }]);
    node.append([numbered(1, 0), transactional, marker((7, 1), true, 0, 0)], 2).await;
    node.append((1..=6).map(|sequence| numbered(1, sequence)), 2).await;
    node.replica.partition().save_and_trim(Offset(1)).await.unwrap();
    assert_eq!(retry(&mut node.state.fork().unwrap().lock().unwrap(), 1, 6), Some(8), "without a read");

    node.replica.truncate(EPOCH, Offset(2)).await.unwrap();
    for mut table in [node.lead().await, node.restart().await.lead().await] {
        assert_eq!([0, 1].map(|sequence| retry(&mut table, 1, sequence)), [Some(0), None]);
        assert_eq!(table.stable_offset(2), 1);
    }
}

#[tokio::test]
async fn after_a_restart_the_batches_behind_the_snapshot_are_read() {
    let (_dir, engine) = open_engine();
    let node = Node::create(&engine).await;
    node.append([numbered(1, 0)], 1).await;
    node.states.save(true).await.unwrap();
    node.append([numbered(1, 1), numbered(1, 2)], 2).await;
    let node = node.restart().await;
    assert!(node.state.fork().is_none());
    assert_eq!(node.state.removable_to(Offset(2)), Offset(1));

    let mut table = node.lead().await;
    assert_eq!([0, 1, 2].map(|sequence| retry(&mut table, 1, sequence)), [0, 1, 2].map(Some));
    node.states.save(false).await.unwrap();
    assert_eq!(node.state.removable_to(Offset(2)), Offset(2));
}

#[tokio::test]
async fn a_hundred_thousand_producers_reach_an_empty_follower_and_survive_its_restart() {
    const COUNT: u64 = 100_000;
    const SEQUENCE: i32 = 1 << 30;
    let [(_a, first), (_b, second)] = [open_engine(), open_engine()];
    let (leader, follower) = (Node::create(&first).await, Node::create(&second).await);
    leader.append((0..COUNT).map(|id| numbered(id as i64, SEQUENCE)), COUNT).await;
    follower.replica.write(EPOCH).reset(Offset(COUNT)).submit().await.unwrap();
    assert!(!follower.follow(&leader, EPOCH).await, "only a leader responds");

    leader.lead().await;
    assert!(leader.state.snapshot().unwrap().bytes.len() > first.limits().batch_bytes_max as usize);
    assert!(follower.follow(&leader, EPOCH).await);
    let mut table = follower.restart().await.lead().await;
    assert!((0..COUNT).all(|id| retry(&mut table, id as i64, SEQUENCE) == Some(id)));
}

#[tokio::test]
async fn a_snapshot_from_ahead_of_the_log_does_not_survive_an_unclean_election() {
    let engines = [open_engine(), open_engine(), open_engine()];
    let mut nodes = join_all(engines.iter().map(|(_, engine)| Node::create(engine))).await;
    let lost = nodes.remove(0);
    lost.append((0..3).map(|sequence| numbered(1, sequence)), 3).await;
    lost.lead().await;
    for node in &nodes {
        node.replica.write(EPOCH).reset(Offset(1)).submit().await.unwrap();
        assert!(node.follow(&lost, EPOCH).await);
    }

    nodes[0].lead().await;
    assert!(nodes[1].follow(&nodes[0], LeaderEpoch(2)).await);
    for node in nodes {
        node.append((0..3).map(|sequence| numbered(2, sequence)), 4).await;
        let mut table = node.restart().await.lead().await;
        let retries = [(1, 0), (1, 1), (2, 0)].map(|(id, sequence)| retry(&mut table, id, sequence));
        assert_eq!(retries, [Some(0), None, Some(1)]);
    }
}

#[tokio::test]
async fn idle_replicas_write_nothing_and_old_snapshots_are_trimmed() {
    let (_dir, engine) = open_engine();
    let node = Node::create(&engine).await;
    for sequence in 0..20 {
        node.append([numbered(1, sequence)], u64::MAX).await;
        node.states.save(true).await.unwrap();
        node.states.save(true).await.unwrap();
    }
    let stored = engine.partition(snapshots::PARTITION).unwrap().describe().await.unwrap();
    assert_eq!(stored.log_end, Offset(20));
    assert!(stored.log_start >= Offset(17), "{stored:?}");
}

#[tokio::test]
async fn a_follower_may_start_above_the_high_watermark_of_a_new_leader() {
    let [(_a, first), (_b, second)] = [open_engine(), open_engine()];
    let (leader, follower) = (Node::create(&first).await, Node::create(&second).await);
    leader.append((0..3).map(|sequence| numbered(1, sequence)), 1).await;
    leader.lead().await;
    follower.replica.write(EPOCH).reset(Offset(2)).submit().await.unwrap();
    assert!(follower.follow(&leader, EPOCH).await);
    let mut table = follower.lead().await;
    assert_eq!([1, 2].map(|sequence| retry(&mut table, 1, sequence)), [Some(1), None]);
}

#[tokio::test]
async fn the_index_of_aborts_is_stored_apart_and_lasts_as_long_as_its_records() {
    let (_dir, engine) = open_engine();
    let node = Node::create(&engine).await;
    let transactional = batch(&[Record { transactional: true, ..record(0, None, None) }]);
    let has_abort = |node: &Node| node.state.committed().table.has_aborts_before(u64::MAX);
    node.append([transactional.clone(), marker((7, 1), false, 0, 0)], 1).await;
    node.replica.truncate(EPOCH, Offset(1)).await.unwrap();
    node.append([marker((7, 1), true, 0, 0)], 2).await;
    assert!(!has_abort(&node), "the abort marker was truncated");
    node.append([transactional, marker((7, 1), false, 0, 0)], 4).await;
    node.states.save(true).await.unwrap();

    // What release 0.1.1 reads.
    let stored = engine.partition(snapshots::PARTITION).unwrap();
    let stored = stored.fetch(Offset(0), thalweg::FetchOptions::default()).await.unwrap();
    let records = stored.batches.iter().flat_map(|batch| batch.records()).flatten();
    let named = records.filter(|it| it.key().unwrap().ends_with(b"topics/t/0"));
    let (_, version_1) = split_snapshot(&node.state.snapshot().unwrap());
    assert_eq!(Vec::from_iter(named.map(|it| it.value().unwrap().to_vec())), [version_1.bytes.to_vec()]);

    let node = node.restart().await;
    for (start, is_kept) in [(2, true), (4, false)] {
        node.replica.partition().save_and_trim(Offset(start)).await.unwrap();
        node.state.expire_aborts(&TierLink::default()).await;
        assert_eq!(has_abort(&node), is_kept);
    }
}

#[test]
fn a_load_joins_the_batches_that_were_reported_meanwhile() {
    let mut tail = super::tail::Tail::default();
    (2..4).for_each(|offset| tail.report(offset..offset + 1, &numbered(1, 0), None));
    assert_eq!(tail.end(), 0);
    (0..3).for_each(|offset| tail.push(offset..offset + 1, &numbered(1, 0), None));
    assert_eq!((tail.end(), Vec::from_iter(tail.batches.iter().map(|it| it.offset))), (4, vec![0, 1, 2, 3]));
}
