//! Every request there is, sent to a running broker.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ResponseKind};
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use crate::client::{PATIENCE, api_versions};
use crate::frames::frames;
use crate::wire::world::World;

/// Pitfall: tools call whatever is advertised, so a stub breaks them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_request_is_answered_in_its_own_version() {
    let world = World::start().await;
    // Saying who one is has an order, and a refusal ends the connection.
    let logins = [ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];
    for golden in frames().into_iter().filter(|golden| golden.is_request && !logins.contains(&golden.key)) {
        let what = format!("{:?} version {}", golden.key, golden.version);
        let mut client = world.client().await;
        let mut request = BytesMut::new();
        request.put_u32(golden.frame.len() as u32);
        request.put_slice(&golden.frame);
        client.send(&request).await;
        let read = async {
            let mut answer = vec![0; client.0.read_u32().await? as usize];
            client.0.read_exact(&mut answer).await.map(|_| Bytes::from(answer))
        };
        let answer = timeout(PATIENCE, read).await.unwrap_or_else(|_| panic!("{what}: no answer"));
        let mut answer = answer.unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!(answer.get_i32(), golden.frame.slice(4..).get_i32(), "{what}");
        answer.advance(golden.key.response_header_version(golden.version) as usize);
        ResponseKind::decode(golden.key, &mut answer, golden.version).expect(&what);
        assert!(answer.is_empty(), "{what}: {} B too many", answer.len());
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_asks_for_versions_in_one_to_come_asks_again_on_the_same_connection() {
    let world = World::start().await;
    let mut client = world.client().await;
    let mut request = api_versions().to_vec();
    request[6..8].copy_from_slice(&99_i16.to_be_bytes());
    client.send(&request).await;
    let refused = client.answer_to::<ApiVersionsRequest>(0).await;
    assert_eq!(refused.error_code, 35);
    let known = client.call(&ApiVersionsRequest::default(), refused.api_keys[0].max_version).await;
    assert_eq!(known.error_code, 0);
    world.end().await;
}
