use std::future::pending;

use bytes::Buf;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ListGroupsRequest, ListGroupsResponse, MetadataRequest};
use tokio::net::TcpListener;

use super::*;

/// What a broker does with a request: `None` is to say nothing.
type Answer = fn(key: i16, version: i16, id: i32) -> Option<Vec<u8>>;

/// A broker that answers as it is told; returns its address.
async fn broker(answer: Answer) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        while let Ok(request) = receive(&mut stream).await {
            let (key, version) = ((&request[..2]).get_i16(), (&request[2..4]).get_i16());
            match answer(key, version, (&request[4..8]).get_i32()) {
                Some(bytes) => stream.write_all(&bytes).await.unwrap(),
                None => pending().await,
            }
        }
    });
    address
}

fn frame(id: i32, body: &[u8]) -> Vec<u8> {
    let len = (4 + body.len()) as u32;
    [&len.to_be_bytes(), &id.to_be_bytes(), body].concat()
}

/// Knows ListGroups up to version 2 and Metadata only as it was; answers only version 0 of the question.
fn old(key: i16, version: i16, id: i32) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    if key == ApiKey::ApiVersions as i16 {
        let api =
            |(key, max): (ApiKey, i16)| ApiVersion::default().with_api_key(key as i16).with_max_version(max);
        let known = [(ApiKey::ListGroups, 2), (ApiKey::ApiVersions, 0)].map(api).to_vec();
        let code = if version > 0 { ResponseError::UnsupportedVersion.code() } else { 0 };
        let answer = ApiVersionsResponse::default().with_api_keys(known).with_error_code(code);
        answer.encode(&mut body, 0).unwrap();
    } else {
        ListGroupsResponse::default().with_error_code(version).encode(&mut body, version).unwrap();
    }
    Some(frame(id, &body))
}

async fn open(answer: Answer) -> Result<Connection, ClientError> {
    let settings = Settings { timeout: Duration::from_secs(60), ..Settings::default() };
    Connection::open(&broker(answer).await, &settings).await
}

#[tokio::test]
async fn an_old_broker_is_asked_in_versions_that_it_knows() {
    let mut connection = open(old).await.unwrap();
    let answer = connection.call(&ListGroupsRequest::default()).await.unwrap();
    assert_eq!(answer.error_code, 2);
    let error = connection.call(&MetadataRequest::default()).await.unwrap_err();
    assert!(matches!(&error, ClientError::Unsupported { theirs, .. } if theirs == "none"), "{error}");
    // Nothing was sent, so the connection is as good as before.
    connection.call(&ListGroupsRequest::default()).await.unwrap();
}

#[tokio::test]
async fn after_a_request_without_an_answer_no_other_takes_it() {
    let silent: Answer =
        |key, version, id| old(key, version, id).filter(|_| key == ApiKey::ApiVersions as i16);
    let mut connection = open(silent).await.unwrap();
    tokio::time::pause();
    let late = connection.call(&ListGroupsRequest::default()).await.unwrap_err();
    assert!(matches!(late, ClientError::Late { .. }), "{late}");
    let closed = connection.call(&ListGroupsRequest::default()).await.unwrap_err();
    assert!(matches!(closed, ClientError::Closed { .. }), "{closed}");
}

#[tokio::test]
async fn the_timeout_begins_after_a_throttle_of_at_most_ten_minutes() {
    /// Throttles the first ListGroups, which follows two ApiVersions, and does not respond to the second.
    fn throttling<const MS: i32>(key: i16, version: i16, id: i32) -> Option<Vec<u8>> {
        let mut body = Vec::new();
        ListGroupsResponse::default().with_throttle_time_ms(MS).encode(&mut body, 2).unwrap();
        if id < 3 { old(key, version, id) } else { (id == 3).then(|| frame(id, &body)) }
    }
    let cases: [(Answer, u64); 3] =
        [(throttling::<-1>, 60), (throttling::<300_000>, 360), (throttling::<{ i32::MAX }>, 660)];
    for (answer, seconds) in cases {
        let mut connection = open(answer).await.unwrap();
        let start = Instant::now();
        connection.call(&ListGroupsRequest::default()).await.unwrap();
        tokio::time::pause();
        let late = connection.call(&ListGroupsRequest::default()).await.unwrap_err();
        assert!(matches!(late, ClientError::Late { .. }), "{late}");
        assert!((seconds..seconds + 60).contains(&start.elapsed().as_secs()), "{:?}", start.elapsed());
        tokio::time::resume();
    }
}

#[tokio::test]
async fn what_is_no_answer_is_refused() {
    let other: Answer = |_, _, id| Some(frame(id + 1, &[0; 20]));
    let short: Answer = |_, _, id| Some(frame(id, &[0; 3]));
    for answer in [other, short] {
        let error = open(answer).await.err().unwrap();
        assert!(matches!(error, ClientError::Malformed { .. }), "{error}");
    }
    let web: Answer = |_, _, _| Some(b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec());
    let error = open(web).await.err().unwrap();
    assert!(error.to_string().ends_with("limit of 104857600 B; is it a Kafka broker?"), "{error}");
}

#[tokio::test]
async fn no_memory_is_taken_for_what_a_broker_only_claims_to_send() {
    let boasting: Answer = |key, version, id| match key == ApiKey::ApiVersions as i16 {
        true => old(key, version, id),
        // No throttling, no error, and two billion groups.
        false => Some(frame(id, &[0, 0, 0, 0, 0, 0, 0x7f, 0xff, 0xff, 0xff])),
    };
    let error = open(boasting).await.unwrap().call(&ListGroupsRequest::default()).await.unwrap_err();
    assert!(error.to_string().contains("`groups` declares 2147483647"), "{error}");
}

#[tokio::test]
async fn an_address_has_a_host_and_a_port() {
    for address in ["localhost", ":9092", "localhost:", "localhost:kafka"] {
        let error = Connection::open(address, &Settings::default()).await.err().unwrap();
        assert!(matches!(error, ClientError::Address(_)), "{address}: {error}");
    }
}
