//! Fetches and offsets.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Instant;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::list_offsets_response::ListOffsetsPartitionResponse;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    FetchRequest, ListOffsetsRequest, OffsetCommitRequest, OffsetFetchRequest, OffsetForLeaderEpochRequest,
};
use kafka_protocol::records::{Record, RecordBatchDecoder};
use thalweg_broker::batch::BatchHeader;

use super::{Client, Result, To, check, text};
use crate::world::until;

/// The timestamps with which ListOffsets asks for the ends of a log.
const LATEST: i64 = -1;
pub(crate) const EARLIEST: i64 = -2;
pub(crate) const EARLIEST_LOCAL: i64 = -4;
pub(crate) const LATEST_TIERED: i64 = -5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Isolation {
    Uncommitted,
    Committed,
}

/// What a consumer makes of a Fetch response.
#[derive(Clone, Debug)]
pub(crate) struct Fetched {
    /// Those that the application gets, with their offsets, in the producer's notation.
    pub records: Vec<(i64, String)>,
    /// The offsets and the leader epoch of each batch.
    pub batches: Vec<(Range<i64>, i32)>,
    /// Where the next fetch starts.
    pub next: i64,
    pub log_start: i64,
    pub last_stable: i64,
    pub high_watermark: i64,
    pub preferred_replica: Option<i32>,
}

impl Fetched {
    pub(super) fn visible_end(&self, isolation: Isolation) -> i64 {
        if isolation == Isolation::Committed { self.last_stable } else { self.high_watermark }
    }

    /// Drops markers and aborted records, as KIP-98 describes.
    pub(super) fn new(from: i64, data: PartitionData) -> Fetched {
        let (mut bytes, mut aborts) =
            (data.records.unwrap_or_default(), data.aborted_transactions.unwrap_or_default());
        let (mut records, mut next, mut aborting) = (Vec::new(), from, BTreeSet::new());
        let mut batches = Vec::new();
        while !bytes.is_empty() {
            let header = BatchHeader::read(&bytes).unwrap();
            let batch = RecordBatchDecoder::decode(&mut bytes).unwrap().records;
            assert!(!batch.is_empty(), "kafkajs does not advance on a batch without records: {header:?}");
            next = next.max(header.base_offset + i64::from(header.last_offset_delta) + 1);
            batches.push((header.base_offset..next, header.leader_epoch));
            aborting.extend(aborts.extract_if(.., |it| it.first_offset < next).map(|it| it.producer_id.0));
            if header.is_control() {
                if batch.first().is_some_and(|marker| marker.key.as_deref() == Some(&[0; 4])) {
                    aborting.remove(&header.producer_id);
                }
            } else if !(header.is_transactional() && aborting.contains(&header.producer_id)) {
                records
                    .extend(batch.iter().filter(|it| it.offset >= from).map(|it| (it.offset, notation(it))));
            }
        }
        let (log_start, last_stable) = (data.log_start_offset, data.last_stable_offset);
        let preferred_replica = Some(data.preferred_read_replica.0).filter(|node| *node >= 0);
        Fetched {
            records,
            batches,
            next,
            log_start,
            last_stable,
            high_watermark: data.high_watermark,
            preferred_replica,
        }
    }
}

fn notation(record: &Record) -> String {
    let field = |bytes: &Bytes| {
        let end = bytes.iter().take(64).position(|byte| *byte == b'\t').unwrap_or(bytes.len());
        let text = String::from_utf8_lossy(&bytes[..end]).into_owned();
        assert!(bytes[end..] == super::producer::padding(&text), "{text} has the wrong padding");
        text
    };
    let key = record.key.as_ref().map(|key| field(key) + "=");
    key.into_iter().chain(record.value.as_ref().map(field)).collect()
}

impl Client {
    pub(crate) async fn fetch(
        &self,
        node: i32,
        (topic, partition): (&str, i32),
        from: i64,
        isolation: Isolation,
        wait_ms: i32,
    ) -> Result<Fetched> {
        let part = FetchPartition::default().with_partition(partition).with_fetch_offset(from);
        let parts = vec![part.with_partition_max_bytes(1 << 20)];
        let topics = vec![FetchTopic::default().with_topic(text(topic)).with_partitions(parts)];
        let request = FetchRequest::default().with_topics(topics).with_isolation_level(isolation as i8);
        let (sent, source) = (Instant::now(), (node, topic.to_owned(), partition));
        let mut response = self.call(node, &request.with_min_bytes(1).with_max_wait_ms(wait_ms), 12).await?;
        check(response.error_code)?;
        let data = response.responses.remove(0).partitions.remove(0);
        check(data.error_code).inspect_err(|_| self.progress.borrow_mut().forget(&source))?;
        let fetched = Fetched::new(from, data);
        self.progress.borrow_mut().check(source, (from, isolation), Some(&fetched), (sent, 1));
        Ok(fetched)
    }

    /// All records that a new consumer gets now. Markers follow a commit, so see [`stable`](Self::stable).
    pub(crate) async fn read(&self, topic: &str, partition: i32, isolation: Isolation) -> Vec<String> {
        let (mut records, mut from) = (Vec::new(), self.start_offset(topic, partition).await);
        until("the consumer is at the end", async || {
            let fetch = async |node| self.fetch(node, (topic, partition), from, isolation, 500).await;
            let fetched = match self.route(To::Leader(topic, partition), fetch).await {
                Err(ResponseError::OffsetOutOfRange) => {
                    // Retention may remove records during the read.
                    let start = self.start_offset(topic, partition).await;
                    assert!(start > from, "{from} is out of range, but {topic} starts at {start}");
                    (records, from) = (Vec::new(), start);
                    return false;
                }
                fetched => fetched.unwrap(),
            };
            let end = fetched.visible_end(isolation);
            records.extend(fetched.records.into_iter().map(|(_, record)| record));
            from = fetched.next;
            from >= end
        })
        .await;
        records
    }

    /// Waits until a partition has no open transaction.
    pub(crate) async fn stable(&self, topic: &str, partition: i32) {
        until(&format!("{topic}/{partition} has no open transaction"), async || {
            self.list_offset(topic, partition, LATEST, Isolation::Committed).await
                == self.end_offset(topic, partition).await
        })
        .await;
    }

    pub(crate) async fn start_offset(&self, topic: &str, partition: i32) -> i64 {
        self.list_offset(topic, partition, EARLIEST, Isolation::Uncommitted).await
    }

    /// The high watermark.
    pub(crate) async fn end_offset(&self, topic: &str, partition: i32) -> i64 {
        self.list_offset(topic, partition, LATEST, Isolation::Uncommitted).await
    }

    pub(crate) async fn list_offset(
        &self,
        topic: &str,
        partition: i32,
        timestamp: i64,
        isolation: Isolation,
    ) -> i64 {
        let send = async |node| self.list_offset_at(node, (topic, partition), timestamp, isolation).await;
        let found = self.route(To::Leader(topic, partition), send).await;
        found.unwrap_or_else(|error| panic!("ListOffsets of {topic}/{partition} fails with {error:?}")).offset
    }

    pub(crate) async fn list_offset_at(
        &self,
        node: i32,
        (topic, partition): (&str, i32),
        timestamp: i64,
        isolation: Isolation,
    ) -> Result<ListOffsetsPartitionResponse> {
        let part = ListOffsetsPartition::default().with_partition_index(partition).with_timestamp(timestamp);
        let topics = vec![ListOffsetsTopic::default().with_name(text(topic)).with_partitions(vec![part])];
        let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(topics);
        let request = request.with_isolation_level(isolation as i8);
        let found = self.call(node, &request, 9).await?.topics.remove(0).partitions.remove(0);
        check(found.error_code).map(|()| found)
    }

    /// The latest epoch up to `epoch` and its end, as the leader of the `current` epoch sees them.
    pub(crate) async fn end_of_epoch(
        &self,
        node: i32,
        (topic, partition): (&str, i32),
        epoch: i32,
        current: i32,
    ) -> Result<(i32, i64)> {
        let part = OffsetForLeaderPartition::default().with_partition(partition).with_leader_epoch(epoch);
        let parts = vec![part.with_current_leader_epoch(current)];
        let topics = vec![OffsetForLeaderTopic::default().with_topic(text(topic)).with_partitions(parts)];
        let request = OffsetForLeaderEpochRequest::default().with_topics(topics);
        let found = self.call(node, &request, 4).await?.topics.remove(0).partitions.remove(0);
        check(found.error_code).map(|()| (found.leader_epoch, found.end_offset))
    }

    /// Commits as a consumer that is not a member.
    pub(crate) async fn commit_offset(
        &self,
        group: &str,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> Result<()> {
        let send =
            async |node| self.commit_offset_at(node, (group, "", -1), (topic, partition), offset).await;
        self.route(To::Group(group), send).await
    }

    pub(crate) async fn commit_offset_at(
        &self,
        node: i32,
        (group, member, generation): (&str, &str, i32),
        (topic, partition): (&str, i32),
        offset: i64,
    ) -> Result<()> {
        let part = OffsetCommitRequestPartition::default().with_partition_index(partition);
        let topic = OffsetCommitRequestTopic::default().with_name(text(topic));
        let request = OffsetCommitRequest::default()
            .with_group_id(text(group))
            .with_member_id(text(member))
            .with_generation_id_or_member_epoch(generation)
            .with_topics(vec![topic.with_partitions(vec![part.with_committed_offset(offset)])]);
        check(self.call(node, &request, 9).await?.topics[0].partitions[0].error_code)
    }

    /// A group's offset, or -1. It waits for transactions that would change it.
    pub(crate) async fn committed_offset(&self, group: &str, topic: &str, partition: i32) -> Result<i64> {
        let topic =
            OffsetFetchRequestTopic::default().with_name(text(topic)).with_partition_indexes(vec![partition]);
        let request = OffsetFetchRequest::default().with_group_id(text(group)).with_topics(Some(vec![topic]));
        let request = request.with_require_stable(true);
        let send = async |node| {
            let response = self.call(node, &request, 7).await?;
            check(response.error_code)?;
            let found = &response.topics[0].partitions[0];
            check(found.error_code).map(|()| found.committed_offset)
        };
        self.route(To::Group(group), send).await
    }
}
