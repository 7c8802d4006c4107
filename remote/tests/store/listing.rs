//! Listings that come in pages, in no order, or without start-after.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use hyper::{Method, Response, StatusCode};
use s3s::Body;
use thalweg_remote::store::{Multipart, ObjectStore, Operation, RetryConfig, RetryingStore};

use super::distant::{Distant, LATENCY};
use super::elsewhere::with_keys;
use super::server::{self, KEY, SECRET, respond};
use super::suite;
use crate::clock::within;

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_bucket_with_unordered_listings_is_an_object_store() {
    let store = Distant::unordered(4).await;
    suite::all(&store.far).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_azurite_is_an_object_store_and_lists_with_one_request() {
    let Some(store) = Distant::azure().await else { return };
    suite::all(&store.far).await;
    let names: Vec<_> = (0..40).map(|at| format!("many/{at:03}")).collect();
    try_join_all(names.iter().map(|name| store.near.create(name, "x".into()))).await.unwrap();
    let before = store.requests();
    let last = store.far.list("many/", "many/038", 1).await.unwrap();
    assert_eq!((last[0].name.as_str(), store.requests() - before), ("many/039", 1));
}

fn s3_page(key: u64, next: Option<u64>) -> Response<Body> {
    let next = next.map(|next| format!("<NextContinuationToken>{next}</NextContinuationToken>"));
    Response::new(Body::from(format!(
        "<ListBucketResult><Contents><Key>some/prefix/{key:02}</Key><Size>1</Size>\
         <LastModified>2024-01-01T00:00:00.5Z</LastModified></Contents>{}</ListBucketResult>",
        next.unwrap_or_default()
    )))
}

#[tokio::test]
async fn each_page_has_its_own_timeout_and_retries() {
    const PAGES: u64 = 50;
    let requests = Arc::new(AtomicU64::new(0));
    let address = server::serve(move |request| {
        let is_throttled = requests.fetch_add(1, Ordering::Relaxed) % 10 == 9;
        let token = request.uri().query().unwrap().split_once("continuation-token=");
        let page = token.map_or(0, |(_, page)| page.parse().unwrap());
        async move {
            tokio::time::sleep(LATENCY).await;
            let next = (page + 1 < PAGES).then_some(page + 1);
            Ok(if is_throttled { respond(StatusCode::SERVICE_UNAVAILABLE, "") } else { s3_page(page, next) })
        }
    });
    // All pages together take longer than the deadline.
    let config = RetryConfig { timeout_ms: 1000, deadline_ms: 2400, backoff_ms: 1, ..RetryConfig::default() };
    let store = RetryingStore::new(with_keys(&server::url(&address.await), (KEY, SECRET)), config).unwrap();
    let listed = within(Duration::MAX, store.list("", "", usize::MAX)).await.unwrap();
    assert_eq!((listed.len() as u64, listed[0].modified_ms), (PAGES, 1_704_067_200_500));
    let figures = &store.stats().operations[&Operation::List];
    assert!(figures.retries >= 5 && figures.latency_us.len() == PAGES, "no page came twice: {figures:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_that_goes_in_circles_is_an_error() {
    let address = server::serve(|_| async { Ok(s3_page(0, Some(1))) }).await;
    let error = with_keys(&server::url(&address), (KEY, SECRET)).list("", "", 1).await.unwrap_err();
    assert!(error.reason.contains("repeated a continuation token"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_upload_is_found_on_a_later_page_of_its_folder() {
    let (aborted, mut aborts) = tokio::sync::mpsc::unbounded_channel();
    let address = server::serve(move |request| {
        let query = request.uri().query().unwrap_or_default();
        let response = if request.method() == Method::DELETE {
            aborted.send(query.to_owned()).unwrap();
            respond(StatusCode::NO_CONTENT, "")
        } else if query.ends_with("%2F") {
            let page = "<R><IsTruncated>true</IsTruncated><NextKeyMarker>m</NextKeyMarker>\
                        <Upload><Key>some/prefix/a/other</Key><UploadId>1</UploadId></Upload></R>";
            respond(StatusCode::OK, page)
        } else if query.ends_with("%2F&key-marker=m") {
            respond(
                StatusCode::OK,
                "<R><Upload><Key>some/prefix/a/b</Key><UploadId>2</UploadId></Upload></R>",
            )
        } else {
            respond(StatusCode::BAD_REQUEST, "<Error><Code>InvalidRequest</Code></Error>")
        };
        async { Ok(response) }
    });
    let store = with_keys(&server::url(&address.await), (KEY, SECRET));
    store.multipart("a/b", Multipart::Close { id: None }).await.unwrap();
    assert_eq!((aborts.try_recv().ok().as_deref(), aborts.try_recv().ok()), (Some("uploadId=2"), None));
}
