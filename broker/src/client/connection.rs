//! One connection to one broker: a request, then its answer.

pub(super) mod pipeline;

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use rustls_pki_types::ServerName;
use thalweg_cluster::net::TcpStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use crate::client::tls::explain;
use crate::client::versions::{self, Versions};
use crate::client::{ClientError, Login, Tls};
use crate::protocol::check_answer;

/// Largest answer, bytes: what Kafka's brokers send at most.
const ANSWER_BYTES_MAX: u32 = 100 << 20;
/// The longest throttle time that is honoured, so that no broker can make a request wait for days.
const THROTTLE_MAX: Duration = Duration::from_secs(600);
/// What brokers' logs call this client.
const CLIENT_ID: &str = "thalweg";
/// The version of ApiVersions that is tried first, and the one that every broker understands.
const API_VERSIONS: (i16, i16) = (3, 0);

/// How to connect.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Speak TLS, and believe these.
    pub tls: Option<Tls>,
    /// Say who we are.
    pub login: Option<Login>,
    /// Longest wait for a connection, and for each answer.
    pub timeout: Duration,
}

impl Default for Settings {
    fn default() -> Settings {
        // 30 s is what Kafka's own clients give a request.
        Settings { tls: None, login: None, timeout: Duration::from_secs(30) }
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection that has agreed on versions, and said who we are if it was told.
pub struct Connection {
    address: String,
    /// None after a request that has no answer: its answer would be taken for that of the next.
    stream: Option<Box<dyn Stream>>,
    versions: Versions,
    timeout: Duration,
    /// A broker that enforces a quota reads no request before this time (KIP-219).
    throttled_until: Instant,
    sent: i32,
}

impl Connection {
    /// Connects to `host:port`.
    ///
    /// # Errors
    /// [`ClientError`] that says how far it came.
    pub async fn open(address: &str, settings: &Settings) -> Result<Connection, ClientError> {
        let late =
            |_| ClientError::Connect { address: address.to_owned(), source: io::ErrorKind::TimedOut.into() };
        let stream =
            timeout(settings.timeout, reach(address, settings.tls.as_ref())).await.map_err(late)??;
        let mut connection = Connection {
            address: address.to_owned(),
            stream: Some(stream),
            versions: Versions::default(),
            timeout: settings.timeout,
            throttled_until: Instant::now(),
            sent: 0,
        };
        connection.agree().await?;
        if let Some(login) = &settings.login {
            login.run(&mut connection).await?;
        }
        Ok(connection)
    }

    /// `host:port` of the broker.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Whether a request has gone without a response, so that no other can follow.
    pub(super) fn is_broken(&self) -> bool {
        self.stream.is_none()
    }

    /// The version in which a request will be sent: the highest that both sides know.
    ///
    /// # Errors
    /// [`ClientError::Unsupported`] if there is none.
    pub fn version<R: Request>(&self) -> Result<i16, ClientError> {
        self.versions.pick::<R>().map_err(|theirs| ClientError::Unsupported {
            address: self.address.clone(),
            api: versions::name::<R>(),
            theirs,
            ours: versions::text(versions::ours::<R>()),
        })
    }

    /// Asks, and waits for the answer. An error code in it is the caller's to look at.
    ///
    /// # Errors
    /// [`ClientError`]; after it the connection is closed, unless the request was not sent.
    pub async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        let version = self.version::<R>()?;
        let mut answer = self.exchange(request, version).await?;
        self.decode::<R>(&mut answer, version)
    }

    /// Sends a request that gets no response: Produce with `acks=0`.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn send<R: Request>(&mut self, request: &R) -> Result<(), ClientError> {
        self.stream = Some(self.write(request, self.version::<R>()?).await?);
        Ok(())
    }

    /// Asks which requests the broker knows. One that does not know the version of this very question
    /// answers in version 0 (KIP-511).
    async fn agree(&mut self) -> Result<(), ClientError> {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_static_str(CLIENT_ID))
            .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")));
        let mut answer = self.exchange(&request, API_VERSIONS.0).await?;
        let mut version = API_VERSIONS.0;
        if answer.first_chunk() == Some(&ResponseError::UnsupportedVersion.code().to_be_bytes()) {
            version = API_VERSIONS.1;
            answer = self.exchange(&ApiVersionsRequest::default(), version).await?;
        }
        let answer: ApiVersionsResponse = self.decode::<ApiVersionsRequest>(&mut answer, version)?;
        ClientError::check(answer.error_code, None, || format!("{}, ApiVersions", self.address))?;
        self.versions = (&answer).into();
        Ok(())
    }

    fn decode<R: Request>(&mut self, answer: &mut Bytes, version: i16) -> Result<R::Response, ClientError> {
        // The codec takes memory for as many elements as are claimed.
        let throttle_ms =
            check_answer(R::KEY, version, answer).map_err(|error| self.malformed::<R>(error))?;
        if throttle_ms > 0 {
            let pause = Duration::from_millis(throttle_ms.unsigned_abs().into()).min(THROTTLE_MAX);
            self.throttled_until = self.throttled_until.max(Instant::now() + pause);
        }
        R::Response::decode(answer, version).map_err(|error| self.malformed::<R>(error))
    }

    fn malformed<R: Request>(&self, reason: impl ToString) -> ClientError {
        let (address, api) = (self.address.clone(), versions::name::<R>());
        ClientError::Malformed { address, api, reason: reason.to_string() }
    }

    /// Runs I/O on the stream within what is left of the timeout, of which the request has `spent` some.
    /// The timeout does not run while the broker throttles the connection.
    async fn io<R: Request, T>(
        &mut self,
        spent: Duration,
        io: impl Future<Output = io::Result<T>>,
    ) -> Result<T, ClientError> {
        let now = Instant::now();
        let spent = spent.min(now.saturating_duration_since(self.throttled_until));
        let pause = self.throttled_until.saturating_duration_since(now);
        let done = timeout(self.timeout.saturating_sub(spent).saturating_add(pause), io).await;
        let (address, api) = (|| self.address.clone(), versions::name::<R>);
        let late = |_| ClientError::Late { address: address(), api: api(), after: self.timeout };
        let closed = |source| ClientError::Closed { address: address(), api: api(), source };
        done.map_err(late)?.map_err(|error| match error.kind() {
            // With TLS 1.3, a broker refuses a client's certificate only after the handshake.
            _ if error.get_ref().is_some_and(|inner| inner.is::<tokio_rustls::rustls::Error>()) => {
                ClientError::Tls { address: address(), source: error }
            }
            io::ErrorKind::InvalidData => self.malformed::<R>(error),
            // TLS has a long text for it.
            io::ErrorKind::UnexpectedEof => closed(io::ErrorKind::UnexpectedEof.into()),
            _ => closed(error),
        })
    }

    /// Writes a request, and takes the stream out of the connection: a caller that is cancelled before the
    /// response then leaves none behind for the next request.
    async fn write<R: Request>(&mut self, request: &R, version: i16) -> Result<Box<dyn Stream>, ClientError> {
        self.sent = self.sent.wrapping_add(1);
        let frame = encode(request, version, self.sent).map_err(|error| ClientError::Request {
            api: versions::name::<R>(),
            version,
            reason: error.to_string(),
        })?;
        let gone = "an earlier request on this connection got no response";
        let stream = self.stream.take().ok_or_else(|| io::Error::new(io::ErrorKind::NotConnected, gone));
        self.io::<R, _>(Duration::ZERO, async {
            let mut stream = stream?;
            stream.write_all(&frame).await?;
            stream.flush().await.map(|()| stream)
        })
        .await
    }

    /// Sends a request, and returns the body of its response.
    async fn exchange<R: Request>(&mut self, request: &R, version: i16) -> Result<Bytes, ClientError> {
        let start = Instant::now();
        let mut stream = self.write(request, version).await?;
        let mut answer = self.io::<R, _>(start.elapsed(), receive(&mut stream)).await?;
        let header = <R::Response as HeaderVersion>::header_version(version);
        let header =
            ResponseHeader::decode(&mut answer, header).map_err(|error| self.malformed::<R>(error))?;
        if header.correlation_id != self.sent {
            return Err(self.malformed::<R>("the correlation id does not match the request"));
        }
        self.stream = Some(stream);
        Ok(answer)
    }
}

/// Connects, and speaks TLS if told so.
async fn reach(address: &str, tls: Option<&Tls>) -> Result<Box<dyn Stream>, ClientError> {
    let no_address = || ClientError::Address(address.to_owned());
    let (host, port) = address.rsplit_once(':').ok_or_else(no_address)?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let port: u16 = port.parse().map_err(|_| no_address())?;
    if host.is_empty() {
        return Err(no_address());
    }
    let lost = |source| ClientError::Connect { address: address.to_owned(), source };
    let stream = TcpStream::connect((host, port)).await.map_err(lost)?;
    stream.set_nodelay(true).map_err(lost)?;
    let Some(tls) = tls else { return Ok(Box::new(stream)) };
    let name = ServerName::try_from(host.to_owned()).map_err(|_| no_address())?;
    let stream = tls.0.connect(name, stream).await.map_err(|error| match explain(&error) {
        Some(reason) => io::Error::new(error.kind(), reason),
        None => error,
    });
    Ok(Box::new(stream.map_err(|source| ClientError::Tls { address: address.to_owned(), source })?))
}

/// A whole request: its length, its header, and itself.
fn encode<R: Request>(request: &R, version: i16, correlation_id: i32) -> Result<BytesMut, Box<dyn Error>> {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id)
        .with_client_id(Some(StrBytes::from_static_str(CLIENT_ID)));
    let header_version = R::header_version(version);
    let bytes = header.compute_size(header_version)? + request.compute_size(version)?;
    let mut frame = BytesMut::with_capacity(4 + bytes);
    frame.put_i32(i32::try_from(bytes)?);
    header.encode(&mut frame, header_version)?;
    request.encode(&mut frame, version)?;
    Ok(frame)
}

/// One answer. Memory is taken as its bytes come, not as its length says.
async fn receive(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
    let bytes = stream.read_u32().await?;
    if bytes > ANSWER_BYTES_MAX {
        let text = format!("the response of {bytes} B is over the limit of {ANSWER_BYTES_MAX} B");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    let mut answer = Vec::new();
    stream.take(bytes.into()).read_to_end(&mut answer).await?;
    if answer.len() < bytes as usize {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Bytes::from(answer))
}

#[cfg(test)]
mod tests;
