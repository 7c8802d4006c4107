//! Transactions on a single broker. `tests/clients/transactions/` has real clients, clusters and faults.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    EndTxnRequest, GroupId, InitProducerIdRequest, OffsetCommitRequest, OffsetFetchRequest, ProducerId,
    TransactionalId, TxnOffsetCommitRequest,
};

use crate::client::{FETCH, PRODUCE, Raw, batch, fetch, produce};
use crate::clock::Clock;
use crate::wire::backups::back_up;
use crate::wire::records::{append, sending};
use crate::wire::world::{World, until};

/// Longer than the coordinator's sweep interval. It is shorter than the timeout of a marker, which a slow
/// disk would otherwise make the coordinator write twice.
const SWEEP_WITHIN: Duration = Duration::from_secs(2);

/// A producer that gets a new epoch with each transaction (KIP-890).
#[derive(Clone)]
struct Producer {
    name: TransactionalId,
    id: i64,
    epoch: i16,
    sequence: i32,
}

impl Producer {
    async fn start(client: &mut Raw, name: &'static str, timeout_ms: i32) -> Producer {
        let name = TransactionalId(name.into());
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(name.clone()))
            .with_transaction_timeout_ms(timeout_ms);
        let response = client.call(&request, 5).await;
        assert_eq!(response.error_code, 0);
        Producer { name, id: response.producer_id.0, epoch: response.producer_epoch, sequence: 0 }
    }

    fn batch(&self) -> Bytes {
        let mut batch = batch(&[b"value"]).to_vec();
        batch[22] = 16; // transactional
        batch[43..51].copy_from_slice(&self.id.to_be_bytes());
        batch[51..53].copy_from_slice(&self.epoch.to_be_bytes());
        batch[53..57].copy_from_slice(&self.sequence.to_be_bytes());
        let crc = crc32c::crc32c(&batch[21..]);
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
        batch.into()
    }

    /// The error code and the offset of a record for partition 0.
    async fn write(&mut self, client: &mut Raw, version: i16) -> (i16, i64) {
        let request = sending(self.batch(), 0).with_transactional_id(Some(self.name.clone()));
        let placed = append(client, &request, version).await;
        self.sequence += i32::from(placed.0 == 0);
        placed
    }

    async fn end(&mut self, client: &mut Raw, commit: bool) -> i16 {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.name.clone())
            .with_producer_id(ProducerId(self.id))
            .with_producer_epoch(self.epoch)
            .with_committed(commit);
        let response = client.call(&request, 5).await;
        if response.error_code == 0 {
            (self.id, self.epoch, self.sequence) = (response.producer_id.0, response.producer_epoch, 0);
        }
        response.error_code
    }
}

/// What a `read_committed` fetch returns: the last stable offset, whether it has records, and the producers
/// of the aborted transactions.
async fn read(client: &mut Raw, from: i64, bytes_max: i32) -> (i64, bool, Vec<i64>) {
    let request = fetch(from, bytes_max).with_isolation_level(1).with_max_wait_ms(0);
    let part = client.call(&request, FETCH).await.responses.remove(0).partitions.remove(0);
    assert_eq!(part.error_code, 0);
    let aborted = part.aborted_transactions.into_iter().flatten().map(|it| it.producer_id.0);
    (part.last_stable_offset, !part.records.unwrap().is_empty(), aborted.collect())
}

async fn await_stable(client: &mut Raw, offset: i64) {
    until("the markers are written", async || read(client, 0, 1).await.0 == offset).await;
}

#[tokio::test]
async fn an_open_transaction_holds_back_later_records_also_after_a_restart() {
    let _clock = Clock::stop();
    let mut world = World::start().await;
    let mut client = world.client().await;
    let mut producer = Producer::start(&mut client, "a", 600_000).await;
    assert_eq!(producer.write(&mut client, 12).await, (0, 0));
    assert_eq!(append(&mut client, &produce(b"plain"), PRODUCE).await, (0, 1));
    assert_eq!(read(&mut client, 0, 1 << 20).await, (0, false, vec![]));
    world = world.restart().await;
    client = world.client().await;
    assert_eq!(read(&mut client, 0, 1 << 20).await, (0, false, vec![]));
    assert_eq!(producer.write(&mut client, 12).await, (0, 2));
    assert_eq!(producer.end(&mut client, true).await, 0);
    await_stable(&mut client, 4).await;
    assert_eq!(read(&mut client, 0, 1 << 20).await, (4, true, vec![]));
    world.end().await;
}

#[tokio::test]
async fn a_transaction_that_was_open_during_a_backup_is_aborted_by_the_restore() {
    let _clock = Clock::stop();
    let mut world = World::start().await;
    let mut client = world.client().await;
    let mut producer = Producer::start(&mut client, "a", 600_000).await;
    assert_eq!(producer.write(&mut client, 12).await, (0, 0));
    assert_eq!(producer.end(&mut client, true).await, 0);
    assert_eq!(producer.write(&mut client, 12).await, (0, 2));
    back_up(&mut client).await;
    assert_eq!(producer.clone().end(&mut client, true).await, 0);
    await_stable(&mut client, 4).await;

    world = world.restore().await;
    client = world.client().await;
    await_stable(&mut client, 4).await;
    // It might otherwise commit the part of its transaction that the backup has.
    assert_eq!(producer.end(&mut client, true).await, 48, "INVALID_TXN_STATE");
    assert_ne!(producer.write(&mut client, 12).await.0, 0);
    let mut successor = Producer::start(&mut client, "a", 600_000).await;
    assert_eq!(successor.write(&mut client, 12).await, (0, 4));
    // Only the first start after the restore fences.
    world = world.restart().await;
    client = world.client().await;
    assert_eq!(successor.end(&mut client, true).await, 0);
    await_stable(&mut client, 6).await;
    world = world.restart().await;
    client = world.client().await;
    for (offset, aborted) in [(0, vec![]), (2, vec![producer.id]), (4, vec![])] {
        let (_, has_records, found) = read(&mut client, offset, 1).await;
        assert_eq!((has_records, found), (true, aborted), "offset {offset}");
    }
    world.end().await;
}

#[tokio::test]
async fn outcomes_that_memory_has_dropped_are_found_in_the_log() {
    // More aborts than a partition remembers.
    const TRANSACTIONS: i64 = 450;
    let commits = |number: i64| number % 3 == 0;
    let _clock = Clock::stop();
    let mut world = World::start().await;
    let mut client = world.client().await;
    let mut producer = Producer::start(&mut client, "a", 600_000).await;
    for number in 0..TRANSACTIONS {
        assert_eq!(producer.write(&mut client, 12).await, (0, 2 * number));
        assert_eq!(producer.end(&mut client, commits(number)).await, 0);
    }
    await_stable(&mut client, 2 * TRANSACTIONS).await;
    for _ in 0..2 {
        for number in 0..TRANSACTIONS {
            // One batch, without its marker.
            let aborted = read(&mut client, 2 * number, 1).await.2;
            assert_eq!(aborted, Vec::from_iter((!commits(number)).then_some(producer.id)), "{number}");
        }
        world = world.restart().await;
        client = world.client().await;
    }
    world.end().await;
}

#[tokio::test]
async fn a_plain_commit_after_a_transactions_offset_wins() {
    let _clock = Clock::stop();
    let mut world = World::start().await;
    let mut client = world.client().await;
    let mut producer = Producer::start(&mut client, "a", 600_000).await;
    assert_eq!(producer.write(&mut client, 12).await, (0, 0));
    let (group, topic) = (GroupId("g".into()), produce(b"").topic_data[0].name.clone());
    let offsets = vec![TxnOffsetCommitRequestPartition::default().with_committed_offset(5)];
    let request = TxnOffsetCommitRequest::default()
        .with_transactional_id(producer.name.clone())
        .with_producer_id(ProducerId(producer.id))
        .with_producer_epoch(producer.epoch)
        .with_group_id(group.clone())
        .with_topics(vec![
            TxnOffsetCommitRequestTopic::default().with_name(topic.clone()).with_partitions(offsets),
        ]);
    assert_eq!(client.call(&request, 5).await.topics[0].partitions[0].error_code, 0);
    let offsets = vec![OffsetCommitRequestPartition::default().with_committed_offset(10)];
    let request = OffsetCommitRequest::default()
        .with_group_id(group.clone())
        .with_topics(vec![OffsetCommitRequestTopic::default().with_name(topic).with_partitions(offsets)]);
    assert_eq!(client.call(&request, 8).await.topics[0].partitions[0].error_code, 0);
    world = world.restart().await;
    client = world.client().await;
    assert_eq!(producer.end(&mut client, true).await, 0);
    await_stable(&mut client, 2).await;
    let request =
        OffsetFetchRequest::default().with_group_id(group).with_topics(None).with_require_stable(true);
    let found = client.call(&request, 7).await.topics.remove(0).partitions.remove(0);
    assert_eq!((found.error_code, found.committed_offset), (0, 10));
    world.end().await;
}

/// Pitfall: a write that arrives after its transaction has ended would open a hanging one.
#[tokio::test]
async fn a_late_write_opens_no_transaction() {
    let _clock = Clock::stop();
    let world = World::start().await;
    let mut client = world.client().await;
    let mut producer = Producer::start(&mut client, "a", 600_000).await;
    assert_eq!(producer.write(&mut client, 9).await, (48, -1), "an older client has to add the partition");
    assert_eq!(producer.write(&mut client, 12).await, (0, 0));
    let mut late = producer.clone();
    assert_eq!(producer.end(&mut client, false).await, 0);
    await_stable(&mut client, 2).await;
    assert_eq!(late.write(&mut client, 12).await, (47, -1));
    assert_eq!(read(&mut client, 0, 1 << 20).await, (2, true, vec![producer.id]));
    world.end().await;
}

#[tokio::test]
async fn a_successor_and_a_timeout_each_abort_the_transaction_and_fence_its_producer() {
    let clock = Clock::stop();
    let world = World::start().await;
    let mut client = world.client().await;
    let mut first = Producer::start(&mut client, "a", 600_000).await;
    assert_eq!(first.write(&mut client, 12).await, (0, 0));
    let mut second = Producer::start(&mut client, "a", 500).await;
    assert_eq!(first.end(&mut client, true).await, 90);
    assert_eq!(second.write(&mut client, 12).await, (0, 2));
    clock.step(SWEEP_WITHIN).await;
    await_stable(&mut client, 4).await;
    assert_ne!(second.end(&mut client, true).await, 0);
    assert_eq!(read(&mut client, 0, 1 << 20).await, (4, true, vec![first.id; 2]));
    world.end().await;
}

#[tokio::test]
async fn a_restarted_coordinator_aborts_an_expired_transaction_within_two_seconds() {
    let clock = Clock::stop();
    let world = World::start().await;
    let mut client = world.client().await;
    let mut producer = Producer::start(&mut client, "a", 500).await;
    assert_eq!(producer.write(&mut client, 12).await, (0, 0));
    let world = world.restart().await;
    client = world.client().await;
    // By the time of a response, the new coordinator has set its timer.
    read(&mut client, 0, 1).await;
    clock.step(SWEEP_WITHIN).await;
    await_stable(&mut client, 2).await;
    assert_ne!(producer.end(&mut client, true).await, 0);
    world.end().await;
}
