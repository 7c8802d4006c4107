//! One connection, on which several requests may be in flight.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use kafka_protocol::ResponseError::NetworkException;
use kafka_protocol::messages::{RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request};
use thalweg_cluster::net::TcpStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Result;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Connection {
    stream: TcpStream,
    timeout: Duration,
    sent: i32,
    received: i32,
}

async fn within<T>(timeout: Duration, io: impl Future<Output = std::io::Result<T>>) -> Result<T> {
    tokio::time::timeout(timeout, io).await.ok().and_then(|it| it.ok()).ok_or(NetworkException)
}

impl Connection {
    pub(crate) async fn open(address: SocketAddr, timeout: Duration) -> Result<Connection> {
        let stream = within(CONNECT_TIMEOUT, TcpStream::connect(address)).await?;
        Ok(Connection { stream, timeout, sent: 0, received: 0 })
    }

    /// Whether it is open, and no response is due.
    pub(crate) fn is_idle(&mut self) -> bool {
        self.sent == self.received && self.stream.read_u8().now_or_never().is_none()
    }

    pub(crate) async fn send<R: Request>(&mut self, request: &R, version: i16) -> Result<()> {
        self.sent += 1;
        let header = RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
        let mut frame = BytesMut::zeroed(4);
        header.with_correlation_id(self.sent).encode(&mut frame, R::header_version(version)).unwrap();
        // ListOffsets 11 has the fields of the last version that the codec knows.
        request.encode(&mut frame, version.min(R::VERSIONS.max)).unwrap();
        let len = frame.len() as u32 - 4;
        frame[..4].copy_from_slice(&len.to_be_bytes());
        self.stream.write_all(&frame).await.map_err(|_| NetworkException)
    }

    pub(crate) async fn receive<R: Request>(&mut self, version: i16) -> Result<R::Response> {
        let mut body = self.next_body(R::Response::header_version(version)).await?;
        Ok(R::Response::decode(&mut body, version.min(R::VERSIONS.max)).unwrap())
    }

    async fn next_body(&mut self, header_version: i16) -> Result<Bytes> {
        let reading = async {
            let mut frame = vec![0; self.stream.read_u32().await? as usize];
            self.stream.read_exact(&mut frame).await.map(|_| Bytes::from(frame))
        };
        let mut frame = within(self.timeout, reading).await?;
        self.received += 1;
        assert_eq!(ResponseHeader::decode(&mut frame, header_version).unwrap().correlation_id, self.received);
        Ok(frame)
    }
}
