//! Requests that opendal has no call for.
//!
//! opendal has multipart uploads, but hides the upload id, so an upload could not be resumed or aborted after
//! a crash.

use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http::header::CONTENT_LENGTH;
use http::request::Builder;
use opendal::{Buffer, Error, ErrorKind, Operator, Result};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;

/// All but what RFC 3986 calls unreserved.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Escapes the value of a query parameter.
pub(super) fn encode(value: &str) -> String {
    utf8_percent_encode(value, RESERVED).to_string()
}

/// The URL of an object in S3, which opendal derives from the endpoint, region and style. Sends nothing.
pub(super) async fn s3_url(operator: &Operator, name: &str) -> Result<String> {
    let url = operator.presign_stat(name, Duration::from_secs(1)).await?.uri().to_string();
    Ok(url.split('?').next().unwrap_or_default().to_owned())
}

/// The URL of the bucket in S3, without a slash at its end.
pub(super) async fn s3_bucket_url(operator: &Operator) -> Result<String> {
    let url = s3_url(operator, "x").await?;
    let slashes = operator.info().root().matches('/').count();
    Ok(url.rsplitn(slashes + 1, '/').last().unwrap_or_default().to_owned())
}

/// The full name of an object, escaped for a URL of Google's.
pub(super) fn google_name(operator: &Operator, name: &str) -> String {
    encode(&format!("{}{name}", operator.info().root().trim_start_matches('/')))
}

/// Sends a request. The transport signs it and classifies the response.
///
/// # Errors
/// Any response but a success.
pub(super) async fn send(
    operator: &Operator,
    request: Builder,
    body: impl Into<Buffer>,
) -> Result<Response<Bytes>> {
    let body = body.into();
    let request = request.header(CONTENT_LENGTH, body.len()).body(body).map_err(unexpected)?;
    Ok(operator.context().http_transport().send(request).await?.map(|body| body.to_bytes()))
}

/// Deletes an object, if it exists.
pub(super) async fn delete(operator: &Operator, name: &str) -> Result<()> {
    unless(&[ErrorKind::NotFound], operator.delete(name).await).map(drop)
}

/// The XML of an answer.
///
/// # Errors
/// It is something else.
pub(super) fn parse<T: DeserializeOwned>(answer: &Response<Bytes>) -> Result<T> {
    quick_xml::de::from_reader(&answer.body()[..]).map_err(unexpected)
}

/// What may be otherwise the next time.
pub(super) fn unexpected(what: impl ToString) -> Error {
    Error::new(ErrorKind::Unexpected, what.to_string()).set_temporary()
}

/// None instead of an error of these kinds.
///
/// # Errors
/// Those of other kinds.
pub(super) fn unless<T>(kinds: &[ErrorKind], answer: Result<T>) -> Result<Option<T>> {
    match answer {
        Err(error) if kinds.contains(&error.kind()) => Ok(None),
        answer => answer.map(Some),
    }
}
