//! A consumer without a group: it reads given offsets of a topic's partitions from their leaders.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use tokio::time::Instant;

use crate::batch::{BatchError, BatchHeader, checksum, is_abort_marker};
use crate::client::connection::pipeline::Sent;
use crate::client::{ClientError, Isolation, Lookup, To, TopicClient, is_transient};

/// The last version that names topics.
const FETCH_VERSION_MAX: i16 = 12;
/// The size of a response, and of one partition in it. A larger batch comes whole.
const RESPONSE_BYTES: i32 = 4 << 20;
const PARTITION_BYTES: i32 = 2 << 20;
/// How long a fetch waits for records. With several leaders, an idle one delays the others by that much.
const WAIT_MS: i32 = 500;
const WAIT_AMONG_SEVERAL_MS: i32 = 100;
/// How often a single batch is asked for while a quota leaves the responses empty.
const THROTTLED_FETCHES_MAX: usize = 3;
/// How often a consumer of the whole topic looks for new partitions.
const LOOK_UP_EVERY: Duration = Duration::from_secs(5);

/// A stretch of one partition.
#[derive(Debug)]
#[non_exhaustive]
pub struct Fetched {
    /// The partition.
    pub partition: i32,
    /// The offsets that were asked for. The first and the last batch may have others too.
    pub offsets: Range<i64>,
    /// Intact batches, without markers and without those that the isolation level hides.
    pub batches: Vec<Bytes>,
    /// Whether these offsets were deleted before they could be read.
    pub is_trimmed: bool,
}

/// Reads partitions, each in its order. The next fetch is in flight while the caller handles the last one.
pub struct Consumer {
    topic: TopicClient,
    isolation: Isolation,
    /// What is left to read of each partition.
    ranges: BTreeMap<i32, Range<i64>>,
    /// If new partitions are read too: how many there were at the last lookup, and when that was.
    discovery: Option<(i32, Instant)>,
    in_flight: VecDeque<(i32, Sent)>,
    fetched: VecDeque<Fetched>,
    out_of_range: Vec<i32>,
    failure: Option<ClientError>,
    rounds: usize,
    /// Since when no partition has advanced; none if one has in this round.
    idle_since: Option<Instant>,
}

impl Consumer {
    /// A consumer of no partition yet.
    #[must_use]
    pub fn new(topic: TopicClient, isolation: Isolation) -> Consumer {
        Consumer {
            topic,
            isolation,
            ranges: BTreeMap::new(),
            discovery: None,
            in_flight: VecDeque::new(),
            fetched: VecDeque::new(),
            out_of_range: Vec::new(),
            failure: None,
            rounds: 0,
            idle_since: None,
        }
    }

    /// Adds offsets to read, before the first [`fetch`](Self::fetch) or after the last. With an end of
    /// `i64::MAX` it follows the partition.
    pub fn assign(&mut self, partition: i32, offsets: Range<i64>) {
        self.idle_since = None;
        if !offsets.is_empty() {
            self.ranges.insert(partition, offsets);
        }
    }

    /// Also follows, from their start, all partitions that the topic has or gets after the first `known`.
    pub fn follow_new_partitions(&mut self, known: i32) {
        self.discovery = Some((known, Instant::now()));
    }

    /// The next records of some partition, or none when all have been read.
    ///
    /// # Errors
    /// An error that is not transient, or has lasted too long.
    pub async fn fetch(&mut self) -> Result<Option<Fetched>, ClientError> {
        loop {
            if let Some(fetched) = self.fetched.pop_front() {
                return Ok(Some(fetched));
            }
            if self.in_flight.is_empty() {
                if self.ranges.is_empty() {
                    return Ok(None);
                }
                self.end_round().await?;
                let sent = self.send().await;
                self.note(sent);
            }
            let received = self.receive().await;
            self.note(received);
            if self.in_flight.is_empty() && !self.fetched.is_empty() && !self.needs_attention() {
                let sent = self.send().await;
                self.note(sent);
            }
        }
    }

    /// After an error of a connection, the responses in flight are given up.
    fn note(&mut self, result: Result<(), ClientError>) {
        if let Err(error) = result {
            self.in_flight.clear();
            self.fail(error);
        }
    }

    fn fail(&mut self, error: ClientError) {
        if self.failure.as_ref().is_none_or(is_transient) {
            self.failure = Some(error);
        }
    }

    fn is_lookup_due(&self) -> bool {
        self.discovery.is_some_and(|(_, at)| at.elapsed() >= LOOK_UP_EVERY)
    }

    fn needs_attention(&self) -> bool {
        self.failure.is_some() || !self.out_of_range.is_empty() || self.is_lookup_due()
    }

    /// Does what needs the connections while no fetch is in flight.
    async fn end_round(&mut self) -> Result<(), ClientError> {
        if self.failure.is_none() && self.is_lookup_due() {
            self.failure = self.topic.look_up().await.err();
        }
        match self.failure.take() {
            Some(error) => self.topic.recover(error).await?,
            None => self.check_progress()?,
        }
        if let Some((known, _)) = self.discovery.filter(|_| self.is_lookup_due()) {
            self.ranges.extend((known..self.topic.partitions()).map(|partition| (partition, 0..i64::MAX)));
            self.follow_new_partitions(self.topic.partitions());
        }
        while let Some(partition) = self.out_of_range.pop() {
            let start = self.topic.offset(partition, Lookup::Start).await?;
            let next = self.ranges[&partition].start;
            if start <= next {
                let why = format!("offset {next} is beyond its end: the partition was truncated");
                return Err(self.topic.error(partition, ResponseError::OffsetOutOfRange, Some(&why)));
            }
            self.advance(partition, start, Vec::new(), true);
        }
        Ok(())
    }

    /// A consumer with an end must not wait for ever for records that the broker no longer has.
    fn check_progress(&mut self) -> Result<(), ClientError> {
        self.topic.note_success();
        let timeout = self.topic.cluster.request_timeout();
        match self.ranges.first_key_value() {
            Some((partition, left))
                if left.end != i64::MAX && self.idle_since.is_some_and(|since| since.elapsed() > timeout) =>
            {
                let why = format!("the broker has returned none of the offsets {left:?} for {timeout:?}");
                Err(self.topic.error(*partition, ResponseError::RequestTimedOut, Some(&why)))
            }
            _ => Ok(()),
        }
    }

    async fn send(&mut self) -> Result<(), ClientError> {
        let (mut by_leader, mut offline) = (BTreeMap::<i32, Vec<_>>::new(), None);
        for (partition, left) in &self.ranges {
            let wanted = self.topic.fetch_from(*partition, left.start);
            match self.topic.leader(*partition) {
                Ok(node) => {
                    by_leader.entry(node).or_default().push(wanted.with_partition_max_bytes(PARTITION_BYTES))
                }
                Err(error) => offline = Some(error),
            }
        }
        offline.into_iter().for_each(|error| self.fail(error));
        let wait_ms = match (by_leader.len(), self.idle_since) {
            (1, _) => WAIT_MS,
            (_, Some(_)) => WAIT_AMONG_SEVERAL_MS,
            (_, None) => 0,
        };
        self.idle_since.get_or_insert_with(Instant::now);
        self.rounds += 1;
        for (node, mut partitions) in by_leader {
            // A broker fills its response in this order, so each partition has to come first in turn.
            let first = self.rounds % partitions.len();
            partitions.rotate_left(first);
            let topic = FetchTopic::default().with_topic(self.topic.name.clone()).with_partitions(partitions);
            let request = FetchRequest::default()
                .with_isolation_level(self.isolation as i8)
                .with_max_wait_ms(wait_ms.min(self.topic.cluster.broker_timeout_ms()))
                .with_min_bytes(1)
                .with_max_bytes(RESPONSE_BYTES)
                .with_topics(vec![topic]);
            self.in_flight.push_back((node, self.topic.push(node, &request, FETCH_VERSION_MAX).await?));
        }
        self.topic.flush::<FetchRequest>().await
    }

    /// Takes the response to the oldest fetch.
    async fn receive(&mut self) -> Result<(), ClientError> {
        let Some((node, sent)) = self.in_flight.pop_front() else { return Ok(()) };
        let response = self.topic.response::<FetchRequest>(node, sent).await?;
        ClientError::check(response.error_code, None, || format!("fetching from {:?}", self.topic.name()))?;
        if response.throttle_time_ms > 0 {
            // A consumer over its quota gets no records, although the broker has them.
            self.idle_since = None;
        }
        for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            let partition = data.partition_index;
            let Some(next) = self.ranges.get(&partition).map(|left| left.start) else { continue };
            match ResponseError::try_from_code(data.error_code) {
                Some(ResponseError::OffsetOutOfRange) if self.out_of_range.contains(&partition) => {}
                Some(ResponseError::OffsetOutOfRange) => self.out_of_range.push(partition),
                Some(code) => self.fail(self.topic.error(partition, code, None)),
                None => match visible_batches(data, next, self.isolation) {
                    Ok((_, end)) if end <= next => {}
                    Ok((batches, end)) => self.advance(partition, end, batches, false),
                    Err(error) => {
                        let why = format!("cannot read offset {next}: {error}");
                        self.fail(self.topic.error(partition, ResponseError::InvalidRecord, Some(&why)));
                    }
                },
            }
        }
        Ok(())
    }

    fn advance(&mut self, partition: i32, to: i64, batches: Vec<Bytes>, is_trimmed: bool) {
        let Some(left) = self.ranges.remove(&partition) else { return };
        self.out_of_range.retain(|other| *other != partition);
        self.fetched.push_back(Fetched {
            partition,
            offsets: left.start..to.min(left.end),
            batches,
            is_trimmed,
        });
        self.assign(partition, to..left.end);
        self.topic.note_success();
    }
}

impl TopicClient {
    fn fetch_from(&self, partition: i32, offset: i64) -> FetchPartition {
        FetchPartition::default()
            .with_partition(partition)
            .with_current_leader_epoch(self.leader_epoch(partition))
            .with_fetch_offset(offset)
    }

    /// The batch or marker that has `offset`, committed or not. None if retention or compaction has removed
    /// it, or if the broker does not hand it out.
    ///
    /// # Errors
    /// [`ClientError`]. There is no retry.
    pub async fn batch_at(
        &mut self,
        partition: i32,
        offset: i64,
    ) -> Result<Option<(BatchHeader, Bytes)>, ClientError> {
        use ResponseError as E;
        let wanted = self.fetch_from(partition, offset);
        let topic = FetchTopic::default().with_topic(self.name.clone());
        let request = FetchRequest::default()
            .with_max_wait_ms(WAIT_MS.min(self.cluster.broker_timeout_ms()))
            .with_min_bytes(1)
            .with_max_bytes(1)
            .with_topics(vec![topic.with_partitions(vec![wanted.with_partition_max_bytes(1)])]);
        for _ in 0..THROTTLED_FETCHES_MAX {
            let leader = To::Node(self.leader(partition)?);
            let response =
                self.cluster.connection(leader).await?.call_up_to(&request, FETCH_VERSION_MAX).await?;
            let data =
                response.responses.into_iter().flat_map(|topic| topic.partitions).next().unwrap_or_default();
            match E::try_from_code(response.error_code).or(E::try_from_code(data.error_code)) {
                None => {}
                Some(E::OffsetOutOfRange | E::CorruptMessage | E::TopicAuthorizationFailed) => break,
                Some(code) => return Err(self.error(partition, code, None)),
            }
            let mut batch = data.records.unwrap_or_default();
            if let Ok(header) = BatchHeader::read(&batch) {
                batch.truncate(header.len);
                // Our broker fills a gap with a marker of no producer.
                let is_filler = header.is_control() && header.producer_id < 0;
                return Ok((header.base_offset <= offset && !is_filler).then_some((header, batch)));
            } else if response.throttle_time_ms <= 0 {
                break;
            }
        }
        Ok(None)
    }
}

/// The batches that a consumer sees in a response, and the offset to fetch next.
fn visible_batches(
    data: PartitionData,
    from: i64,
    isolation: Isolation,
) -> Result<(Vec<Bytes>, i64), BatchError> {
    let mut starts =
        data.aborted_transactions.filter(|_| isolation == Isolation::ReadCommitted).unwrap_or_default();
    starts.sort_unstable_by_key(|transaction| std::cmp::Reverse(transaction.first_offset));
    let (mut rest, mut aborting) = (data.records.unwrap_or_default(), BTreeSet::new());
    let (mut batches, mut next) = (Vec::new(), from);
    loop {
        let header = match BatchHeader::read(&rest) {
            Ok(header) if header.len <= rest.len() => {
                let found = checksum(&rest[..header.len]);
                if found == header.crc {
                    Ok(header)
                } else {
                    Err(BatchError::Checksum { found, stated: header.crc })
                }
            }
            // Kafka cuts the last batch off at the size limit.
            Ok(_) | Err(BatchError::Short(_)) => return Ok((batches, next)),
            Err(error) => Err(error),
        };
        let header = match header {
            Ok(header) => header,
            // The next fetch starts at this batch, and reports it.
            Err(_) if next > from => return Ok((batches, next)),
            Err(error) => return Err(error),
        };
        let batch = rest.split_to(header.len);
        next = next.max(header.base_offset.saturating_add(i64::from(header.last_offset_delta) + 1));
        while let Some(transaction) = starts.pop_if(|transaction| transaction.first_offset < next) {
            aborting.insert(transaction.producer_id.0);
        }
        if is_abort_marker(&batch) {
            aborting.remove(&header.producer_id);
        } else if !(header.is_control()
            || header.is_transactional() && aborting.contains(&header.producer_id))
        {
            batches.push(batch);
        }
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::fetch_response::AbortedTransaction;

    use super::*;
    use crate::batch::{BatchBuilder, marker, set_producer};

    fn record_of(producer: i64) -> Bytes {
        let mut builder = BatchBuilder::new();
        builder.push(0, 1, b"key", None);
        set_producer(builder.finish(0), (producer, 0), 0, true)
    }

    /// Batches of one offset each, from 0 on.
    fn joined(batches: &[Bytes]) -> Vec<u8> {
        (0_i64..)
            .zip(batches)
            .flat_map(|(offset, batch)| [&offset.to_be_bytes(), &batch[8..]].concat())
            .collect()
    }

    fn visible(records: &[u8], from: i64, isolation: Isolation) -> Result<(Vec<i64>, i64), BatchError> {
        let aborted = AbortedTransaction::default().with_producer_id(7.into()).with_first_offset(2);
        let data = PartitionData::default().with_aborted_transactions(Some(vec![aborted]));
        let (batches, next) =
            visible_batches(data.with_records(Some(records.to_vec().into())), from, isolation)?;
        Ok((batches.iter().map(|batch| BatchHeader::read(batch).unwrap().base_offset).collect(), next))
    }

    #[test]
    fn only_the_aborted_transaction_of_a_producer_is_hidden() {
        let end = |is_commit| marker((7, 0), is_commit, 0, 1);
        let records =
            joined(&[record_of(7), end(true), record_of(7), record_of(8), end(false), record_of(7)]);
        assert_eq!(visible(&records, 0, Isolation::ReadCommitted), Ok((vec![0, 3, 5], 6)));
        assert_eq!(visible(&records, 0, Isolation::ReadUncommitted), Ok((vec![0, 2, 3, 5], 6)));
    }

    #[test]
    fn the_batches_before_a_cut_or_corrupt_one_are_returned() {
        let mut records = joined(&[record_of(8), record_of(8)]);
        let second = records.len() / 2;
        for len in second..records.len() {
            assert_eq!(visible(&records[..len], 0, Isolation::ReadCommitted), Ok((vec![0], 1)));
        }
        *records.last_mut().unwrap() ^= 1;
        assert_eq!(visible(&records, 0, Isolation::ReadCommitted), Ok((vec![0], 1)));
        let error = visible(&records[second..], 1, Isolation::ReadCommitted);
        assert!(matches!(error, Err(BatchError::Checksum { .. })));
    }
}
