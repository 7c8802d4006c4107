//! Requests as bytes, and a plain connection to send them by.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    ApiVersionsRequest, FetchRequest, ProduceRequest, RequestHeader, ResponseHeader, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Longest that anything here may take: it only ends a test that hangs.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);
/// The topic that tests write to.
pub(crate) const TOPIC: &str = "orders";
/// The last version that names topics, and does not number them.
pub(crate) const FETCH: i16 = 12;
/// As current clients send it.
pub(crate) const PRODUCE: i16 = 9;

/// A request with its length in front.
pub(crate) fn frame<R: Request>(request: &R, version: i16) -> Bytes {
    let header = RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
    let mut body = BytesMut::new();
    header.encode(&mut body, R::header_version(version)).unwrap();
    request.encode(&mut body, version).unwrap();
    let mut frame = BytesMut::new();
    frame.put_u32(body.len() as u32);
    frame.put_slice(&body);
    frame.freeze()
}

/// What every client asks first.
pub(crate) fn api_versions() -> Bytes {
    frame(&ApiVersionsRequest::default(), 0)
}

/// A batch of records without keys.
pub(crate) fn batch(values: &[&[u8]]) -> Bytes {
    let mut records = Vec::new();
    for (offset_delta, value) in (0..).zip(values) {
        let mut record = vec![0, 0]; // attributes, time delta
        put_varint(&mut record, offset_delta);
        record.put_u8(1); // no key
        put_varint(&mut record, value.len() as i64);
        record.put_slice(value);
        record.put_u8(0);
        put_varint(&mut records, record.len() as i64);
        records.append(&mut record);
    }

    let count = values.len() as i32;
    let mut checked = Vec::new();
    checked.put_i16(0);
    checked.put_i32(count - 1);
    checked.put_slice(&[0; 8 + 8]); // both times
    checked.put_slice(&[0xff; 8 + 2 + 4]); // no idempotent producer
    checked.put_i32(count);
    checked.append(&mut records);
    let mut batch = BytesMut::new();
    batch.put_i64(0);
    batch.put_i32(4 + 1 + 4 + checked.len() as i32);
    batch.put_i32(-1);
    batch.put_i8(2);
    batch.put_u32(crc32c::crc32c(&checked));
    batch.put_slice(&checked);
    batch.freeze()
}

fn put_varint(out: &mut Vec<u8>, value: i64) {
    let mut left = ((value << 1) ^ (value >> 63)) as u64;
    while left >= 0x80 {
        out.put_u8(left as u8 | 0x80);
        left >>= 7;
    }
    out.put_u8(left as u8);
}

/// Sends one record to the topic's partition 0.
pub(crate) fn produce(value: &[u8]) -> ProduceRequest {
    let partition = PartitionProduceData::default().with_index(0).with_records(Some(batch(&[value])));
    let name = TopicName(StrBytes::from_static_str(TOPIC));
    let topic = TopicProduceData::default().with_name(name).with_partition_data(vec![partition]);
    ProduceRequest::default().with_acks(-1).with_timeout_ms(60_000).with_topic_data(vec![topic])
}

/// Asks for the topic's partition 0 from an offset on.
pub(crate) fn fetch(from: i64, bytes_max: i32) -> FetchRequest {
    let partition = FetchPartition::default().with_fetch_offset(from).with_partition_max_bytes(bytes_max);
    let name = TopicName(StrBytes::from_static_str(TOPIC));
    let topic = FetchTopic::default().with_topic(name).with_partitions(vec![partition]);
    FetchRequest::default()
        .with_max_bytes(bytes_max)
        .with_min_bytes(1)
        .with_max_wait_ms(500)
        .with_topics(vec![topic])
}

/// A connection without manners.
pub(crate) struct Raw(pub(crate) TcpStream);

impl Raw {
    pub(crate) async fn connect(address: SocketAddr) -> Raw {
        let stream = TcpStream::connect(address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        Raw(stream)
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
    }

    /// The next answer's body.
    pub(crate) async fn answer(&mut self) -> Vec<u8> {
        let read = async {
            let mut answer = vec![0; self.0.read_u32().await.unwrap() as usize];
            self.0.read_exact(&mut answer).await.unwrap();
            answer
        };
        timeout(PATIENCE, read).await.expect("no answer")
    }

    /// Asks and waits for the answer.
    pub(crate) async fn call<R: Request>(&mut self, request: &R, version: i16) -> R::Response {
        self.send(&frame(request, version)).await;
        self.answer_to::<R>(version).await
    }

    /// The next answer, to a request of this kind.
    pub(crate) async fn answer_to<R: Request>(&mut self, version: i16) -> R::Response {
        let mut answer = Bytes::from(self.answer().await);
        let header = <R::Response as HeaderVersion>::header_version(version);
        ResponseHeader::decode(&mut answer, header).unwrap();
        R::Response::decode(&mut answer, version).unwrap()
    }

    /// Waits until the broker ends the connection; returns how many bytes came before.
    pub(crate) async fn ended(&mut self) -> usize {
        let mut rest = Vec::new();
        // Closed with something unread it ends with an error, which is an end too.
        let _ = timeout(PATIENCE, self.0.read_to_end(&mut rest)).await.expect("the connection goes on");
        rest.len()
    }
}
