//! The producer of the commands and the benchmarks. It batches records, keeps requests in flight, and sends
//! a batch again when its leader has moved.
//!
//! It has no task of its own: the caller adds records, and drives it by waiting for deliveries. The caller
//! also bounds its memory, by waiting while [`Producer::queued_bytes`] is high.

mod queue;
mod transaction;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{ProduceRequest, TransactionalId};

use self::queue::{Phase, Queue};
use crate::batch::Compression;
use crate::client::connection::pipeline::Sent;
use crate::client::{ClientError, TopicClient};

/// Later versions have other rules for transactions (KIP-890), which older brokers lack.
const PRODUCE_VERSION_MAX: i16 = 11;

/// How a [`Producer`] writes.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ProducerOptions {
    /// Kafka's `acks`: -1, 1 or 0. An idempotent producer needs -1.
    pub acks: i16,
    /// The codec of the batches that it builds.
    pub compression: Compression,
    /// Size of those batches before compression. A larger record has a batch of its own.
    pub batch_bytes: usize,
    /// Batches of different partitions share a request up to this size.
    pub request_bytes: usize,
}

impl Default for ProducerOptions {
    fn default() -> ProducerOptions {
        // Brokers take batches of 1 MB by default.
        ProducerOptions {
            acks: -1,
            compression: Compression::None,
            batch_bytes: 500_000,
            request_bytes: 1 << 20,
        }
    }
}

/// A record to produce.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct NewRecord<'a> {
    /// Milliseconds since 1970, or -1 for none.
    pub timestamp_ms: i64,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// Its value; none for a tombstone.
    pub value: Option<&'a [u8]>,
    /// The names and values of its headers.
    pub headers: &'a [(&'a [u8], Option<&'a [u8]>)],
}

impl<'a> NewRecord<'a> {
    /// A record with these fields.
    #[must_use]
    pub fn new(
        timestamp_ms: i64,
        key: Option<&'a [u8]>,
        value: Option<&'a [u8]>,
        headers: &'a [(&'a [u8], Option<&'a [u8]>)],
    ) -> NewRecord<'a> {
        NewRecord { timestamp_ms, key, value, headers }
    }

    /// Bytes of its key, its value and its headers.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let len = |field: Option<&[u8]>| field.map_or(0, <[u8]>::len);
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + len(*value)).sum();
        len(self.key) + len(self.value) + headers
    }
}

/// What has become of the oldest records of a partition.
#[derive(Debug)]
#[non_exhaustive]
pub struct Delivery {
    /// The partition.
    pub partition: i32,
    /// How many records.
    pub records: u32,
    /// The sequence number of the first, if the producer is idempotent.
    pub sequence: i32,
    /// The time since their batch was complete, with retries.
    pub latency: Duration,
    /// The offset of the first, if the broker has said it; or why the broker refuses them. An idempotent
    /// producer narrows a refusal down to one record. All later records of that partition are dropped.
    pub result: Result<Option<i64>, ClientError>,
}

/// What makes a producer idempotent.
struct Identity {
    /// Its id and epoch.
    producer: (i64, i16),
    /// Its transactional id, and the broker that coordinates it.
    transactional: Option<(TransactionalId, i32)>,
}

struct InFlight {
    node: i32,
    sent: Sent,
    partitions: Vec<i32>,
}

/// A request that may take more batches.
struct Draft {
    node: i32,
    bytes: usize,
    batches: Vec<PartitionProduceData>,
}

/// Writes records to one topic. Until it is made idempotent, a retry may repeat or reorder them.
pub struct Producer {
    topic: TopicClient,
    options: ProducerOptions,
    identity: Option<Identity>,
    /// By partition.
    queues: Vec<Queue>,
    /// The partitions with records to send.
    unsent: Vec<i32>,
    queued_bytes: usize,
    in_flight: VecDeque<InFlight>,
    deliveries: VecDeque<Delivery>,
    /// Whether a batch has failed. Nothing is sent then until all responses are in.
    is_draining: bool,
    /// The error to recover from at that point.
    failure: Option<ClientError>,
}

impl Producer {
    /// A producer for the partitions that the topic has now.
    #[must_use]
    pub fn new(topic: TopicClient, options: ProducerOptions) -> Producer {
        Producer {
            queues: (0..topic.partitions()).map(|_| Queue::default()).collect(),
            topic,
            options,
            identity: None,
            unsent: Vec::new(),
            queued_bytes: 0,
            in_flight: VecDeque::new(),
            deliveries: VecDeque::new(),
            is_draining: false,
            failure: None,
        }
    }

    /// Its client, which takes other requests only while the producer [is idle](Self::is_idle).
    pub fn topic(&mut self) -> &mut TopicClient {
        &mut self.topic
    }

    /// Its producer id and epoch, or -1 for both unless it is idempotent.
    #[must_use]
    pub fn id(&self) -> (i64, i16) {
        self.identity.as_ref().map_or((-1, -1), |identity| identity.producer)
    }

    /// The number of partitions that it can write to.
    #[must_use]
    pub fn partitions(&self) -> i32 {
        self.queues.len() as i32
    }

    /// Looks the topic up again, and takes on the partitions that were added. The producer must be idle.
    ///
    /// # Errors
    /// An error that is not transient, or has lasted too long.
    pub async fn refresh(&mut self) -> Result<(), ClientError> {
        assert!(self.is_idle(), "the lookup may need a connection that has requests in flight");
        if let Err(error) = self.topic.look_up().await {
            self.topic.recover(error).await?;
        }
        self.topic.note_success();
        self.queues.resize_with(self.topic.partitions() as usize, Queue::default);
        Ok(())
    }

    /// Bytes of the records that have not been delivered.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Whether there is no delivery to wait for.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.queued_bytes == 0 && self.in_flight.is_empty() && self.deliveries.is_empty()
    }

    /// Queues a record.
    ///
    /// # Errors
    /// If the codec fails.
    ///
    /// # Panics
    /// If there is no such partition.
    pub fn append(&mut self, partition: i32, record: &NewRecord<'_>) -> Result<(), ClientError> {
        self.change(partition, |queue, options| queue.append(record, options))
    }

    /// Queues a complete batch without a producer id.
    ///
    /// # Errors
    /// If it is not a batch.
    ///
    /// # Panics
    /// If there is no such partition.
    pub fn append_batch(&mut self, partition: i32, batch: Bytes) -> Result<(), ClientError> {
        self.change(partition, |queue, options| queue.close(options).and_then(|()| queue.push(batch)))
    }

    /// Keeps the totals and the list of unsent partitions in step with a queue.
    fn change<T>(&mut self, partition: i32, change: impl FnOnce(&mut Queue, &ProducerOptions) -> T) -> T {
        let queue = &mut self.queues[partition as usize];
        self.queued_bytes -= queue.bytes();
        let result = change(queue, &self.options);
        self.queued_bytes += queue.bytes();
        if queue.has_unsent() && !std::mem::replace(&mut queue.is_listed, true) {
            self.unsent.push(partition);
        }
        result
    }

    /// Sends what is queued, and waits for the next delivery. Returns none if the producer is idle.
    ///
    /// # Errors
    /// An error that is not transient, or has lasted too long. Undelivered records may have been stored.
    pub async fn deliver(&mut self) -> Result<Option<Delivery>, ClientError> {
        loop {
            if let Some(delivery) = self.deliveries.pop_front() {
                return Ok(Some(delivery));
            }
            if self.is_draining && self.in_flight.is_empty() {
                self.rewind();
                if let Some(error) = self.failure.take() {
                    self.topic.recover(error).await?;
                }
            }
            if self.is_idle() {
                return Ok(None);
            }
            // The responses that arrived together come first, so that what replaces them is one write.
            if !self.in_flight.front().is_some_and(|oldest| self.topic.has_response(oldest.node)) {
                self.send().await;
            }
            if let Err(error) = self.receive().await {
                self.disconnect(error);
            }
        }
    }

    /// Sends what is queued without waiting for a response. [`deliver`](Self::deliver) handles a failure.
    pub async fn send(&mut self) {
        if !self.is_draining
            && let Err(error) = self.try_send().await
        {
            self.disconnect(error);
        }
    }

    async fn try_send(&mut self) -> Result<(), ClientError> {
        let transactional = self.identity.as_ref().and_then(|identity| identity.transactional.as_ref());
        let transactional_id = transactional.map(|(id, _)| id.clone());
        for Draft { node, batches, .. } in self.drafts()? {
            let partitions = batches.iter().map(|batch| batch.index).collect();
            let topic = TopicProduceData::default().with_name(self.topic.name.clone());
            let request = ProduceRequest::default()
                .with_transactional_id(transactional_id.clone())
                .with_acks(self.options.acks)
                .with_timeout_ms(self.topic.cluster.broker_timeout_ms())
                .with_topic_data(vec![topic.with_partition_data(batches)]);
            let sent = self.topic.push(node, &request, PRODUCE_VERSION_MAX).await?;
            self.in_flight.push_back(InFlight { node, sent, partitions });
        }
        self.topic.flush::<ProduceRequest>().await
    }

    /// Puts each batch that may be sent now into a request for its leader.
    fn drafts(&mut self) -> Result<Vec<Draft>, ClientError> {
        let (mut drafts, mut last_of_node) = (Vec::<Draft>::new(), BTreeMap::new());
        for partition in std::mem::take(&mut self.unsent) {
            self.queues[partition as usize].is_listed = false;
            let leader = self.topic.leader(partition);
            let is_offline = leader.is_err();
            self.change(
                partition,
                |queue, options| if is_offline { Ok(()) } else { queue.close_if_idle(options) },
            )?;
            let node = match leader {
                Ok(node) => node,
                Err(error) => {
                    self.fail(error);
                    continue;
                }
            };
            while let Some(batch) = self.queues[partition as usize].take(self.identity.as_ref()) {
                // A request has at most one batch of a partition.
                let has_room = |draft: &Draft| {
                    draft.bytes + batch.len() <= self.options.request_bytes
                        && draft.batches.last().is_some_and(|last| last.index != partition)
                };
                if !last_of_node.get(&node).is_some_and(|at: &usize| has_room(&drafts[*at])) {
                    last_of_node.insert(node, drafts.len());
                    drafts.push(Draft { node, bytes: 0, batches: Vec::new() });
                }
                let draft = &mut drafts[last_of_node[&node]];
                draft.bytes += batch.len();
                draft
                    .batches
                    .push(PartitionProduceData::default().with_index(partition).with_records(Some(batch)));
            }
        }
        Ok(drafts)
    }

    /// Waits for the response to the oldest request.
    async fn receive(&mut self) -> Result<(), ClientError> {
        let Some(InFlight { node, sent, partitions }) = self.in_flight.pop_front() else { return Ok(()) };
        if self.options.acks == 0 {
            let unknown = PartitionProduceResponse::default().with_base_offset(-1);
            return partitions.into_iter().try_for_each(|partition| self.settle(partition, &unknown));
        }
        let topics = self.topic.response::<ProduceRequest>(node, sent).await?.responses;
        let results = topics.first().map_or(&[][..], |topic| &topic.partition_responses);
        for (at, partition) in partitions.into_iter().enumerate() {
            // Most brokers keep the order of the request.
            let result = results.get(at).into_iter().chain(results).find(|it| it.index == partition);
            let why = Some("the broker's response omits it");
            let omitted = || self.topic.error(partition, ResponseError::UnknownServerError, why);
            self.settle(partition, result.ok_or_else(omitted)?)?;
        }
        Ok(())
    }

    /// Takes the result of a partition's oldest batch in flight.
    fn settle(&mut self, partition: i32, response: &PartitionProduceResponse) -> Result<(), ClientError> {
        use ResponseError as E;
        let queue = &mut self.queues[partition as usize];
        if queue.phase != Phase::Sending {
            // It is sent again after the batch that failed. The broker recognizes it if it was stored.
            return Ok(());
        }
        let result = match E::try_from_code(response.error_code) {
            None | Some(E::DuplicateSequenceNumber) => Ok(Some(response.base_offset).filter(|it| *it >= 0)),
            Some(code) => {
                (queue.phase, self.is_draining) = (Phase::Failed, true);
                let of_record = response.record_errors.first().map(|it| &it.batch_index_error_message);
                let message = of_record.and_then(Option::as_deref).or(response.error_message.as_deref());
                let error = self.topic.error(partition, code, message);
                let is_too_large = matches!(code, E::MessageTooLarge | E::RecordListTooLarge);
                if !is_too_large
                    && !matches!(code, E::InvalidRecord | E::InvalidTimestamp | E::CorruptMessage)
                {
                    self.fail(error);
                    return Ok(());
                }
                if self.identity.is_some()
                    && let Some(half_bytes) = self.change(partition, Queue::split_oldest)?
                {
                    if is_too_large {
                        self.options.batch_bytes = self.options.batch_bytes.min(half_bytes);
                    }
                    return Ok(());
                }
                Err(error)
            }
        };
        self.topic.note_success();
        let (is_stored, sequence) = (result.is_ok(), self.queues[partition as usize].sequence);
        let (records, latency) = self.change(partition, |queue, _| queue.remove_oldest(is_stored));
        self.deliveries.push_back(Delivery { partition, records, sequence, latency, result });
        Ok(())
    }

    fn fail(&mut self, error: ClientError) {
        self.is_draining = true;
        if self.failure.as_ref().is_none_or(crate::client::is_transient) {
            self.failure = Some(error);
        }
    }

    fn disconnect(&mut self, error: ClientError) {
        self.in_flight.clear();
        self.fail(error);
    }

    /// Every batch that has not been delivered is to be sent again.
    fn rewind(&mut self) {
        self.is_draining = false;
        self.unsent.clear();
        for partition in 0..self.partitions() {
            self.change(partition, |queue, _| queue.rewind());
        }
    }
}
