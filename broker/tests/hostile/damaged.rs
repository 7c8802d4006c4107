//! Requests with errors in them that can still be read: they reach the handlers.

use std::panic;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::RequestKind;
use thalweg_broker::protocol::{Request, decode};
use thalweg_io::isolation::ran_in_child;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use crate::client::{PATIENCE, Raw};
use crate::frames::{damage, frames};
use crate::hostile::world::World;

/// Requests for each version of each API.
const REQUESTS: usize = 16;
/// Tries to get them: most damaged ones can't be read.
const TRIES: u64 = 500;

/// Anywhere in the process: a connection that ends may hide it.
static PANICS: AtomicUsize = AtomicUsize::new(0);

fn damaged(frame: &Bytes) -> impl Iterator<Item = (Bytes, Request)> {
    let tries = (0..TRIES).map(move |seed| damage(frame, &mut fastrand::Rng::with_seed(seed)));
    tries.filter_map(|frame| decode(frame.clone()).ok().map(|request| (frame, request))).take(REQUESTS)
}

/// Whether it may go without an answer for long: it waits for records or for other clients, or wants none.
fn may_be_silent(request: &Request) -> bool {
    match &request.body {
        RequestKind::Fetch(_) | RequestKind::JoinGroup(_) | RequestKind::SyncGroup(_) => true,
        RequestKind::Produce(request) => request.acks == 0,
        _ => false,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_requests_of_every_version_are_answered_or_end_the_connection() {
    if ran_in_child() {
        return;
    }
    let before = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        PANICS.fetch_add(1, Ordering::Relaxed);
        before(info);
    }));
    // Some ask for two billion partitions.
    let world = World::start(|config| config.topics.partitions_max = 4).await;
    for golden in frames().into_iter().filter(|golden| golden.is_request) {
        let mut reached = 0;
        for (frame, request) in damaged(&golden.frame) {
            let what = format!("{request:?}");
            let mut sent = BytesMut::new();
            sent.put_u32(frame.len() as u32);
            sent.put_slice(&frame);
            let mut raw = Raw::connect(world.open).await;
            raw.send(&sent).await;
            let read = async {
                let mut answer = vec![0; raw.0.read_u32().await? as usize];
                raw.0.read_exact(&mut answer).await.map(|_| answer)
            };
            let patience = if may_be_silent(&request) { Duration::from_millis(20) } else { PATIENCE };
            match timeout(patience, read).await {
                Ok(Ok(answer)) => assert_eq!(answer.as_slice().get_i32(), request.correlation_id, "{what}"),
                Ok(Err(_)) => {}
                Err(_) => assert!(may_be_silent(&request), "neither an answer nor an end: {what}"),
            }
            assert_eq!(PANICS.load(Ordering::Relaxed), 0, "{what}");
            reached += 1;
        }
        assert!(reached > 0, "{:?} version {} can't be read when damaged", golden.key, golden.version);
    }
    world.end().await;
}
