//! Sends requests, and follows the nodes to their leader.

use std::time::{Duration, Instant};

use thalweg_raft::openraft::Connection;

use crate::Result;
use crate::protocol::{Request, Response};

const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_millis(100);

pub(crate) struct Client<'a> {
    address: &'a str,
    connection: Connection,
}

impl<'a> Client<'a> {
    pub(crate) fn new(address: &'a str) -> Client<'a> {
        Client { address, connection: Connection::new(address) }
    }

    /// Retries until the timeout. A write whose response was lost may be applied twice.
    pub(crate) async fn send(&mut self, request: &Request) -> Result<Option<String>> {
        let (bytes, deadline) =
            (thalweg_raft::Bytes::from(postcard::to_vec(request)?), Instant::now() + TIMEOUT);
        let mut is_redirected = false;
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            let leader = match self.connection.call(bytes.clone(), left).await {
                Ok(response) => match postcard::from_bytes(&response)? {
                    Response::Done(text) => return Ok(text),
                    Response::Failed(reason) => return Err(reason.escape_debug().to_string().into()),
                    Response::Retry(leader) => leader,
                },
                // The leader that a node named may have crashed since.
                Err(_) if is_redirected => None,
                Err(error) => return Err(format!("{}: {error}", self.address).into()),
            };
            if is_redirected || leader.is_none() {
                tokio::time::sleep(RETRY_AFTER).await;
            }
            is_redirected = leader.is_some();
            self.connection = Connection::new(leader.as_deref().unwrap_or(self.address));
        }
        Err("no leader answered in time; the request may still take effect".into())
    }
}

/// Writes enough to see snapshots at work.
pub(crate) async fn fill(address: &str, count: u64) -> Result<()> {
    let mut client = Client::new(address);
    for n in 0..count {
        client.send(&Request::Put { key: format!("key-{n}"), value: format!("value-{n}") }).await?;
    }
    Ok(())
}
