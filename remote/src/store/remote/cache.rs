//! Keeps a store's credentials, and renews them in the background.
//!
//! A request waits for the source only when there are no valid credentials, or when the store has refused
//! them. reqsign's own cache is not used: it drops valid credentials when a renewal fails, and never learns
//! of a refusal.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use reqsign_core::time::Timestamp;
use reqsign_core::{Context, Error, Result, SigningCredential};
use thalweg_io::mutex::{lock, unpoisoned};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::credentials::Source;
use super::one_line;
use crate::throttle::LogThrottle;

/// Longest time that a source may take. A helper program may wait for a person to confirm a login.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Shortest time between scheduled renewals.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// How often a file with keys is read again. Such keys do not say when they expire.
const FILE_INTERVAL: Duration = Duration::from_secs(10);
/// Shortest time between a failed fetch and the next.
const FAILURE_PAUSE: Duration = Duration::from_millis(250);
/// Shortest time between renewals that refusals cause. A missing permission causes refusals without end.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(5);
/// Longest time that a refused request waits for new credentials. The renewal goes on without it.
const REFUSAL_WAIT_MAX: Duration = Duration::from_secs(3);

/// The credentials of one of the clouds.
pub(super) trait Expiring: SigningCredential {
    /// Removes the expiry time. A signer that saw it would refuse to sign some time before it.
    fn take_expiry(&mut self) -> Option<Timestamp>;

    /// Whether the store would see no difference.
    fn is_same(&self, other: &Self) -> bool;
}

/// See [`Cache::has_only_failed`].
pub(super) type HasOnlyFailed = Box<dyn Fn() -> bool + Send + Sync>;

/// The credentials of one store. Dropping it ends their renewal.
pub(super) struct Cache<K> {
    shared: Arc<Shared<K>>,
    /// Started by the first request, because a store may be opened outside a runtime.
    renewer: Mutex<Option<JoinHandle<()>>>,
}

struct Shared<K> {
    source: Source<K>,
    context: Context,
    /// Receivers are notified at the end of each fetch.
    state: watch::Sender<State<K>>,
    /// Starts a fetch, unless one is in flight.
    demand: Notify,
}

struct State<K> {
    /// The last credentials that were fetched, and when they expire.
    held: Option<(Arc<K>, Option<Instant>)>,
    /// Why the last fetch failed, if it did.
    failure: Option<Error>,
    /// When the last fetch ended.
    fetched_at: Option<Instant>,
    /// When a refusal last asked for a renewal.
    refused_at: Option<Instant>,
}

impl<K> State<K> {
    fn valid(&self) -> Option<Arc<K>> {
        let (credentials, expiry) = self.held.as_ref()?;
        expiry.is_none_or(|expiry| Instant::now() < expiry).then(|| credentials.clone())
    }
}

impl<K: Expiring> Cache<K> {
    pub(super) fn new(source: Source<K>, context: Context) -> Self {
        let state = State { held: None, failure: None, fetched_at: None, refused_at: None };
        let shared = Shared { source, context, state: watch::Sender::new(state), demand: Notify::new() };
        Cache { shared: Arc::new(shared), renewer: Mutex::new(None) }
    }

    pub(super) fn context(&self) -> &Context {
        &self.shared.context
    }

    /// A check of whether the source has been tried, and has failed every time.
    pub(super) fn has_only_failed(&self) -> HasOnlyFailed {
        let state = self.shared.state.subscribe();
        Box::new(move || matches!(*state.borrow(), State { held: None, failure: Some(_), .. }))
    }

    /// Valid credentials. It waits only if there are none.
    ///
    /// # Errors
    /// There are none, and the source has just failed.
    pub(super) async fn current(&self) -> Result<Arc<K>> {
        let mut state = self.shared.state.subscribe();
        let is_starting = self.start_renewer();
        if let Some(credentials) = state.borrow().valid() {
            return Ok(credentials);
        }
        if !is_starting {
            self.shared.demand.notify_waiters();
        }
        // This times out only if the renewer's runtime has stopped.
        let _ = timeout(FETCH_TIMEOUT + 2 * FAILURE_PAUSE, state.changed()).await;
        let state = state.borrow();
        state.valid().ok_or_else(|| match &state.failure {
            Some(error) => Error::new(error.kind(), error.to_string()),
            None => self.shared.source.failure(&Error::unexpected("it has not responded")),
        })
    }

    /// Other credentials than those that the store has refused, if the source has any. Requests that are
    /// refused together share one renewal.
    ///
    /// # Errors
    /// Those of [`current`](Self::current).
    pub(super) async fn replace(&self, refused: &K) -> Result<Option<Arc<K>>> {
        let mut state = self.shared.state.subscribe();
        let mut is_renewing = false;
        self.shared.state.send_if_modified(|state| {
            if state.valid().is_some_and(|held| held.is_same(refused)) {
                let is_due = state.refused_at.is_none_or(|at| at.elapsed() >= REFUSAL_INTERVAL);
                if is_due {
                    state.refused_at = Some(Instant::now());
                    self.shared.demand.notify_waiters();
                }
                is_renewing = is_due || state.fetched_at < state.refused_at;
            }
            false
        });
        if is_renewing {
            let _ = timeout(REFUSAL_WAIT_MAX, state.changed()).await;
        }
        Ok(Some(self.current().await?).filter(|held| !held.is_same(refused)))
    }

    /// Whether it was not running. It ends with its runtime, which the store may outlive.
    fn start_renewer(&self) -> bool {
        let mut renewer = lock(&self.renewer);
        let is_stopped = renewer.as_ref().is_none_or(JoinHandle::is_finished);
        if is_stopped {
            *renewer = Some(tokio::spawn(self.shared.clone().renew()));
        }
        is_stopped
    }
}

impl<K> Drop for Cache<K> {
    fn drop(&mut self) {
        if let Some(renewer) = unpoisoned(self.renewer.get_mut()) {
            renewer.abort();
        }
    }
}

impl<K: Expiring> Shared<K> {
    async fn renew(self: Arc<Self>) {
        let warnings = LogThrottle::default();
        loop {
            let fetched = self.fetch().await;
            let has_failed = fetched.is_err();
            // Without valid credentials, the requests report the failure.
            if let Err(error) = &fetched
                && self.state.borrow().valid().is_some()
                && warnings.allows()
            {
                tracing::warn!(
                    error = %one_line(&error.to_string()),
                    "cannot renew the object store's credentials; the previous ones are still in use"
                );
            }
            // Listen before publishing, or the demand of a request that has seen this result could be lost.
            let demand = self.demand.notified();
            self.state.send_modify(|state| {
                state.fetched_at = Some(Instant::now());
                state.failure = fetched.map(|held| state.held = Some(held)).err();
            });
            if has_failed {
                sleep(FAILURE_PAUSE).await;
            }
            match self.renewal_delay() {
                Some(delay) => drop(timeout(delay, demand).await),
                None => demand.await,
            }
        }
    }

    /// Half of the remaining lifetime, so that attempts get more frequent while the source fails or returns
    /// the same credentials. None if only a request has a reason to fetch.
    fn renewal_delay(&self) -> Option<Duration> {
        let (_, expiry) = *self.state.borrow().held.as_ref()?;
        match expiry {
            Some(expiry) => {
                Some((expiry.checked_duration_since(Instant::now())? / 2).max(RENEWAL_INTERVAL_MIN))
            }
            None => self.source.is_file().then_some(FILE_INTERVAL),
        }
    }

    async fn fetch(&self) -> Result<(Arc<K>, Option<Instant>)> {
        let failed = |error| self.source.failure(&error);
        let fetched = timeout(FETCH_TIMEOUT, self.source.fetch(&self.context)).await;
        let late = |_| failed(Error::unexpected(format!("timed out after {} s", FETCH_TIMEOUT.as_secs())));
        let mut credentials = fetched.map_err(late)??;
        let expiry = credentials.take_expiry().map(|expiry| {
            let lifetime = expiry.as_system_time().duration_since(SystemTime::now());
            lifetime.map_err(|_| failed(Error::unexpected(format!("its credentials expired at {expiry}"))))
        });
        let expiry = expiry.transpose()?.map(|lifetime| Instant::now() + lifetime);
        if !credentials.is_valid() {
            return Err(failed(Error::credential_invalid("its credentials are empty")));
        }
        Ok((Arc::new(credentials), expiry))
    }
}

#[cfg(test)]
mod tests;
