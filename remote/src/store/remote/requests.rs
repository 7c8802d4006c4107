//! Requests that opendal has no call for, and what their error responses mean.
//!
//! opendal has multipart uploads, but hides the upload id, so an upload could not be resumed or aborted after
//! a crash.

use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http::header::CONTENT_LENGTH;
use http::request::Builder;
use opendal::{Error, ErrorKind, Operator, Result};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// All but what RFC 3986 calls unreserved.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// What S3 and Azure say instead of an answer.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Refusal {
    code: String,
    message: String,
}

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

/// Sends a request. The transport signs it.
///
/// # Errors
/// Any answer but a success, of the kind that opendal would give it.
pub(super) async fn send(operator: &Operator, request: Builder, body: Bytes) -> Result<Response<Bytes>> {
    let request = request.header(CONTENT_LENGTH, body.len()).body(body.into()).map_err(unexpected)?;
    let is_get = request.method() == http::Method::GET;
    let answer = operator.context().http_transport().send(request).await?.map(|body| body.to_bytes());
    // A listing is large, and its caller checks it.
    if is_get && answer.status().is_success() {
        return Ok(answer);
    }
    refusal(&answer).map_or(Ok(answer), Err)
}

/// The error that a response stands for; none for a success.
pub(super) fn refusal(answer: &Response<Bytes>) -> Option<Error> {
    let (status, Refusal { mut code, mut message }) = (answer.status(), parse(answer).unwrap_or_default());
    if code.is_empty() && !status.is_success() {
        // The response to a HEAD has no body, Google's is JSON, and a proxy's may be anything.
        let header = answer.headers().get("x-ms-error-code").and_then(|code| code.to_str().ok());
        code = header.unwrap_or_default().to_owned();
        message = String::from_utf8_lossy(answer.body()).into_owned();
    }
    let kind = match (status.as_u16(), code.as_str()) {
        // With a code it is none: S3 says 200 before it puts parts together.
        (200..300, "") => return None,
        // A missing bucket is a wrong setting. It says nothing about the objects.
        (_, "NoSuchBucket" | "ContainerNotFound") => ErrorKind::ConfigInvalid,
        (404, "") if message.contains("bucket does not exist") => ErrorKind::ConfigInvalid,
        (404, _) | (_, "NoSuchUpload" | "InvalidPart" | "InvalidBlockList") => ErrorKind::NotFound,
        (412, _) | (_, "BlobAlreadyExists") => ErrorKind::ConditionNotMatch,
        (401 | 403, _) => ErrorKind::PermissionDenied,
        (416, _) => ErrorKind::RangeNotSatisfied,
        (429 | 503, _) => ErrorKind::RateLimited,
        (501, _) => ErrorKind::Unsupported,
        _ => ErrorKind::Unexpected,
    };
    let mut words = vec![status.to_string(), code.clone(), message];
    if let Some(region) = answer.headers().get("x-amz-bucket-region").filter(|_| status.is_redirection()) {
        words.push(format!("the bucket is in the region {}", region.to_str().unwrap_or_default()));
    }
    words.retain(|part| !part.is_empty());
    let error = Error::new(kind, words.join(": "));
    let passes = matches!(status.as_u16(), 200 | 408 | 409 | 499..)
        || matches!(&*code, "RequestTimeout" | "BadDigest");
    Some(if passes { error.set_temporary() } else { error })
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Failure;

    #[test]
    fn an_error_is_one_whatever_its_status() {
        let failure = |status: u16, body: &'static str| {
            let answer = Response::builder().status(status).body(Bytes::from(body)).unwrap();
            refusal(&answer).as_ref().map(super::super::classify)
        };
        assert_eq!(failure(200, "<Result><ETag>x</ETag></Result>"), None);
        assert_eq!(failure(200, " <Error><Code>InternalError</Code></Error>"), Some(Failure::Other));
        assert_eq!(failure(400, "<Error><Code>InvalidPart</Code></Error>"), Some(Failure::NotFound));
        assert_eq!(failure(400, "<Error><Code>EntityTooSmall</Code></Error>"), Some(Failure::Refused));
        assert_eq!(failure(503, ""), Some(Failure::Throttled));
    }
}
