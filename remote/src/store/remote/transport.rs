//! Connects opendal to the HTTP client: signs each request, classifies each response, and verifies the
//! checksum of each whole object.
//!
//! opendal's own signing is turned off, because it hides why credentials are missing (`credentials.rs`).

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use futures_util::stream;
use http::header::{HeaderMap, HeaderValue, RANGE};
use http::request::Parts as Head;
use http::{Method, Request, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use opendal::{Buffer, Error, HttpBody, HttpTransport};
use reqsign_core::{SignRequest, SignRequestDyn};
use thalweg_io::priority::{STRETCH_BYTES, make_way};

use super::attest::stated_checksum;
use super::aws::UploadHeaders;
use super::cache::{Cache, Expiring};
use super::client::{Clients, describe};
use super::connections::Lanes;
use super::credentials::reason;
use super::responses::{Cause, error_of, refuses_credentials};
use crate::store::report_progress;
use crate::{memory, stretches};

/// Most memory that is taken for an answer before its bytes have come: a usual object at its largest.
const ANNOUNCED_BYTES_MAX: usize = 64 << 20;

/// How requests are signed, and with what.
pub(super) struct Signing<K> {
    signer: Box<dyn SignRequestDyn<Credential = K>>,
    credentials: Cache<K>,
}

impl<K: Expiring> Signing<K> {
    pub(super) fn new(signer: impl SignRequest<Credential = K>, credentials: Cache<K>) -> Self {
        Signing { signer: Box::new(signer), credentials }
    }

    async fn sign(&self, mut head: Head, credentials: &K) -> opendal::Result<Head> {
        let context = self.credentials.context();
        self.signer.sign_request_dyn(context, &mut head, Some(credentials), None).await.map_err(unsigned)?;
        Ok(head)
    }
}

/// Signs and sends the requests of one store.
pub(super) struct Transport<K> {
    lanes: Lanes,
    signing: Option<Signing<K>>,
    upload_headers: UploadHeaders,
}

impl<K: Expiring> Transport<K> {
    pub(super) fn new(clients: Clients, signing: Option<Signing<K>>) -> Self {
        Transport { lanes: Lanes::new(clients), signing, upload_headers: UploadHeaders::default() }
    }

    pub(super) fn with_headers(self, upload_headers: UploadHeaders) -> Self {
        Transport { upload_headers, ..self }
    }

    /// Sends a request, and once more if the store refuses its credentials and the source has others. The
    /// store has not carried out a request that it refused, so this is safe for any request.
    async fn send(&self, head: Head, body: Buffer) -> opendal::Result<Response<Bytes>> {
        let Some(signing) = &self.signing else {
            return checked(&head.method.clone(), self.exchange(head, body).await?);
        };
        let credentials = signing.credentials.current().await.map_err(unsigned)?;
        match self.send_signed(signing, &credentials, &head, body.clone()).await? {
            Err(refusal) if refuses_credentials(&refusal) => {
                match signing.credentials.replace(&credentials).await.map_err(unsigned)? {
                    Some(renewed) => self.send_signed(signing, &renewed, &head, body).await?,
                    None => Err(refusal),
                }
            }
            response => response,
        }
    }

    /// The outer error means that there was no response.
    async fn send_signed(
        &self,
        signing: &Signing<K>,
        credentials: &K,
        head: &Head,
        body: Buffer,
    ) -> opendal::Result<opendal::Result<Response<Bytes>>> {
        let response = self.exchange(signing.sign(head.clone(), credentials).await?, body).await?;
        // S3 responds 400 to an expired token, and only the body says so. A HEAD gets no body.
        if head.method == Method::HEAD && response.status() == StatusCode::BAD_REQUEST {
            let mut get = head.clone();
            get.method = Method::GET;
            get.headers.insert(RANGE, HeaderValue::from_static("bytes=0-0"));
            let explained = self.exchange(signing.sign(get, credentials).await?, Buffer::new()).await?;
            if let Some(refusal) = error_of(&Method::GET, &explained).filter(refuses_credentials) {
                return Ok(Err(refusal));
            }
        }
        Ok(checked(&head.method, response))
    }

    async fn exchange(&self, head: Head, body: Buffer) -> opendal::Result<Response<Bytes>> {
        let (lane, bytes) = (self.lanes.take().map_err(broken)?, body.len() as u64);
        let request =
            Request::from_parts(head, reqwest::Body::wrap(Sent(body))).try_into().map_err(broken)?;
        // Whole objects are wanted in one piece anyway, and only then can they be checked.
        collect(lane.send(request, bytes).await.map_err(broken)?).await.inspect(|_| self.lanes.put_back(lane))
    }
}

impl<K: Expiring> HttpTransport for Transport<K> {
    async fn fetch(&self, request: Request<Buffer>) -> opendal::Result<Response<HttpBody>> {
        let (mut head, body) = request.into_parts();
        self.upload_headers.add_to(&mut head);
        Ok(self.send(head, body).await?.map(|bytes| {
            let length = bytes.len() as u64;
            let pieces = (!bytes.is_empty()).then(|| Ok(Buffer::from(bytes)));
            HttpBody::new(stream::iter(pieces), Some(length))
        }))
    }
}

/// The response, if it is a success and is intact.
fn checked(method: &Method, response: Response<Bytes>) -> opendal::Result<Response<Bytes>> {
    let is_whole = method == Method::GET && response.status() == StatusCode::OK;
    if is_whole && !has_checksum(response.headers(), response.body()) {
        return Err(Cause::Damaged.error("the response is corrupt".to_owned()));
    }
    error_of(method, &response).map_or(Ok(response), Err)
}

/// What is left of the body of a request, which goes a stretch at a time.
struct Sent(Buffer);

impl Body for Sent {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, !>>> {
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

async fn collect(mut response: reqwest::Response) -> opendal::Result<Response<Bytes>> {
    let announced = response.content_length().unwrap_or(0) as usize;
    let mut bytes = memory::take(announced.min(ANNOUNCED_BYTES_MAX));
    while let Some(chunk) = response.chunk().await.map_err(broken)? {
        stretches::append(&mut bytes, &chunk);
        // Error pages must not keep a failing request alive.
        if response.status().is_success() {
            report_progress(chunk.len() as u64);
        }
    }
    Ok(Response::<reqwest::Body>::from(response).map(|_| memory::share(bytes)))
}

/// Whether the body is what was written, as far as one can tell.
fn has_checksum(headers: &HeaderMap, bytes: &[u8]) -> bool {
    stated_checksum(headers).is_none_or(|stated| stated == stretches::checksum(bytes))
}

fn broken(error: reqwest::Error) -> Error {
    Cause::Broken.error(describe(error))
}

fn unsigned(error: reqsign_core::Error) -> Error {
    Cause::Unsigned.error(reason(&error))
}
