//! Looks up host names, so that a slow or failing name server does not keep a process from its peers.
//!
//! When the first name server is down, the system's resolver asks the second only after 5 s, which is longer
//! than a connection may take. So a lookup outlives the attempt that has started it, and callers use the
//! last known addresses meanwhile. Only the first lookup of a name is waited for.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use thalweg_io::mutex::lock;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::threads::spawn_blocking;

/// A caller that has earlier addresses waits until the lookup is this old.
const PROMPT_WITHIN: Duration = Duration::from_millis(100);
/// A caller that has none gives up then.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);
const SLOW_AFTER: Duration = Duration::from_secs(1);
const WARN_EVERY: Duration = Duration::from_secs(60);
/// Beyond this, the names that no lookup is running for are forgotten.
const NAMES_MAX: usize = 4096;

/// A lookup of one host. The ports of its addresses mean nothing.
pub type Lookup = BoxFuture<'static, io::Result<Vec<SocketAddr>>>;

/// The last known addresses of host names. Clones share them.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Names(Arc<Mutex<HashMap<String, Name>>>);

#[derive(Clone)]
struct Name {
    /// When its latest lookup began. That runs for as long as `known` has a sender.
    asked_at: Instant,
    known: watch::Receiver<Known>,
}

#[derive(Clone, Default)]
struct Known {
    addresses: Vec<SocketAddr>,
    error: Option<Arc<io::Error>>,
    warned_at: Option<Instant>,
}

/// Asks the system's resolver.
pub fn system_lookup(host: &str) -> Lookup {
    let host = host.to_owned();
    Box::pin(async move { spawn_blocking(move || Ok((host, 0).to_socket_addrs()?.collect())).await? })
}

impl Name {
    fn is_running(&self) -> bool {
        self.known.has_changed().is_ok()
    }
}

impl Names {
    /// The addresses of `host`. It calls `look_up` unless a lookup of that name is running.
    ///
    /// # Errors
    /// No lookup of the name has succeeded yet.
    pub async fn resolve(
        &self,
        host: &str,
        look_up: impl FnOnce(&str) -> Lookup,
    ) -> io::Result<Vec<SocketAddr>> {
        let Name { asked_at, mut known } = self.refresh(host, look_up);
        let limit = if known.borrow().addresses.is_empty() { LOOKUP_TIMEOUT } else { PROMPT_WITHIN };
        let _ = timeout_at(asked_at + limit, known.changed()).await;
        let Known { addresses, error, .. } = known.borrow().clone();
        if !addresses.is_empty() {
            return Ok(addresses);
        }
        let error = error.unwrap_or_else(|| Arc::new(io::ErrorKind::TimedOut.into()));
        Err(io::Error::new(error.kind(), format!("cannot look up {host}: {error}")))
    }

    fn refresh(&self, host: &str, look_up: impl FnOnce(&str) -> Lookup) -> Name {
        let mut names = lock(&self.0);
        let before = match names.get(host) {
            Some(name) if name.is_running() => return name.clone(),
            name => name.map(|it| it.known.borrow().clone()).unwrap_or_default(),
        };
        if names.len() >= NAMES_MAX {
            names.retain(|_, name| name.is_running());
        }
        let ((result, known), asked_at) = (watch::channel(before), Instant::now());
        let (lookup, name) = (look_up(host), host.to_owned());
        tokio::spawn(async move {
            let found = lookup.await;
            result.send_modify(|known| known.take(&name, found, asked_at.elapsed()));
        });
        names.insert(host.to_owned(), Name { asked_at, known: known.clone() });
        Name { asked_at, known }
    }
}

impl Known {
    fn take(&mut self, host: &str, found: io::Result<Vec<SocketAddr>>, took: Duration) {
        match found {
            Ok(addresses) => (self.addresses, self.error) = (addresses, None),
            Err(error) => self.error = Some(Arc::new(error)),
        }
        // A caller reports the failure itself if there is no address to fall back on.
        let hidden = self.error.as_ref().filter(|_| !self.addresses.is_empty());
        if self.warned_at.is_some_and(|at| at.elapsed() < WARN_EVERY) {
            return;
        } else if let Some(error) = hidden {
            tracing::warn!(host, %error, "cannot look up a name; using its last known addresses");
        } else if took >= SLOW_AFTER {
            tracing::warn!(host, ?took, "a name lookup was slow; is a name server down?");
        } else {
            return;
        }
        self.warned_at = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    /// Resolves with a lookup that takes `ms`, and finds the address with this number or fails.
    async fn resolve(names: &Names, ms: u64, number: Option<u8>) -> Result<u8, String> {
        let lookup = async move {
            sleep(Duration::from_millis(ms)).await;
            let address = |number| vec![SocketAddr::from(([127, 0, 0, 1], u16::from(number)))];
            number.map(address).ok_or_else(|| io::ErrorKind::NotFound.into())
        };
        let found = names.resolve("host", |_| Box::pin(lookup)).await;
        found.map(|it| it[0].port() as u8).map_err(|it| it.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn a_first_lookup_outlives_the_attempts_that_time_out() {
        let (names, limit) = (Names::default(), Duration::from_secs(2));
        assert!(resolve(&names, 0, None).await.unwrap_err().starts_with("cannot look up host"));
        for number in [1, 2] {
            assert!(timeout(limit, resolve(&names, 5000, Some(number))).await.is_err());
        }
        assert_eq!(timeout(limit, resolve(&names, 5000, Some(3))).await, Ok(Ok(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_known_address_stands_in_for_a_slow_or_failed_lookup() {
        let (names, start) = (Names::default(), Instant::now());
        assert_eq!(resolve(&names, 10, Some(1)).await, Ok(1));
        assert_eq!(resolve(&names, 10, Some(2)).await, Ok(2));
        assert_eq!(resolve(&names, 10, None).await, Ok(2));
        assert_eq!(resolve(&names, 5000, Some(3)).await, Ok(2));
        assert!(start.elapsed() < 2 * PROMPT_WITHIN);
        sleep(Duration::from_secs(5)).await;
        assert_eq!(resolve(&names, 5000, Some(4)).await, Ok(3));
    }
}
