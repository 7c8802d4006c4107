//! HTTP for opendal, by the client and the TLS that this program has anyway.
//!
//! opendal's own transport brings another HTTP client and another TLS library, compiled from C. This one
//! follows no redirect: a signed request is not valid elsewhere, and the store's answer says where to go.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::stream;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::header::HeaderMap;
use hyper::{Method, Request, Response, StatusCode};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use opendal::{Buffer, Error, ErrorKind, HttpBody, HttpTransport};
use rustls::crypto::{CryptoProvider, ring};
use rustls::{ClientConfig, RootCertStore};
use thalweg_io::priority::{STRETCH_BYTES, make_way};

use crate::{memory, stretches};

/// Where an object's checksum is kept beside it: a name that all three services take.
pub(super) const CHECKSUM: &str = "thalwegcrc32c";

/// How each service calls that in its answers.
const CHECKSUM_HEADERS: [&str; 3] =
    ["x-amz-meta-thalwegcrc32c", "x-goog-meta-thalwegcrc32c", "x-ms-meta-thalwegcrc32c"];

/// Longest wait for a connection. Who asks has a limit of his own for the whole request.
const CONNECT_MAX: Duration = Duration::from_secs(5);

/// Most memory that is taken for an answer before its bytes have come: a usual object at its largest.
const ANNOUNCED_BYTES_MAX: usize = 64 << 20;

/// An answer that is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoAnswer {
    #[error("the connection broke, or there was none")]
    Broken,
    #[error("the object does not have the checksum it was written with")]
    Damaged,
}

/// The HTTP client. Clones share its connections.
#[derive(Clone)]
pub(super) struct Transport {
    client: Client<HttpsConnector<HttpConnector>, Sent>,
}

impl Transport {
    /// `is_plain` if the store has no TLS, for which a host needs no certificates.
    ///
    /// # Errors
    /// This host has no certificates to believe in.
    pub(super) fn new(is_plain: bool) -> std::io::Result<Self> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_MAX));
        let builder = match HttpsConnectorBuilder::new().with_provider_and_native_roots(provider()) {
            Err(_) if is_plain => HttpsConnectorBuilder::new().with_tls_config(believing_nobody()?),
            builder => builder?,
        };
        let connector = builder.https_or_http().enable_http1().wrap_connector(tcp);
        // No more than a stretch goes to the socket or comes from it at a time.
        let client = Client::builder(TokioExecutor::new()).http1_max_buf_size(STRETCH_BYTES).build(connector);
        Ok(Self { client })
    }
}

/// The cryptography below TLS, by name: another part of the program may bring a second one.
#[expect(deprecated, reason = "it lacks post-quantum key exchange; what has it is a large build in C")]
fn provider() -> CryptoProvider {
    ring::default_provider()
}

fn believing_nobody() -> std::io::Result<ClientConfig> {
    let builder =
        ClientConfig::builder_with_provider(Arc::new(provider())).with_safe_default_protocol_versions();
    let builder = builder.map_err(std::io::Error::other)?;
    Ok(builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth())
}

impl HttpTransport for Transport {
    async fn fetch(&self, request: Request<Buffer>) -> opendal::Result<Response<HttpBody>> {
        let is_get = request.method() == Method::GET;
        let answer = self.client.request(request.map(Sent)).await.map_err(broken)?;
        let (parts, body) = answer.into_parts();
        // Whole objects are wanted in one piece anyway, and only then can they be checked.
        let bytes = collect(body).await?;
        if is_get && parts.status == StatusCode::OK && !has_checksum(&parts.headers, &bytes) {
            return Err(no_answer(NoAnswer::Damaged, "the answer was damaged".to_owned()));
        }
        let length = bytes.len() as u64;
        let buffer = Buffer::from(bytes);
        let pieces = (!buffer.is_empty()).then_some(Ok(buffer));
        Ok(Response::from_parts(parts, HttpBody::new(stream::iter(pieces), Some(length))))
    }
}

/// What is left of the body of a request, which goes a stretch at a time.
struct Sent(Buffer);

impl Body for Sent {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.is_end_stream() {
            return Poll::Ready(None);
        }
        make_way();
        let stretch = self.0.slice(..self.0.len().min(STRETCH_BYTES)).to_bytes();
        self.0.advance(stretch.len());
        Poll::Ready(Some(Ok(Frame::data(stretch))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.len() as u64)
    }
}

async fn collect(mut body: Incoming) -> opendal::Result<Bytes> {
    let announced = body.size_hint().lower() as usize;
    let mut bytes = memory::take(announced.min(ANNOUNCED_BYTES_MAX));
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame.map_err(broken)?.into_data() {
            stretches::append(&mut bytes, &data);
        }
    }
    Ok(memory::share(bytes))
}

/// Whether the body is what was written, as far as one can tell.
fn has_checksum(headers: &HeaderMap, bytes: &[u8]) -> bool {
    let wanted = CHECKSUM_HEADERS.iter().find_map(|name| headers.get(*name));
    let found = stretches::checksum(bytes);
    wanted.is_none_or(|wanted| wanted.as_bytes() == format!("{found:08x}").as_bytes())
}

fn broken(error: impl std::error::Error) -> Error {
    // The outer error says only that there was one.
    let mut words = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        words = format!("{words}: {inner}");
        cause = inner.source();
    }
    no_answer(NoAnswer::Broken, words)
}

fn no_answer(kind: NoAnswer, words: String) -> Error {
    Error::new(ErrorKind::Unexpected, words).set_temporary().set_source(kind)
}
