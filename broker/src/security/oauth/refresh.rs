//! Keeps the issuer's keys current. One task fetches them, and only a token that they cannot verify waits.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use jsonwebtoken::Header;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::jwks::{self, Key};
use super::saved::SavedKeys;
use super::source::Fetch;
use crate::config::security::FETCH_INTERVAL_MIN_MS;

/// The token may be valid, so the client must get no authentication error, which it would treat as fatal.
pub(crate) const UNAVAILABLE: &str = "the broker cannot fetch the token issuer's keys";
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const FETCH_INTERVAL_MIN: Duration = Duration::from_millis(FETCH_INTERVAL_MIN_MS);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Long enough for the next fetch. A login waits out the rate limit because clients treat a rejection as
/// fatal, and one client's made-up key ids must not lock out those that have a new key.
pub(super) const WAIT_MAX: Duration = FETCH_INTERVAL_MIN.saturating_add(FETCH_TIMEOUT);
/// Bounds the work for a token without a key id.
const CANDIDATES_MAX: usize = 4;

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
    pub(super) fn start(fetch: Fetch, saved: SavedKeys, interval: Duration) -> KeyCache {
        let (sender, state) = watch::channel(State::default());
        let wanted = Arc::new(Notify::new());
        let (requests, changes) = (wanted.clone(), state.clone());
        let task = tokio::spawn(async move {
            let known = saved.load().await;
            let fallback = known.clone().unwrap_or_default();
            tokio::join!(refresh(fetch, fallback, interval, sender, requests), save(saved, known, changes));
        });
        KeyCache { state, wanted, task }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state.borrow().keys.is_empty()
    }

    /// The keys that may have signed a token: at least one. `failed` is an earlier result that did not verify
    /// it, or empty. Some issuers replace a key and keep its id.
    pub(super) async fn find(&self, header: &Header, failed: &[Key]) -> Result<Vec<Key>, &'static str> {
        let candidates = |state: &State| {
            let keys = state.keys.iter().filter(|key| key.fits(header)).take(CANDIDATES_MAX);
            Some(Vec::from_iter(keys.cloned())).filter(|keys| keys.iter().any(|key| !failed.contains(key)))
        };
        let asked = Some(Instant::now());
        if let Some(keys) = candidates(&self.state.borrow()) {
            return Ok(keys);
        }
        self.wanted.notify_one();
        // A fetch that started earlier may have missed the key.
        let mut state = self.state.clone();
        drop(timeout(WAIT_MAX, state.wait_for(|it| it.started >= asked || candidates(it).is_some())).await);
        let state = state.borrow();
        candidates(&state).ok_or(match state.succeeded && state.started >= asked && !state.keys.is_empty() {
            true => "the issuer publishes no signing key for the token's key id and algorithm",
            false => UNAVAILABLE,
        })
    }
}

impl Drop for KeyCache {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The keys of an earlier run apply only if the first fetch fails: the issuer may have withdrawn them.
async fn refresh(
    fetch: Fetch,
    mut fallback: Vec<Key>,
    interval: Duration,
    state: watch::Sender<State>,
    wanted: Arc<Notify>,
) {
    loop {
        // This fetch serves every request so far.
        let _ = wanted.notified().now_or_never();
        let started = Instant::now();
        let keys = match timeout(FETCH_TIMEOUT, fetch()).await {
            Ok(document) => document.and_then(|document| jwks::parse(&document)),
            Err(_) => Err(format!("timed out after {FETCH_TIMEOUT:?}")),
        };
        let next = if keys.is_ok() { interval } else { interval.min(RETRY_INTERVAL) };
        state.send_modify(|state| {
            if state.started.is_none() {
                state.keys = std::mem::take(&mut fallback);
            }
            log(state, &keys);
            (state.started, state.succeeded) = (Some(started), keys.is_ok());
            if let Ok(keys) = keys {
                state.keys = keys;
            }
        });
        sleep(FETCH_INTERVAL_MIN).await;
        let _ = timeout(next.saturating_sub(FETCH_INTERVAL_MIN), wanted.notified()).await;
    }
}

/// Runs beside the fetches, so that a slow disk or store delays none. It retries after each fetch.
async fn save(saved: SavedKeys, mut known: Option<Vec<Key>>, mut state: watch::Receiver<State>) {
    while state.changed().await.is_ok() {
        let keys = Some(state.borrow_and_update()).filter(|it| it.succeeded).map(|it| it.keys.clone());
        let Some(keys) = keys.filter(|keys| Some(keys) != known.as_ref()) else { continue };
        let result = saved.save(&keys).await;
        if let Err(error) = &result {
            tracing::warn!(%error, "could not save the token issuer's keys for a restart; will retry");
        }
        known = result.is_ok().then_some(keys);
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
            tracing::warn!("security.oauth.jwks_url has no supported signing key: no token is accepted");
        }
        Ok(keys) if before.succeeded && *keys == before.keys => {}
        Ok(keys) => tracing::info!(ids = ?ids(keys), "loaded the token issuer's keys"),
    }
}
