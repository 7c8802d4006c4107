//! Keeps the issuer's keys current. One task fetches them, and only a token with an unknown key waits for it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use jsonwebtoken::Header;
use thalweg_remote::store::Download;
use thalweg_remote::threads::spawn_blocking;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::jwks::{self, Key};
use crate::config::ConfigError;
use crate::security::config::{FETCH_INTERVAL_MIN_MS, Location, invalid};

const DOCUMENT_BYTES_MAX: usize = 1 << 20;
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const FETCH_INTERVAL_MIN: Duration = Duration::from_millis(FETCH_INTERVAL_MIN_MS);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Long enough for the next fetch. A login waits out the rate limit because clients treat a rejection as
/// fatal, and one client's made-up key ids must not lock out those that have a new key.
pub(super) const WAIT_MAX: Duration = FETCH_INTERVAL_MIN.saturating_add(FETCH_TIMEOUT);
/// Bounds the work for a token without a key id.
const CANDIDATES_MAX: usize = 4;

/// Reads the JWKS document once.
pub(super) type Fetch = Box<dyn Fn() -> BoxFuture<'static, Result<Vec<u8>, String>> + Send + Sync>;

pub(super) fn fetch_from(location: Location<'_>, ca: Option<&Path>) -> Result<Fetch, ConfigError> {
    match location {
        Location::File(path) => Ok(Box::new(move || {
            let path = path.clone();
            spawn_blocking(move || read(&path).map_err(|error| format!("{}: {error}", path.display())))
                .map(|done| done.unwrap_or_else(|error| Err(error.to_string())))
                .boxed()
        })),
        Location::Http(url) => {
            let ca = ca.map(Path::to_string_lossy);
            let download = Download::new(url, ca.as_deref().map(|file| ("security.oauth.jwks_ca", file)));
            let download = Arc::new(download.map_err(|reason| invalid("jwks_url", url, &reason))?);
            Ok(Box::new(move || {
                let download = download.clone();
                async move { download.get(DOCUMENT_BYTES_MAX).await }.boxed()
            }))
        }
    }
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let metadata = path.metadata()?;
    if !metadata.is_file() || metadata.len() > DOCUMENT_BYTES_MAX as u64 {
        return Err(io::Error::other(format!("not a regular file of at most {DOCUMENT_BYTES_MAX} bytes")));
    }
    std::fs::read(path)
}

/// The issuer's keys. Dropping it ends the task that fetches them.
pub(super) struct KeyCache {
    state: watch::Receiver<State>,
    wanted: Arc<Notify>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct State {
    keys: Vec<Key>,
    /// When the last finished fetch started, and whether it succeeded.
    started: Option<Instant>,
    succeeded: bool,
}

impl KeyCache {
    pub(super) fn start(fetch: Fetch, interval: Duration) -> KeyCache {
        let (sender, state) = watch::channel(State::default());
        let wanted = Arc::new(Notify::new());
        KeyCache {
            state,
            wanted: wanted.clone(),
            task: tokio::spawn(refresh(fetch, interval, sender, wanted)),
        }
    }

    /// The keys that may have signed a token: at least one.
    pub(super) async fn find(&self, header: &Header) -> Result<Vec<Key>, &'static str> {
        let has_key = |state: &State| state.keys.iter().any(|key| key.fits(header));
        let asked = Some(Instant::now());
        if !has_key(&self.state.borrow()) {
            self.wanted.notify_one();
            // A fetch that started earlier may have missed the key.
            let mut state = self.state.clone();
            drop(timeout(WAIT_MAX, state.wait_for(|state| has_key(state) || state.started >= asked)).await);
        }
        let state = self.state.borrow();
        if has_key(&state) {
            Ok(state.keys.iter().filter(|key| key.fits(header)).take(CANDIDATES_MAX).cloned().collect())
        } else if state.succeeded && state.started >= asked {
            Err("the issuer publishes no signing key for the token's key id and algorithm")
        } else {
            Err("the token's key is unknown, and the broker cannot fetch the issuer's keys")
        }
    }
}

impl Drop for KeyCache {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn refresh(fetch: Fetch, interval: Duration, state: watch::Sender<State>, wanted: Arc<Notify>) {
    loop {
        // This fetch serves every request so far.
        let _ = wanted.notified().now_or_never();
        let started = Instant::now();
        let keys = match timeout(FETCH_TIMEOUT, fetch()).await {
            Ok(document) => document.and_then(|document| jwks::parse(&document)),
            Err(_) => Err(format!("timed out after {FETCH_TIMEOUT:?}")),
        };
        let next = if keys.is_ok() { interval } else { interval.min(RETRY_INTERVAL) };
        log(&state.borrow(), &keys);
        state.send_modify(|state| {
            (state.started, state.succeeded) = (Some(started), keys.is_ok());
            if let Ok(keys) = keys {
                state.keys = keys;
            }
        });
        sleep(FETCH_INTERVAL_MIN).await;
        let _ = timeout(next.saturating_sub(FETCH_INTERVAL_MIN), wanted.notified()).await;
    }
}

fn log(before: &State, fetched: &Result<Vec<Key>, String>) {
    let ids = |keys: &[Key]| keys.iter().map(|key| key.id.clone().unwrap_or_default()).collect::<Vec<_>>();
    match fetched {
        Err(error) => {
            let known_keys = before.keys.len();
            tracing::warn!(?error, known_keys, "could not fetch security.oauth.jwks_url; will retry");
        }
        Ok(keys) if keys.is_empty() => {
            tracing::warn!("security.oauth.jwks_url has no supported signing key: all tokens are rejected");
        }
        Ok(keys) if before.succeeded && ids(keys) == ids(&before.keys) => {}
        Ok(keys) => tracing::info!(ids = ?ids(keys), "loaded the token issuer's keys"),
    }
}
