//! Sends requests, and reports the progress of an upload as its peer acknowledges it.
//!
//! A socket takes megabytes at once, so only the kernel knows what has left. reqwest does not say which
//! connection carries a request. So each request in flight has a client of its own, and watches its sockets.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper_util::client::legacy::connect::{Connection, HttpInfo};
use reqwest::{Client, Request, Response};
use thalweg_io::mutex::lock;
use thalweg_io::tcp;
use tokio::time::timeout;
use tower::util::MapResponseLayer;

use super::client::Clients;
use crate::store::report_progress;

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// A smaller body needs no reports: it takes less than the default timeout even at 16 kbit/s.
const WATCHED_BYTES_MIN: u64 = 16 << 10;
/// A client opens another connection if its last one has closed, or is not back in its pool yet.
const SOCKETS_MAX: usize = 4;

struct Socket {
    addresses: HttpInfo,
    /// The socket with these addresses. Only a slow request searches for it.
    found: Option<tcp::Connection>,
}

type Sockets = Arc<Mutex<VecDeque<Socket>>>;

/// A client that serves one request at a time.
pub(super) struct Lane {
    client: Client,
    sockets: Sockets,
}

/// The idle clients of a store. The last one is used first, because its connection is most likely open.
pub(super) struct Lanes {
    clients: Clients,
    idle: Mutex<Vec<Lane>>,
}

impl Lanes {
    pub(super) fn new(clients: Clients) -> Lanes {
        Lanes { clients, idle: Mutex::default() }
    }

    pub(super) fn take(&self) -> reqwest::Result<Lane> {
        if let Some(lane) = lock(&self.idle).pop() {
            return Ok(lane);
        }
        let sockets = Sockets::default();
        let layer = MapResponseLayer::new(remember(sockets.clone()));
        Ok(Lane { client: (self.clients.builder)().connector_layer(layer).build()?, sockets })
    }

    /// Call it when the whole response has been read.
    pub(super) fn put_back(&self, lane: Lane) {
        lock(&self.idle).push(lane);
    }
}

fn remember<C: Connection>(sockets: Sockets) -> impl Fn(C) -> C + Clone {
    move |connection| {
        let (mut extras, mut sockets) = (http::Extensions::new(), lock(&sockets));
        connection.connected().get_extras(&mut extras);
        if let Some(addresses) = extras.remove() {
            sockets.push_front(Socket { addresses, found: None });
            sockets.truncate(SOCKETS_MAX);
        }
        connection
    }
}

impl Lane {
    /// Sends a request with a body of length `bytes`, and waits for the head of the response.
    pub(super) async fn send(&self, request: Request, bytes: u64) -> reqwest::Result<Response> {
        let (mut response, mut before) = (pin!(self.client.execute(request)), None);
        if bytes < WATCHED_BYTES_MIN {
            return response.await;
        }
        let mut reported = 0;
        loop {
            if let Ok(response) = timeout(CHECK_EVERY, &mut response).await {
                return response;
            }
            let Some(now) = self.sent() else { continue };
            // The count includes earlier requests, so the first one says nothing by itself.
            let earlier = before.replace(now.acknowledged).unwrap_or(now.acknowledged);
            let mut moved = now.acknowledged.saturating_sub(earlier);
            if now.is_drained {
                moved = moved.max(bytes.saturating_sub(reported));
            }
            if moved > 0 {
                reported += moved;
                report_progress(moved);
            }
        }
    }

    /// The sum over the open connections, of which only one is busy. None while it is connecting.
    fn sent(&self) -> Option<tcp::Sent> {
        let mut all = Vec::new();
        lock(&self.sockets).retain_mut(|Socket { addresses, found }| {
            *found = found.or_else(|| tcp::Connection::find(addresses.local_addr(), addresses.remote_addr()));
            found.and_then(|it| it.sent()).map(|sent| all.push(sent)).is_some()
        });
        let acknowledged = all.iter().map(|it| it.acknowledged).reduce(u64::saturating_add)?;
        Some(tcp::Sent { acknowledged, is_drained: all.iter().all(|it| it.is_drained) })
    }
}
