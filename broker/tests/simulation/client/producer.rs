//! Plain, idempotent and transactional producers.
//!
//! A record is written as text: `value`, `key=value`, or `key=` for a tombstone. A value that ends in
//! `~N` is sent with N bytes of padding, which consumers check and remove. The padding compresses to almost
//! nothing if N is odd, and otherwise not at all.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, ProduceRequest,
    TxnOffsetCommitRequest,
};
use kafka_protocol::records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType};

use super::{Client, Connection, Result, To, check, retry, text};

/// It begins with a tab.
pub(super) fn padding(value: &str) -> Vec<u8> {
    static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut bytes = vec![0; 1 << 20];
        fastrand::Rng::with_seed(1).fill(&mut bytes);
        bytes
    });
    let len: usize = value.rsplit_once('~').and_then(|(_, bytes)| bytes.parse().ok()).unwrap_or(0);
    let mut padding = vec![b'\t'; len];
    if len > 0 && len.is_multiple_of(2) {
        let start = crc32c::crc32c(value.as_bytes()) as usize % (NOISE.len() / 4);
        for part in padding[1..].chunks_mut(NOISE.len() - start) {
            part.copy_from_slice(&NOISE[start..][..part.len()]);
        }
    }
    padding
}

/// A Produce request for one partition, with `acks=all`. Sending it again is a retry.
#[derive(Clone)]
pub(crate) struct Batch {
    pub request: ProduceRequest,
    version: i16,
}

impl Batch {
    pub(crate) fn leader(&self) -> To<'_> {
        let topic = &self.request.topic_data[0];
        To::Leader(&topic.name, topic.partition_data[0].index)
    }
}

impl Connection {
    /// Sends all batches before it reads the first response. Returns their base offsets.
    pub(crate) async fn produce(&mut self, batches: &[Batch]) -> Result<Vec<Result<i64>>> {
        let mut results = Vec::new();
        self.produce_into(batches, &mut results).await.map(|()| results)
    }

    async fn produce_into(&mut self, batches: &[Batch], results: &mut Vec<Result<i64>>) -> Result<()> {
        for batch in batches {
            self.send(&batch.request, batch.version).await?;
        }
        for batch in batches {
            let response = self.receive::<ProduceRequest>(batch.version).await?;
            let partition = &response.responses[0].partition_responses[0];
            results.push(check(partition.error_code).map(|()| partition.base_offset));
        }
        Ok(())
    }
}

impl Client {
    /// As [`Connection::produce`]. If the connection breaks, the remaining batches get its error.
    pub(crate) async fn pipeline(&self, node: i32, batches: &[Batch]) -> Vec<Result<i64>> {
        let mut results = Vec::new();
        let exchange = async {
            let mut connection = self.connect(node).await?;
            connection.produce_into(batches, &mut results).await.map(|()| self.release(node, connection))
        };
        if let Err(error) = exchange.await {
            results.resize(batches.len(), Err(error));
        }
        results
    }

    pub(crate) async fn send_to(&self, node: i32, batch: &Batch) -> Result<i64> {
        self.pipeline(node, std::slice::from_ref(batch)).await[0]
    }

    pub(crate) async fn send(&self, batch: &Batch) -> Result<i64> {
        self.route(batch.leader(), async |node| self.send_to(node, batch).await).await
    }

    /// Writes one batch exactly once, and returns its base offset.
    pub(crate) async fn produce(&self, topic: &str, partition: i32, records: &[impl AsRef<str>]) -> i64 {
        Producer::idempotent(self).await.send(topic, partition, records).await.unwrap()
    }
}

#[derive(Clone)]
pub(crate) struct Producer {
    client: Client,
    transactional_id: Option<String>,
    pub id: i64,
    pub epoch: i16,
    /// Whether each transaction gets a new epoch, and its partitions are added implicitly (KIP-890).
    pub bumps_epoch: bool,
    /// What it adds to the time for its records' timestamps. With `i64::MIN` they have none.
    pub shift_ms: i64,
    sequences: BTreeMap<(String, i32), i32>,
}

impl Producer {
    pub(crate) fn plain(client: &Client) -> Producer {
        let (client, sequences) = (client.clone(), BTreeMap::new());
        Producer {
            client,
            transactional_id: None,
            id: -1,
            epoch: -1,
            bumps_epoch: false,
            shift_ms: 0,
            sequences,
        }
    }

    pub(crate) async fn idempotent(client: &Client) -> Producer {
        Producer::init(client, None, 0).await.unwrap()
    }

    pub(crate) async fn transactional(client: &Client, id: &str) -> Producer {
        Producer::init(client, Some(id), 600_000).await.unwrap()
    }

    pub(crate) async fn init(client: &Client, name: Option<&str>, timeout_ms: i32) -> Result<Producer> {
        let request = InitProducerIdRequest::default().with_transactional_id(name.map(text));
        let request = request.with_transaction_timeout_ms(timeout_ms);
        let send = async |node| {
            let response = client.call(node, &request, 5).await?;
            check(response.error_code).map(|()| (response.producer_id.0, response.producer_epoch))
        };
        let (id, epoch) = match name {
            Some(name) => client.route(To::Transaction(name), send).await?,
            None => retry(async || send(client.any_node()).await).await?,
        };
        Ok(Producer { transactional_id: name.map(str::to_owned), id, epoch, ..Producer::plain(client) })
    }

    /// The same producer, after its bootstrap address has been given to another deployment.
    pub(crate) fn moved_to(self, client: &Client) -> Producer {
        Producer { client: client.clone(), ..self }
    }

    /// A batch with the next sequence numbers.
    pub(crate) fn batch(&mut self, topic: &str, partition: i32, records: &[impl AsRef<str>]) -> Batch {
        let next = self.sequences.entry((topic.to_owned(), partition)).or_default();
        let first = if self.id < 0 { -1 } else { std::mem::replace(next, *next + records.len() as i32) };
        let records = Vec::from_iter((0..).zip(records).map(|(at, it)| self.record(first, at, it.as_ref())));
        let (mut bytes, options) =
            (BytesMut::new(), RecordEncodeOptions { version: 2, compression: Compression::None });
        RecordBatchEncoder::encode(&mut bytes, &records, &options).unwrap();
        let data = PartitionProduceData::default().with_index(partition).with_records(Some(bytes.freeze()));
        let topic = TopicProduceData::default().with_name(text(topic)).with_partition_data(vec![data]);
        let request =
            ProduceRequest::default().with_acks(-1).with_timeout_ms(5000).with_topic_data(vec![topic]);
        let request = request.with_transactional_id(self.transactional_id.as_deref().map(text));
        Batch { request, version: 11 + i16::from(self.bumps_epoch) }
    }

    fn record(&self, first_sequence: i32, index: i32, record: &str) -> Record {
        let (key, value) = record.split_once('=').unwrap_or(("", record));
        let field = |bytes: Vec<u8>| (!bytes.is_empty()).then(|| Bytes::from(bytes));
        Record {
            transactional: self.transactional_id.is_some(),
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id: self.id,
            producer_epoch: self.epoch,
            timestamp_type: TimestampType::Creation,
            offset: index.into(),
            sequence: first_sequence + index,
            timestamp: (thalweg_io::wall_ms() + self.shift_ms).max(-1),
            key: field(key.into()),
            value: field([value.as_bytes(), &padding(value)].concat()),
            headers: Default::default(),
        }
    }

    /// Writes a batch, in the open transaction if the producer is transactional. Returns its base offset.
    pub(crate) async fn send(
        &mut self,
        topic: &str,
        partition: i32,
        records: &[impl AsRef<str>],
    ) -> Result<i64> {
        self.add_partition(topic, partition).await?;
        let batch = self.batch(topic, partition, records);
        self.client.send(&batch).await
    }

    fn name(&self) -> &str {
        self.transactional_id.as_deref().expect("the producer is transactional")
    }

    pub(crate) async fn add_partition(&self, topic: &str, partition: i32) -> Result<()> {
        if self.transactional_id.is_none() || self.bumps_epoch {
            return Ok(());
        }
        let topic =
            AddPartitionsToTxnTopic::default().with_name(text(topic)).with_partitions(vec![partition]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(text(self.name()))
            .with_v3_and_below_producer_id(self.id.into())
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let send = async |node| {
            let topics = self.client.call(node, &request, 3).await?.results_by_topic_v3_and_below;
            check(topics[0].results_by_partition[0].partition_error_code)
        };
        self.client.route(To::Transaction(self.name()), send).await
    }

    /// Commits a group's offset with the open transaction.
    pub(crate) async fn send_offset(
        &self,
        group: &str,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> Result<()> {
        if !self.bumps_epoch {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(text(self.name()))
                .with_group_id(text(group));
            let request = request.with_producer_id(self.id.into()).with_producer_epoch(self.epoch);
            let send = async |node| check(self.client.call(node, &request, 3).await?.error_code);
            self.client.route(To::Transaction(self.name()), send).await?;
        }
        let part = TxnOffsetCommitRequestPartition::default().with_partition_index(partition);
        let topic = TxnOffsetCommitRequestTopic::default().with_name(text(topic));
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(text(self.name()))
            .with_group_id(text(group))
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch)
            .with_topics(vec![topic.with_partitions(vec![part.with_committed_offset(offset)])]);
        let send = async |node| {
            let response = self.client.call(node, &request, 4 + i16::from(self.bumps_epoch)).await?;
            check(response.topics[0].partitions[0].error_code)
        };
        self.client.route(To::Group(group), send).await
    }

    pub(crate) async fn commit(&mut self) -> Result<()> {
        self.end(true).await
    }

    pub(crate) async fn abort(&mut self) -> Result<()> {
        self.end(false).await
    }

    async fn end(&mut self, commits: bool) -> Result<()> {
        let request =
            EndTxnRequest::default().with_transactional_id(text(self.name())).with_committed(commits);
        let request = request.with_producer_id(self.id.into()).with_producer_epoch(self.epoch);
        let send = async |node| {
            let response = self.client.call(node, &request, 4 + i16::from(self.bumps_epoch)).await?;
            check(response.error_code).map(|()| (response.producer_id.0, response.producer_epoch))
        };
        let next = self.client.route(To::Transaction(self.name()), send).await?;
        if self.bumps_epoch {
            (self.id, self.epoch) = next;
            self.sequences.clear();
        }
        Ok(())
    }
}
