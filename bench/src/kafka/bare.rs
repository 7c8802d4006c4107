//! A minimal server, as a baseline for produce requests. One thread reads a request, appends, waits for the
//! acknowledgement, and sends a response that was encoded in advance.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::thread;

use bytes::BytesMut;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::metadata_response::{MetadataResponseBroker, MetadataResponseTopic};
use kafka_protocol::messages::produce_response::TopicProduceResponse;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, MetadataRequest, MetadataResponse, ProduceRequest,
    ProduceResponse,
};
use thalweg::{Batch, Partition};

use crate::Result;
use crate::kafka::frames;

/// Room for a request: one record of 1 KiB.
const REQUEST_BYTES: usize = 16 << 10;
/// The version of Produce and of Metadata.
const VERSION: i16 = 9;

/// Serves one client on loopback until it disconnects. Each produce request appends `batch` to `partition`.
/// If an append fails, the server closes the connection.
pub(super) fn serve(partition: Partition, batch: Batch) -> Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let (address, mut responses) = (listener.local_addr()?, responses()?);
    thread::Builder::new()
        .name("bare".into())
        .spawn(move || answer_all(&listener, &partition, &batch, &mut responses))?;
    Ok(address)
}

/// The responses of a single broker with a topic of one partition.
fn responses() -> Result<[(ApiKey, Vec<u8>); 3]> {
    let api = |key: ApiKey| ApiVersion::default().with_api_key(key as i16).with_max_version(VERSION);
    let versions =
        ApiVersionsResponse::default().with_api_keys([ApiKey::Produce, ApiKey::Metadata].map(api).into());
    let metadata = MetadataResponse::default()
        .with_brokers(vec![MetadataResponseBroker::default()])
        .with_topics(vec![MetadataResponseTopic::default().with_partitions(vec![Default::default()])]);
    let produced = ProduceResponse::default().with_responses(vec![
        TopicProduceResponse::default().with_partition_responses(vec![Default::default()]),
    ]);
    Ok([
        (ApiKey::Produce, frames::response::<ProduceRequest>(&produced, VERSION)?.into()),
        (ApiKey::Metadata, frames::response::<MetadataRequest>(&metadata, VERSION)?.into()),
        (ApiKey::ApiVersions, frames::response::<ApiVersionsRequest>(&versions, 3)?.into()),
    ])
}

fn answer_all(
    listener: &TcpListener,
    partition: &Partition,
    batch: &Batch,
    responses: &mut [(ApiKey, Vec<u8>)],
) -> Result<()> {
    let (mut stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    let (mut room, mut read) = (vec![0; REQUEST_BYTES], BytesMut::new());
    loop {
        let len = stream.read(&mut room)?;
        if len == 0 {
            return Ok(());
        }
        read.extend_from_slice(&room[..len]);
        while let Some(request) = frames::take(&mut read) {
            // A request starts with its key, its version and its correlation id.
            let header = request.first_chunk::<8>().ok_or("the request has no header")?;
            let found = responses.iter_mut().find(|(key, _)| header[..2] == (*key as i16).to_be_bytes());
            let (key, response) = found.ok_or("the request is not supported")?;
            if *key == ApiKey::Produce {
                partition.append(batch.clone()).wait()?;
            }
            response[4..8].copy_from_slice(&header[4..]);
            stream.write_all(response)?;
        }
    }
}
