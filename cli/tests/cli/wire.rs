//! Kafka requests that put a broker into the state that a test needs.

use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    DeleteRecordsRequest, GroupId, OffsetCommitRequest, ProduceRequest, TopicName,
};
use kafka_protocol::protocol::Request;
use kafka_protocol::records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType};
use thalweg_broker::client::{ClientError, Connection, Settings};

use crate::served::Served;

fn try_call<R: Request>(broker: &Served, request: &R) -> Result<R::Response, ClientError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        Connection::open(&broker.address, &Settings::default()).await?.call(request).await
    })
}

pub(crate) fn call<R: Request>(broker: &Served, request: &R) -> R::Response {
    try_call(broker, request).unwrap()
}

/// Deletes a partition's records before an offset.
pub(crate) fn trim(broker: &Served, topic: &'static str, partition: i32, before: i64) {
    let part = DeleteRecordsPartition::default().with_partition_index(partition).with_offset(before);
    let asked = DeleteRecordsTopic::default().with_name(TopicName(topic.into())).with_partitions(vec![part]);
    let response =
        try_call(broker, &DeleteRecordsRequest::default().with_topics(vec![asked]).with_timeout_ms(60_000));
    let described = broker.run(&format!("topic describe {topic} --json")).json().remove(0);
    assert_eq!(described["partitions"][partition as usize]["log_start"], before, "{response:?}");
}

/// Commits an offset in partition 0, for a group without members.
pub(crate) fn commit(broker: &Served, group: &'static str, topic: &'static str, offset: i64) {
    let part = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let asked =
        OffsetCommitRequestTopic::default().with_name(TopicName(topic.into())).with_partitions(vec![part]);
    let request =
        OffsetCommitRequest::default().with_group_id(GroupId(group.into())).with_topics(vec![asked]);
    assert_eq!(call(broker, &request).topics[0].partitions[0].error_code, 0);
}

/// The record at this place in a batch, of no producer.
pub(crate) fn record(index: i32) -> Record {
    Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: index.into(),
        sequence: index,
        timestamp: thalweg_broker::topics::now_ms(),
        key: None,
        value: Some(vec![b'x'; 100].into()),
        headers: Default::default(),
    }
}

/// Sends records as one batch. Returns the error code.
pub(crate) fn produce(
    broker: &Served,
    request: ProduceRequest,
    (topic, partition): (&'static str, i32),
    records: &[Record],
) -> i16 {
    let (mut batch, options) =
        (Vec::new(), RecordEncodeOptions { version: 2, compression: Compression::None });
    RecordBatchEncoder::encode(&mut batch, records, &options).unwrap();
    let part = PartitionProduceData::default().with_index(partition).with_records(Some(batch.into()));
    let topic =
        TopicProduceData::default().with_name(TopicName(topic.into())).with_partition_data(vec![part]);
    let request = request.with_acks(-1).with_timeout_ms(60_000).with_topic_data(vec![topic]);
    call(broker, &request).responses[0].partition_responses[0].error_code
}

/// Appends 100 records of 100 bytes.
pub(crate) fn fill(broker: &Served, topic: &'static str, partition: i32) {
    let records = Vec::from_iter((0..100).map(record));
    assert_eq!(produce(broker, ProduceRequest::default(), (topic, partition), &records), 0);
}
