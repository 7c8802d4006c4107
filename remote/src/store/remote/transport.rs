//! Connects opendal to the HTTP client: signs each request, and verifies the checksum of each whole object.
//!
//! opendal's own signing is turned off, because it hides why credentials are missing (`credentials.rs`).

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use futures_util::stream;
use http::header::HeaderMap;
use http::{Method, Request, Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use opendal::{Buffer, Error, ErrorKind, HttpBody, HttpTransport};
use reqsign_core::Signer;
use thalweg_io::priority::{STRETCH_BYTES, make_way};

use super::aws::UploadHeaders;
use super::client::{Clients, describe};
use super::credentials::{is_retryable, reason};
use super::requests::refusal;
use crate::{memory, stretches};

/// Where an object's checksum is kept beside it: a name that all three services take.
pub(super) const CHECKSUM: &str = "thalwegcrc32c";

/// How each service calls that in its answers.
const CHECKSUM_HEADERS: [&str; 3] =
    ["x-amz-meta-thalwegcrc32c", "x-goog-meta-thalwegcrc32c", "x-ms-meta-thalwegcrc32c"];

/// Most memory that is taken for an answer before its bytes have come: a usual object at its largest.
const ANNOUNCED_BYTES_MAX: usize = 64 << 20;

/// An answer that is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoResponse {
    #[error("the connection failed or was interrupted")]
    Broken,
    #[error("the object does not match the checksum it was written with")]
    Damaged,
    #[error("the request was not sent")]
    Unsigned,
}

/// How requests are signed.
pub(super) enum Signing {
    None,
    Aws(Signer<reqsign_aws_v4::Credential>),
    Azure(Signer<reqsign_azure_storage::Credential>),
    Google(Signer<reqsign_google::Credential>),
}

/// Signs and sends the requests of one store.
pub(super) struct Transport {
    client: reqwest::Client,
    signing: Signing,
    upload_headers: UploadHeaders,
}

impl Transport {
    pub(super) fn new(clients: Clients, signing: Signing) -> Transport {
        Transport { client: clients.proxied, signing, upload_headers: UploadHeaders::default() }
    }

    pub(super) fn with_headers(self, upload_headers: UploadHeaders) -> Transport {
        Transport { upload_headers, ..self }
    }

    async fn sign(&self, head: &mut http::request::Parts) -> opendal::Result<()> {
        let signed = match &self.signing {
            Signing::None => Ok(()),
            Signing::Aws(signer) => signer.sign(head, None).await,
            Signing::Azure(signer) => signer.sign(head, None).await,
            Signing::Google(signer) => signer.sign(head, None).await,
        };
        signed.map_err(|error| match is_retryable(&error) {
            true => no_answer(NoResponse::Unsigned, reason(&error)),
            false => Error::new(ErrorKind::PermissionDenied, reason(&error)),
        })
    }
}

impl HttpTransport for Transport {
    async fn fetch(&self, request: Request<Buffer>) -> opendal::Result<Response<HttpBody>> {
        let (mut head, body) = request.into_parts();
        self.upload_headers.add_to(&mut head);
        self.sign(&mut head).await?;
        let method = head.method.clone();
        let request =
            Request::from_parts(head, reqwest::Body::wrap(Sent(body))).try_into().map_err(broken)?;
        // Whole objects are wanted in one piece anyway, and only then can they be checked.
        let answer = collect(self.client.execute(request).await.map_err(broken)?).await?;
        let status = answer.status();
        if method == Method::GET && status == StatusCode::OK && !has_checksum(answer.headers(), answer.body())
        {
            return Err(no_answer(NoResponse::Damaged, "the response is corrupt".to_owned()));
        }
        // opendal drops the status of a failed read, and treats a timeout as permanent.
        let is_failed_read = matches!(method, Method::GET | Method::HEAD) && !status.is_success();
        if (is_failed_read || status.is_redirection() || status == StatusCode::REQUEST_TIMEOUT)
            && let Some(error) = refusal(&answer)
        {
            return Err(error);
        }
        Ok(answer.map(|bytes| {
            let length = bytes.len() as u64;
            let pieces = (!bytes.is_empty()).then(|| Ok(Buffer::from(bytes)));
            HttpBody::new(stream::iter(pieces), Some(length))
        }))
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

async fn collect(mut response: reqwest::Response) -> opendal::Result<Response<Bytes>> {
    let announced = response.content_length().unwrap_or(0) as usize;
    let mut bytes = memory::take(announced.min(ANNOUNCED_BYTES_MAX));
    while let Some(chunk) = response.chunk().await.map_err(broken)? {
        stretches::append(&mut bytes, &chunk);
    }
    Ok(Response::<reqwest::Body>::from(response).map(|_| memory::share(bytes)))
}

/// Whether the body is what was written, as far as one can tell.
fn has_checksum(headers: &HeaderMap, bytes: &[u8]) -> bool {
    let wanted = CHECKSUM_HEADERS.iter().find_map(|name| headers.get(*name));
    let found = stretches::checksum(bytes);
    wanted.is_none_or(|wanted| wanted.as_bytes() == format!("{found:08x}").as_bytes())
}

fn broken(error: reqwest::Error) -> Error {
    no_answer(NoResponse::Broken, describe(error))
}

fn no_answer(kind: NoResponse, words: String) -> Error {
    Error::new(ErrorKind::Unexpected, words).set_temporary().set_source(kind)
}
