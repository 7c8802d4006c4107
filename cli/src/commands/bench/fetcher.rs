//! A blocking connection for the consumers of the benchmarks.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, FetchRequest, FetchResponse, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable};

/// The default of Kafka's consumers, for each partition.
pub(super) const FETCH_BYTES: i32 = 1 << 20;
/// The last version that names topics.
const VERSION: i16 = 12;
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Fetcher(TcpStream);

impl Fetcher {
    pub(super) fn connect(address: &str) -> anyhow::Result<Fetcher> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true).and(stream.set_read_timeout(Some(TIMEOUT)))?;
        Ok(Fetcher(stream))
    }

    pub(super) fn send(&mut self, request: &FetchRequest) -> anyhow::Result<()> {
        let mut frame = vec![0; 4];
        let header = RequestHeader::default().with_request_api_key(ApiKey::Fetch as i16);
        header.with_request_api_version(VERSION).encode(&mut frame, 2)?;
        request.encode(&mut frame, VERSION)?;
        let length = u32::try_from(frame.len() - 4)?.to_be_bytes();
        frame[..4].copy_from_slice(&length);
        Ok(self.0.write_all(&frame)?)
    }

    pub(super) fn receive(&mut self) -> anyhow::Result<FetchResponse> {
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut frame)?;
        let mut frame = Bytes::from(frame);
        ResponseHeader::decode(&mut frame, 1)?;
        FetchResponse::decode(&mut frame, VERSION)
    }
}
