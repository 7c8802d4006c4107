//! Requests that opendal has no call for, signed and sent as its own are.
//!
//! It writes in parts too, but keeps the id of an upload to itself: after a crash nobody could go on with it,
//! or give its parts back.

use std::time::Duration;

use bytes::Bytes;
use hyper::header::CONTENT_LENGTH;
use hyper::http::request::Builder;
use hyper::{Request, Response};
use opendal::{Error, ErrorKind, Operator, Result};
use reqsign_aws_v4 as aws;
use reqsign_core::{Context, OsEnv, Signer, SigningCredential};
use reqsign_file_read_tokio::TokioFileRead;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::store::Keys;

/// What S3 and Azure say instead of an answer.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Refusal {
    code: String,
    message: String,
}

/// Who makes such requests of S3.
pub(super) struct S3Signer(Signer<aws::Credential>);

impl S3Signer {
    /// With these keys, or with those that this host has.
    pub(super) fn new(region: &str, keys: Option<&Keys>) -> S3Signer {
        let (context, signer) = (Context::new(), aws::RequestSigner::new("s3", region));
        S3Signer(match keys {
            Some(Keys { id, secret }) => {
                Signer::new(context, aws::StaticCredentialProvider::new(id, secret), signer)
            }
            None => Signer::new(context, aws::DefaultCredentialProvider::new(), signer),
        })
    }

    /// Where an object is: opendal knows that, by endpoint, region and style.
    pub(super) async fn url(operator: &Operator, name: &str) -> Result<String> {
        let signed = operator.presign_stat(name, Duration::from_secs(1)).await?.uri().to_string();
        Ok(signed.split('?').next().unwrap_or_default().to_owned())
    }

    /// Signs a request, and [sends](send) it.
    pub(super) async fn send(
        &self,
        operator: &Operator,
        request: Builder,
        body: Bytes,
    ) -> Result<Response<Bytes>> {
        send(operator, &self.0, request, body).await
    }
}

/// Sends a request.
///
/// # Errors
/// Any answer but a success, of the kind that opendal would give it.
pub(super) async fn send<K: SigningCredential>(
    operator: &Operator,
    signer: &Signer<K>,
    request: Builder,
    body: Bytes,
) -> Result<Response<Bytes>> {
    let transport = operator.context().http_transport();
    let request = request.header(CONTENT_LENGTH, body.len()).body(body).map_err(unexpected)?;
    let (mut head, body) = request.into_parts();
    let context = Context::new().with_file_read(TokioFileRead).with_env(OsEnv);
    let signer = signer.clone().with_context(context.with_http_send(transport.clone()));
    signer.sign(&mut head, None).await.map_err(unexpected)?;
    let answer = transport.send(Request::from_parts(head, body.into())).await?.map(|body| body.to_bytes());
    refusal(&answer).map_or(Ok(answer), Err)
}

fn refusal(answer: &Response<Bytes>) -> Option<Error> {
    let (status, Refusal { code, message }) = (answer.status(), parse(answer).unwrap_or_default());
    let kind = match (status.as_u16(), code.as_str()) {
        // With a code it is none: S3 says 200 before it puts parts together.
        (200..300, "") => return None,
        (404, _) | (_, "NoSuchUpload" | "InvalidPart" | "InvalidBlockList") => ErrorKind::NotFound,
        (412, _) | (_, "BlobAlreadyExists") => ErrorKind::ConditionNotMatch,
        (401 | 403, _) => ErrorKind::PermissionDenied,
        (429 | 503, _) => ErrorKind::RateLimited,
        (501, _) => ErrorKind::Unsupported,
        _ => ErrorKind::Unexpected,
    };
    let error = Error::new(kind, format!("{status} {code}: {message}"));
    let passes = matches!(status.as_u16(), 200 | 408 | 409 | 500..)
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
