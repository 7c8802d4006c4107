//! New connections to a cluster whose brokers may have changed.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use super::Cluster;
use crate::client::ClientError;

/// How long each broker has to respond before the next one is tried too.
const HEAD_START: Duration = Duration::from_millis(100);

impl Cluster {
    /// Adds addresses that [`reconnect`](Self::reconnect) also tries.
    /// A cluster lists only its live brokers, and others may be the first to return from an outage.
    #[must_use]
    pub fn with_bootstrap(mut self, addresses: impl IntoIterator<Item = String>) -> Cluster {
        self.bootstrap.extend(addresses);
        self
    }

    /// Replaces all connections, through any broker that responds. The one that was used so far is tried
    /// last, because it may be cut off from the others and know only their old roles.
    ///
    /// # Errors
    /// [`ClientError`] if no broker responds.
    pub async fn reconnect(&mut self) -> Result<(), ClientError> {
        // A lone broker may advertise an address that does not work from here.
        let live = Vec::from_iter(self.addresses.values().filter(|_| self.addresses.len() > 1).cloned());
        let addresses = in_turn(live, &self.bootstrap, self.first.address());
        let (mut attempts, mut failure) = (FuturesUnordered::new(), None::<ClientError>);
        for (turn, address) in (0..).zip(addresses) {
            let (settings, token) = (self.credentials)();
            attempts.push(async move {
                sleep(HEAD_START * turn).await;
                Cluster::connect_with_token(&address, settings, token).await
            });
        }
        while let Some(attempt) = attempts.next().await {
            match attempt {
                Ok(cluster) => {
                    let bootstrap = std::mem::take(&mut self.bootstrap);
                    let epochs = std::mem::take(&mut self.epochs);
                    *self = Cluster { bootstrap, epochs, credentials: self.credentials.clone(), ..cluster };
                    return Ok(());
                }
                // A broker that is down must not hide that the others refuse the credentials.
                Err(error) => failure = failure.filter(ClientError::is_authentication).or(Some(error)),
            }
        }
        Err(failure.expect("the address that was used so far has been tried"))
    }

    /// The longest wait for a connection, and for each response.
    pub(in crate::client) fn request_timeout(&self) -> Duration {
        self.timeout
    }

    /// How long a broker may wait for its replicas: less than the client waits for the broker.
    pub(in crate::client) fn broker_timeout_ms(&self) -> i32 {
        i32::try_from(self.timeout.as_millis() / 2).unwrap_or(i32::MAX)
    }
}

/// Each address once: the live brokers from the one after `used` on, the bootstrap addresses, and `used`.
fn in_turn(mut addresses: Vec<String>, bootstrap: &[String], used: &str) -> Vec<String> {
    let after_used = addresses.iter().position(|address| address == used).map_or(0, |at| at + 1);
    addresses.rotate_left(after_used);
    for address in bootstrap {
        if !addresses.contains(address) {
            addresses.push(address.clone());
        }
    }
    addresses.retain(|address| address != used);
    addresses.push(used.to_owned());
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bootstrap_addresses_are_tried_after_the_other_live_brokers() {
        let list = |names: &str| Vec::from_iter(names.split(' ').map(str::to_owned));
        assert_eq!(in_turn(list("a b c"), &list("b d a d"), "b"), list("c a d b"));
        assert_eq!(in_turn(Vec::new(), &list("a b"), "a"), list("b a"));
    }
}
