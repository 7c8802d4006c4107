//! What a store's HTTP response means. The transport passes every response of every operation through
//! [`error_of`], so opendal sees only successes.
//!
//! Sources: Amazon S3 API, "Error responses"; Azure Storage REST API, "Common REST API error codes"; Google
//! Cloud Storage JSON API, "HTTP status and error codes".

use bytes::Bytes;
use http::{Method, Response};
use opendal::{Error, ErrorKind};
use serde::Deserialize;

use super::requests::parse;

/// The codes of a 412 that mean that the object exists. Google also uses 412 for a violated policy.
const CONDITION_CODES: [&str; 6] = [
    "",
    "PreconditionFailed",
    "412 Precondition Failed",
    "ConditionNotMet",
    "TargetConditionNotMet",
    "conditionNotMet",
];
const THROTTLING_CODES: [&str; 7] = [
    "SlowDown",
    "TooManyRequests",
    "ExceedAccountQPSLimit",
    "ExceedAccountRateLimit",
    "ExceedBucketQPSLimit",
    "ExceedBucketRateLimit",
    "rateLimitExceeded",
];
/// Transient with any status: the store failed, or the request was cut short or corrupted in transit.
const TRANSIENT_CODES: [&str; 10] = [
    "InternalError",
    "ServiceUnavailable",
    "OperationAborted",
    "RequestTimeout",
    "IncompleteBody",
    "BadDigest",
    "XAmzContentChecksumMismatch",
    "XAmzContentSHA256Mismatch",
    "Md5Mismatch",
    "Crc64Mismatch",
];
/// Azure's conflicts that last until an operator acts.
const HOLD_CODES: [&str; 4] =
    ["SnapshotsPresent", "BlobImmutableDueToPolicy", "BlobImmutableDueToLegalHold", "LeaseIdMissing"];
/// S3 and Azure refuse to read an archived object with these.
const ARCHIVED_CODES: [&str; 3] = ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"];
const EXPIRY_CODES: [&str; 2] = ["ExpiredToken", "TokenRefreshRequired"];
/// Azure has no code for expiry, and says this of a bearer token and of a shared access signature.
const EXPIRY_DETAILS: [&str; 2] = ["token is expired", "not valid in the specified time frame"];

/// The source of an error that opendal has no kind for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Cause {
    #[error("the connection failed or was interrupted")]
    Broken,
    #[error("the object does not match the checksum it was written with")]
    Damaged,
    #[error("the request was not sent")]
    Unsigned,
    #[error("the credentials have expired")]
    Expired,
    #[error("the object is archived")]
    Archived,
}

impl Cause {
    pub(super) fn error(self, message: String) -> Error {
        let error = Error::new(ErrorKind::Unexpected, message).set_source(self);
        if self == Cause::Archived { error } else { error.set_temporary() }
    }

    pub(super) fn of(error: &Error) -> Option<Cause> {
        std::error::Error::source(error)?.downcast_ref().copied()
    }
}

/// The body of an error response. Its other fields may repeat the request's token.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ErrorBody {
    code: String,
    message: String,
    authentication_error_detail: String,
}

impl ErrorBody {
    fn of(response: &Response<Bytes>) -> ErrorBody {
        let xml: ErrorBody = parse(response).unwrap_or_default();
        if !xml.code.is_empty() || response.status().is_success() {
            return xml;
        }
        // The response to a HEAD has no body, Google's is JSON, and a proxy's may be anything.
        let json: serde_json::Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let header = response.headers().get("x-ms-error-code").and_then(|code| code.to_str().ok());
        let code = header.or(json["error"]["errors"][0]["reason"].as_str()).unwrap_or_default();
        let message = match json["error"]["message"].as_str() {
            Some(message) => message.to_owned(),
            None => String::from_utf8_lossy(response.body()).into_owned(),
        };
        ErrorBody { code: code.to_owned(), message, ..xml }
    }

    fn reports_expiry(&self) -> bool {
        EXPIRY_CODES.contains(&self.code.as_str())
            || EXPIRY_DETAILS.iter().any(|words| self.authentication_error_detail.contains(words))
    }
}

/// The error that a response stands for; none for a success.
pub(super) fn error_of(method: &Method, response: &Response<Bytes>) -> Option<Error> {
    const TRANSIENT: (ErrorKind, bool) = (ErrorKind::Unexpected, true);
    const THROTTLED: (ErrorKind, bool) = (ErrorKind::RateLimited, true);
    let status = response.status();
    // The body is an object, which may hold anything, or a listing, which its caller checks.
    if method == Method::GET && status.is_success() {
        return None;
    }
    let body = ErrorBody::of(response);
    let (kind, is_transient) = match (status.as_u16(), body.code.as_str()) {
        // With a code it is a failure: S3 responds 200 before it assembles parts.
        (200..300, "") => return None,
        _ if body.reports_expiry() => return Some(Cause::Expired.error(describe(response, &body))),
        (_, code) if THROTTLING_CODES.contains(&code) => THROTTLED,
        (_, code) if ARCHIVED_CODES.contains(&code) => {
            return Some(Cause::Archived.error(describe(response, &body)));
        }
        (_, code) if HOLD_CODES.contains(&code) => (ErrorKind::Unexpected, false),
        // A missing bucket is a wrong setting. It says nothing about the objects.
        (_, "NoSuchBucket" | "ContainerNotFound") => (ErrorKind::ConfigInvalid, false),
        (404, _) if body.message.contains("bucket does not exist") => (ErrorKind::ConfigInvalid, false),
        (404, _) | (_, "NoSuchUpload" | "InvalidPart" | "InvalidBlockList") => (ErrorKind::NotFound, false),
        (304 | 412, code) if CONDITION_CODES.contains(&code) => (ErrorKind::ConditionNotMatch, false),
        (_, "BlobAlreadyExists" | "PreconditionFailed") => (ErrorKind::ConditionNotMatch, false),
        (401 | 403, _) | (_, "InvalidToken" | "InvalidTokenId" | "InvalidAuthenticationInfo") => {
            (ErrorKind::PermissionDenied, false)
        }
        (416, _) | (_, "InvalidRange") => (ErrorKind::RangeNotSatisfied, false),
        (429 | 503, _) => THROTTLED,
        // The store lacks a feature, such as conditional create.
        (501, _) => (ErrorKind::Unsupported, false),
        (200..300 | 408 | 409 | 499.., _) => TRANSIENT,
        (_, code) if TRANSIENT_CODES.contains(&code) => TRANSIENT,
        // Google has no code for an upload that was corrupted in transit.
        (400, _) if body.message.contains("calculated CRC32C") => TRANSIENT,
        _ => (ErrorKind::Unexpected, false),
    };
    let error = Error::new(kind, describe(response, &body));
    Some(if is_transient { error.set_temporary() } else { error })
}

/// Whether other credentials might succeed. Stores do not reliably tell a revoked key from a missing
/// permission.
pub(super) fn refuses_credentials(error: &Error) -> bool {
    error.kind() == ErrorKind::PermissionDenied || Cause::of(error) == Some(Cause::Expired)
}

fn describe(response: &Response<Bytes>, body: &ErrorBody) -> String {
    let status = response.status();
    let mut words = vec![status.to_string(), body.code.clone(), body.message.clone()];
    if let Some(region) = response.headers().get("x-amz-bucket-region").filter(|_| status.is_redirection()) {
        words.push(format!("the bucket is in the region {}", region.to_str().unwrap_or_default()));
    }
    words.retain(|part| !part.is_empty());
    words.join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Failure;

    fn error(method: &Method, status: u16, body: &'static str) -> Option<Error> {
        error_of(method, &Response::builder().status(status).body(Bytes::from(body)).unwrap())
    }

    fn failure(status: u16, body: &'static str) -> Option<Failure> {
        error(&Method::POST, status, body).as_ref().map(super::super::classify)
    }

    #[test]
    fn an_error_is_one_whatever_its_status() {
        assert_eq!(failure(200, "<Result><ETag>x</ETag></Result>"), None);
        assert_eq!(failure(200, " <Error><Code>InternalError</Code></Error>"), Some(Failure::Other));
        assert_eq!(failure(400, "<Error><Code>InvalidPart</Code></Error>"), Some(Failure::NotFound));
        assert_eq!(failure(400, "<Error><Code>EntityTooSmall</Code></Error>"), Some(Failure::Refused));
        assert_eq!(failure(503, ""), Some(Failure::Throttled));
    }

    #[test]
    fn an_object_that_looks_like_an_error_is_data() {
        assert!(error(&Method::GET, 200, "<Error><Code>InternalError</Code></Error>").is_none());
    }

    #[test]
    fn a_missing_bucket_of_google_is_not_a_missing_object() {
        let bucket = r#"{"error":{"message":"The bucket does not exist.","errors":[{"reason":"notFound"}]}}"#;
        assert_eq!(failure(404, bucket), Some(Failure::Refused));
        let object = r#"{"error":{"message":"No such object: b/a","errors":[{"reason":"notFound"}]}}"#;
        assert_eq!(failure(404, object), Some(Failure::NotFound));
    }
}
