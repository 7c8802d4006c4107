//! The checksums that go to each service with an upload, and come back with a download.

use std::sync::Arc;

use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::Incoming;
use thalweg_remote::store::{Failure, Multipart, ObjectStore};

use super::access::{KEYS, Machine, Seen};
use super::server::{self, respond};

/// The usual check string, and its digests.
const BODY: &str = "123456789";
const CRC32C: &str = "4waSgw==";
const MD5: &str = "JfnnlDI7RTiF9RgfG2JNCw==";
const SHA256: &str = "15e2b0d3c33891ebb0f1ef609ec419420c20e320ce94c65fbc8c3312448eb225";

/// A store whose server records each request as text, and responds with `BODY` and these headers.
async fn store(bucket: &str, headers: &'static [(&str, &str)]) -> (Arc<dyn ObjectStore>, Seen) {
    let seen = Seen::default();
    let requests = seen.clone();
    let address = server::serve(move |request: hyper::Request<Incoming>| {
        let (requests, (head, body)) = (requests.clone(), request.into_parts());
        async move {
            let body = body.collect().await.unwrap().to_bytes();
            requests.add(format!("{} {:?} {}", head.uri, head.headers, String::from_utf8_lossy(&body)));
            let mut response = respond(StatusCode::OK, BODY);
            for (name, value) in headers {
                response.headers_mut().append(*name, value.parse().unwrap());
            }
            Ok(response)
        }
    });
    let variables = format!("{KEYS} AZURE_STORAGE_ACCOUNT=a AZURE_STORAGE_KEY=a2V5");
    (Machine::new().await.open(&format!("{bucket}?endpoint={}", address.await), &variables).unwrap(), seen)
}

#[tokio::test]
async fn a_create_is_one_conditional_request_with_a_checksum() {
    for (bucket, condition, checksum) in [
        ("s3://b", r#""if-none-match": "*""#, format!(r#""x-amz-checksum-crc32c": "{CRC32C}""#)),
        ("gs://b", "uploadType=multipart&ifGenerationMatch=0", format!(r#"{{"crc32c":"{CRC32C}"}}"#)),
        ("azblob://b", r#""if-none-match": "*""#, format!(r#""content-md5": "{MD5}""#)),
    ] {
        let (store, seen) = store(bucket, &[]).await;
        store.create("a", BODY.into()).await.unwrap();
        let seen = seen.take();
        assert!(
            seen.len() == 1 && [condition, &checksum, BODY].iter().all(|it| seen[0].contains(it)),
            "{seen:?}"
        );
    }
}

#[tokio::test]
async fn a_part_has_the_digest_that_its_service_accepts() {
    for (bucket, want, unwanted) in [
        ("s3://b", MD5, SHA256),
        ("s3://b--use1-az4--x-s3", SHA256, "content-md5"),
        ("azblob://b", MD5, SHA256),
    ] {
        let (store, seen) = store(bucket, &[("etag", "1")]).await;
        store.multipart("a", Multipart::Part { id: "0", number: 1, bytes: BODY.into() }).await.unwrap();
        let request = seen.take().remove(0);
        assert!(request.contains(want) && !request.contains(unwanted), "{request}");
    }
}

#[tokio::test]
async fn a_download_from_google_is_compared_with_its_hash() {
    let cases: [(&[_], _); 3] = [
        (&[("x-goog-hash", "md5=other, crc32c=4waSgw==")], None),
        (&[("x-goog-hash", "crc32c=AAAAAA==,md5=other")], Some(Failure::Damaged)),
        (&[("x-goog-hash", "md5=other"), ("x-goog-hash", "crc32c=AAAAAA==")], Some(Failure::Damaged)),
    ];
    for (headers, want) in cases {
        let read = store("gs://b", headers).await.0.get("a").await;
        assert_eq!(read.err().map(|error| error.failure), want, "{headers:?}");
    }
}
