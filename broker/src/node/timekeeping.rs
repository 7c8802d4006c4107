//! Stores what a broker believes about the time, and asks its object store when the host's clock is in doubt.

use std::time::Duration;

use bytes::Bytes;
use thalweg::detail::Clock;
use thalweg::internal::{AgeExt, Belief, ClockGuard, SecondOpinion};
use thalweg_remote::internal::modes::Storage;
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::modes::StorageMode;
use thalweg_remote::store::{ObjectStore, StoreError};
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use crate::clock::{self, StoredTime, now_ms};
use crate::metadata::{Change, Found, Journal};
use crate::services::Broker;
use crate::tiering::open_raw_store;

/// The key of [`StoredTime`] in a stateless broker's metadata.
const KEY: &str = "clock";
const CHECK_EVERY: Duration = Duration::from_secs(1);
const STORE_EVERY: Duration = Duration::from_secs(600);
/// A stateless broker pays for each write. This is half of the downtime after which a start doubts the clock.
const UPLOAD_EVERY: Duration = Duration::from_secs(1800);
const ASK_EVERY: Duration = Duration::from_secs(60);
const ASK_TIMEOUT: Duration = Duration::from_secs(5);
/// How S3 refuses every request of a client whose clock is wrong.
const SKEW_CODE: &str = "RequestTimeTooSkewed";

/// Gives a stateless broker's guard the time that its predecessors have trusted. `started_ms` is the host's
/// time before this broker wrote to the store.
pub(super) fn recall(
    guard: &ClockGuard,
    storage: &Storage,
    (metadata, found): (&Journal, &mut Found),
    started_ms: i64,
) {
    metadata.adopt(found, &[KEY]);
    // Releases before 0.2.0 stored no time.
    let of_objects = || {
        let catalog = storage.tier(StorageMode::Diskless)?.catalog_root();
        let times = catalog.objects.values().map(|it| it.meta.created_ms);
        times.filter(|it| *it < started_ms).max().map(Belief::new)
    };
    if let Some(stored) = metadata.get::<StoredTime>(KEY).map(|it| it.belief()).or_else(of_objects) {
        guard.recall(stored);
    }
}

/// The time by the store's own clock, or 0 if it has none. None if the store does not tell it in time.
async fn time_of(store: &dyn ObjectStore) -> Result<Option<i64>, StoreError> {
    let name = format!("trial/{}", Uuid::new_v4().simple());
    let asking = async {
        store.create(&name, Bytes::from("clock")).await?;
        store.info(&name).await
    };
    let info = timeout(ASK_TIMEOUT, asking).await;
    // The credentials need not allow this.
    let _ = timeout(ASK_TIMEOUT, store.delete(&name)).await;
    Ok(info.unwrap_or(Ok(None))?.map(|it| it.modified_ms))
}

/// The store's opinion on the host's clock. None if it does not tell its time.
async fn ask(store: &dyn ObjectStore, clock: &Clock) -> Option<SecondOpinion> {
    let store_ms = match time_of(store).await {
        Ok(store_ms) => store_ms?,
        Err(error) => {
            return error
                .reason
                .contains(SKEW_CODE)
                .then_some(SecondOpinion::Contradicted { store_ms: None });
        }
    };
    let believed_ms = clock.reference_ms();
    if store_ms <= 0 || !clock::contradicts(store_ms, now_ms(), believed_ms) {
        return Some(SecondOpinion::Unopposed);
    }
    let store_ms = Some(store_ms).filter(|it| it.abs_diff(believed_ms) > Clock::TOLERANCE_MS);
    Some(SecondOpinion::Contradicted { store_ms })
}

async fn store(broker: &Broker, belief: Belief) {
    let stored = if broker.is_stateless() {
        let change = Change::put(KEY, &StoredTime::of(belief));
        broker.metadata.write(vec![change]).await.map_err(|error| error.to_string())
    } else {
        let data_dir = broker.config.engine.data_dir.clone();
        let write = move || clock::write(&data_dir, belief);
        let written = thalweg_remote::internal::threads::spawn_blocking(write).await;
        written.unwrap_or(Ok(())).map_err(|error| error.to_string())
    };
    // An older time only delays expiry after the next start.
    if let Err(error) = stored {
        tracing::debug!(error, "could not store the time");
    }
}

/// Stores a jump of the clock from the last moments of a broker that stops.
pub(super) async fn store_last_jump(broker: &Broker) {
    if broker.topology.node().is_err() {
        broker.monitor.check_clock(&broker.log);
    }
    if let Some(belief) = broker.log.shared_clock().map(ClockGuard::belief).filter(Belief::doubts_jump) {
        let _ = timeout(ASK_TIMEOUT, store(broker, belief)).await;
    }
}

/// It never ends.
pub(super) async fn keep_time(broker: &Broker) {
    let guard = broker.log.shared_clock().expect("a broker opens its log with a guard");
    let clock = guard.clock();
    let witness = match &broker.history {
        Some(tiering) => Some(tiering.raw_store()),
        None => open_raw_store(&broker.config).ok().flatten(),
    };
    let period = if broker.is_stateless() { UPLOAD_EVERY } else { STORE_EVERY };
    let unasked = if witness.is_some() { SecondOpinion::Awaited } else { SecondOpinion::Unopposed };
    let offset_ms = || now_ms() - clock.reference_ms();
    let (mut ask_at, mut store_at) = (Instant::now(), Instant::now());
    let mut judged_ms = 0;
    let mut stored = guard.belief();
    loop {
        let is_in_doubt = offset_ms().unsigned_abs() > Clock::TOLERANCE_MS;
        // An opinion holds only for the jump that it was given for.
        if !is_in_doubt || offset_ms().abs_diff(judged_ms) > Clock::TOLERANCE_MS {
            ask_at = Instant::now();
            judged_ms = offset_ms();
            broker.monitor.set_store_opinion(unasked);
        }
        // Before the store is asked, which may take long.
        let belief = guard.belief();
        if belief.has_changed_since(&stored) || Instant::now() >= store_at {
            store(broker, belief).await;
            stored = belief;
            store_at = Instant::now() + period;
        }
        if let Some(witness) = witness.as_ref().filter(|_| is_in_doubt && Instant::now() >= ask_at) {
            let told = ask(&**witness, clock).await;
            if let Some(told) = told {
                broker.monitor.set_store_opinion(told);
            }
            ask_at = Instant::now() + if told.is_some() { ASK_EVERY } else { ASK_TIMEOUT };
        }
        sleep(CHECK_EVERY).await;
    }
}
