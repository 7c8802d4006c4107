//! A response means the same for every operation and in every cloud.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use thalweg_remote::store::{Created, Failure, Multipart, ObjectStore, RetryConfig, RetryingStore};

use super::access::{KEYS, Machine};
use super::server::{self, respond};

/// A store of each cloud, at a server that always gives this response.
async fn stores(status: u16, body: &'static str) -> [Arc<dyn ObjectStore>; 3] {
    let address = server::serve(move |request: Request<Incoming>| async move {
        let _ = request.into_body().collect().await;
        Ok(respond(StatusCode::from_u16(status).unwrap(), body))
    });
    let (address, machine) = (address.await, Machine::new().await);
    let variables = format!("{KEYS} AZURE_STORAGE_ACCOUNT=a AZURE_STORAGE_KEY=a2V5");
    ["s3", "gs", "azblob"]
        .map(|scheme| machine.open(&format!("{scheme}://b?endpoint={address}"), &variables).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_and_reads_fail_alike() {
    for (status, body, want) in [
        (500, "", Failure::Other),
        (507, "", Failure::Other),
        (524, "timeout", Failure::Other),
        (408, "", Failure::Other),
        (409, "", Failure::Other),
        (409, "<Error><Code>ConditionalRequestConflict</Code></Error>", Failure::Other),
        (409, "<Error><Code>SnapshotsPresent</Code></Error>", Failure::Refused),
        (400, "<Error><Code>BadDigest</Code></Error>", Failure::Other),
        (400, r#"{"error":{"message":"Provided CRC32C doesn't match calculated CRC32C"}}"#, Failure::Other),
        (429, "", Failure::Throttled),
        (503, "", Failure::Throttled),
        (403, "<Error><Code>ExceedBucketQPSLimit</Code></Error>", Failure::Throttled),
        (400, "<Error><Code>InvalidArgument</Code></Error>", Failure::Refused),
        (401, "", Failure::Refused),
        (404, "<Error><Code>NoSuchBucket</Code></Error>", Failure::Refused),
        (412, r#"{"error":{"errors":[{"reason":"orgPolicyConstraintFailed"}]}}"#, Failure::Refused),
        (501, "", Failure::Refused),
    ] {
        for store in stores(status, body).await {
            let part =
                Multipart::Part { id: "0123456789abcdef0123456789abcdef", number: 1, bytes: "x".into() };
            for error in [
                store.create("a", "x".into()).await.unwrap_err(),
                store.multipart("a", part).await.unwrap_err(),
                store.delete("a").await.unwrap_err(),
                store.get("a").await.unwrap_err(),
                store.list("", "", 1).await.unwrap_err(),
            ] {
                assert!(error.failure == want && error.reason.contains(&status.to_string()), "{error:?}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archived_object_is_told_from_a_missing_permission() {
    for (status, body, is_archived) in [
        (403, "<Error><Code>InvalidObjectState</Code></Error>", true),
        (409, "<Error><Code>BlobArchived</Code></Error>", true),
        (403, "<Error><Code>AccessDenied</Code></Error>", false),
    ] {
        for store in stores(status, body).await {
            for error in [store.get("a").await.unwrap_err(), store.get_range("a", 0..1).await.unwrap_err()] {
                assert!(
                    (error.failure == Failure::Archived) == is_archived && !error.is_retryable(),
                    "{error:?}"
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_clouds_failed_condition_means_that_the_object_exists() {
    for (status, body) in [
        (412, ""),
        (412, "<Error><Code>PreconditionFailed</Code></Error>"),
        (412, "<Error><Code>ConditionNotMet</Code></Error>"),
        (409, "<Error><Code>BlobAlreadyExists</Code></Error>"),
        (412, r#"{"error":{"code":412,"errors":[{"reason":"conditionNotMet"}]}}"#),
    ] {
        for store in stores(status, body).await {
            assert_eq!(store.create("a", "x".into()).await.unwrap(), Created::Exists, "{body}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_is_retried_after_a_gateway_timeout() {
    let has_failed = Arc::new(AtomicBool::new(false));
    let address = server::serve(move |request: Request<Incoming>| {
        let status = match *request.method() {
            Method::PUT if has_failed.swap(true, Ordering::Relaxed) => 200,
            Method::PUT => 524,
            _ => 404,
        };
        async move { Ok(respond(StatusCode::from_u16(status).unwrap(), "")) }
    });
    let store = Machine::new().await.open(&server::url(&address.await), KEYS).unwrap();
    let store = RetryingStore::new(store, RetryConfig::default()).unwrap();
    assert_eq!(store.create("a", "x".into()).await.unwrap(), Created::Yes);
}
