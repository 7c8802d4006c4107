//! S3, Azure and Google, by servers on this machine.

use std::sync::Arc;

use hyper::{Method, StatusCode};
use thalweg_remote::internal::store::{PutOutcome, open_with_environment, put_if_absent};
use thalweg_remote::store::{
    Failure, Multipart, ObjectStore, Operation, RetryConfig, RetryingStore, StoreOptions,
};

use super::elsewhere::{self, with_keys};
use super::server::{self, FAULTS, Fault, KEY, SECRET};
use super::{google, suite};

const HOUR_MS: u64 = 3_600_000;

/// Gives up on an attempt after `timeout_ms`, and never on the operation.
fn patient(store: Arc<dyn ObjectStore>, timeout_ms: u64) -> Arc<RetryingStore> {
    let config = RetryConfig {
        timeout_ms,
        backoff_ms: 5,
        deadline_ms: HOUR_MS,
        visibility_delay_ms: 60_000,
        ..RetryConfig::default()
    };
    Arc::new(RetryingStore::new(store, config).unwrap())
}

/// An upload need not be read back.
async fn attests(store: &dyn ObjectStore) {
    store.create("checked", "123456789".into()).await.unwrap();
    assert_eq!(store.attest("checked").await.unwrap(), Some((9, 0xe306_9283)));
    assert_eq!(store.attest("unchecked").await.unwrap_err().failure, Failure::NotFound);
}

#[tokio::test(flavor = "multi_thread")]
async fn s3_is_an_object_store() {
    let (_server, url) = server::start(&[]).await;
    suite::all(&with_keys(&url, (KEY, SECRET))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_patience_s3_is_one_whatever_goes_wrong() {
    let (server, url) = server::start(&FAULTS).await;
    let store = patient(with_keys(&url, (KEY, SECRET)), 500);
    suite::all(&(store.clone() as Arc<dyn ObjectStore>)).await;
    let happened = server.happened.lock().unwrap().clone();
    println!("{happened:?}");
    assert!(FAULTS.iter().all(|fault| happened.contains_key(fault)), "not tried: {happened:?}");
    let figures = store.stats();
    assert_eq!(figures.under_way, 0);
    let create = &figures.operations[&Operation::Create];
    assert!(create.retries > 0 && create.latency_us.len() > 50, "{create:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_answer_is_no_lost_race() {
    let (server, url) = server::start(&[Fault::LostAnswer]).await;
    let store = with_keys(&url, (KEY, SECRET));
    // Without patience, so that it is the claim that finds out.
    for attempt in 0..100 {
        let bytes = format!("writer 1, attempt {attempt}");
        let mut claimed = put_if_absent(&*store, &format!("claim/{attempt}"), bytes.clone().into()).await;
        while claimed.is_err() {
            claimed = put_if_absent(&*store, &format!("claim/{attempt}"), bytes.clone().into()).await;
        }
        assert_eq!(claimed.unwrap(), PutOutcome::Ours);
    }
    assert!(server.happened.lock().unwrap()[&Fault::LostAnswer] > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_will_not_pass_is_said_at_once() {
    let (_server, url) = server::start(&[]).await;
    let store = patient(with_keys(&url, (KEY, "wrong")), HOUR_MS);
    let error = store.create("a", "x".into()).await.unwrap_err();
    assert_eq!(error.failure, Failure::Refused, "{error}");
    assert!(!error.to_string().contains("wrong"), "{error}");
    assert_eq!(store.stats().operations[&Operation::Create].retries, 0);

    let store = with_keys(&url.replace("bucket", "other"), (KEY, SECRET));
    let error = store.list("", "", 1).await.unwrap_err();
    assert!(!error.is_retryable(), "no such bucket: {error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_there_is_unreachable() {
    let store = with_keys("s3://bucket?endpoint=http://127.0.0.1:1", (KEY, SECRET));
    let error = store.get("a").await.unwrap_err();
    assert_eq!(error.failure, Failure::Unreachable, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn minio_is_an_object_store() {
    let Some((_minio, store)) = elsewhere::minio() else { return };
    // It hangs up on some whose create comes second.
    suite::all(&(patient(store.clone(), RetryConfig::default().timeout_ms) as Arc<dyn ObjectStore>)).await;
    attests(&*store).await;
    // An upload whose id was lost is found, and one for a longer name is left alone.
    let lost = store.multipart("lost/id", Multipart::Begin).await.unwrap();
    let other = store.multipart("lost/id2", Multipart::Begin).await.unwrap();
    store.multipart("lost/id", Multipart::Close { id: None }).await.unwrap();
    let part = |name, id| store.multipart(name, Multipart::Part { id, number: 1, bytes: "x".into() });
    assert_eq!(part("lost/id", &lost).await.unwrap_err().failure, Failure::NotFound);
    part("lost/id2", &other).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_checksum_is_believed_only_of_a_service_that_refuses_a_wrong_one() {
    for (status, body, believed) in [
        (StatusCode::BAD_REQUEST, "<Error><Code>BadDigest</Code></Error>", true),
        (StatusCode::BAD_REQUEST, "<Error><Code>InvalidArgument</Code></Error>", false),
        (StatusCode::FORBIDDEN, "", false),
        (StatusCode::OK, "", false),
    ] {
        let address = server::serve(move |request| async move {
            let mut answer = match *request.method() {
                Method::PUT => return Ok(server::respond(status, body)),
                Method::DELETE => return Ok(server::respond(StatusCode::NO_CONTENT, "")),
                _ => server::respond(StatusCode::OK, "123456789"),
            };
            answer.headers_mut().insert("x-amz-checksum-crc32c", "4waSgw==".parse().unwrap());
            Ok(answer)
        });
        let attested = with_keys(&server::url(&address.await), (KEY, SECRET)).attest("a").await.unwrap();
        assert_eq!(attested, believed.then_some((9, 0xe306_9283)), "{status} {body}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_rejects_checksums_and_requires_kms_takes_uploads() {
    let address = server::serve(|request| async move {
        let has = |part| request.headers().keys().any(|name| name.as_str().contains(part));
        let is_accepted = !has("checksum") && has("aws-kms-key-id");
        Ok(server::respond(if is_accepted { StatusCode::OK } else { StatusCode::FORBIDDEN }, ""))
    });
    let url = server::url(&address.await);
    for (parameters, is_accepted) in
        [("checksums=false", false), ("sse_kms_key_id=k", false), ("checksums=false&sse_kms_key_id=k", true)]
    {
        let created = with_keys(&format!("{url}&{parameters}"), (KEY, SECRET)).create("a", "x".into()).await;
        assert_eq!(created.is_ok(), is_accepted, "{parameters}: {created:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn azurite_is_an_object_store() {
    let Some((_azurite, store)) = elsewhere::azurite() else { return };
    suite::all(&store).await;
    attests(&*store).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_gcs_emulator_is_an_object_store() {
    let Some((_emulator, store)) = google::start().await else { return };
    suite::all(&store).await;
    attests(&*store).await;
    // More parts than it puts together at once.
    let (id, mut receipts) = (&store.multipart("many", Multipart::Begin).await.unwrap(), Vec::new());
    for number in 1..=33 {
        let part = Multipart::Part { id, number, bytes: vec![b'A' + number as u8].into() };
        receipts.push(store.multipart("many", part).await.unwrap());
    }
    store.multipart("many", Multipart::Complete { id, receipts: &receipts }).await.unwrap();
    assert_eq!(store.get("many").await.unwrap(), Vec::from_iter(b'B'..=b'b'));
}

#[tokio::test]
async fn no_token_is_sent_without_tls() {
    let url = "azblob://container?endpoint=http://127.0.0.1:1/account";
    let variables = [("AZURE_STORAGE_BEARER_TOKEN".to_owned(), "dummy".to_owned())];
    let store = open_with_environment(url, &StoreOptions::default(), &variables).unwrap();
    let error = store.get("a").await.unwrap_err();
    assert!(
        error.failure == Failure::Refused && error.reason.contains("AZURE_STORAGE_ACCOUNT_KEY"),
        "{error}"
    );
}
