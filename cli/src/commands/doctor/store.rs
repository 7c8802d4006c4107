//! Checks that an object store is suitable for tiered storage: its operations, its latency and its
//! conditional create. Unlike the checks of the host, this one sends requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thalweg_remote::internal::store::race;
use thalweg_remote::store::{Failure, ObjectStore, Operation, RetryConfig, RetryingStore, StoreError};
use thalweg_tuning::{Cost, Examined, Finding, Fix, Verdict};
use tokio::time::timeout;

use crate::commands::tier::{advice, open, runtime};

/// Objects written, read and deleted one after the other.
pub(super) const TRIES: u32 = 10;
/// Their length: about that of a manifest version.
const BYTES: usize = 4 << 10;
/// Longest that one of them may take with all its tries, ms.
const DEADLINE_MS: u64 = 15_000;
/// As many rounds and writers as find a store that looks before it writes.
pub(super) const ROUNDS: u32 = 30;
pub(super) const WRITERS: u32 = 16;
/// Longest for all rounds.
pub(super) const RACE_MAX: Duration = Duration::from_secs(120);
/// The middle of writes may take so long, ms: a store in the same region takes 10 to 100.
const SLOW_MS: f64 = 500.0;

/// Asks the store that `url` names. Nothing stays there.
pub(super) fn examine(url: &str) -> anyhow::Result<Vec<Examined>> {
    let config = RetryConfig { deadline_ms: DEADLINE_MS, ..RetryConfig::default() };
    let store = Arc::new(RetryingStore::new(open(url)?, config)?);
    let runtime = runtime()?;
    let examined = |id, title, finding| Examined { topic: "object-store", id, title, finding };
    let answers = runtime.block_on(ask(&store));
    let is_there = answers.verdict != Verdict::Fail;
    let mut found = vec![examined("store-answers", "object store", answers)];
    if is_there {
        let raced = runtime.block_on(compete(store));
        found.push(examined("store-create", "conditional writes", raced));
    }
    Ok(found)
}

pub(super) fn finding(
    verdict: Verdict,
    found: String,
    reason: impl Into<String>,
    advice: Option<&str>,
) -> Finding {
    let fix = advice.map(|advice| Fix { advice: Some(advice.to_owned()), ..Fix::default() });
    Finding { verdict, found, reason: reason.into(), cost: None, fix }
}

fn failed(error: &StoreError) -> Finding {
    let found = error.failure.label().replace('_', " ");
    finding(Verdict::Fail, found, error.to_string(), Some(advice(error.failure)))
}

/// Checks that the store supports every operation that tiered storage needs, and times them.
async fn ask(store: &RetryingStore) -> Finding {
    if let Err(error) = write_and_read(store).await {
        return failed(&error);
    }
    let figures = store.stats();
    let middle_ms = |operation| {
        let figures = figures.operations.get(&operation);
        figures.map_or(0.0, |figures| figures.latency_us.value_at_quantile(0.5) as f64 / 1000.0)
    };
    let (write, read) = (middle_ms(Operation::Create), middle_ms(Operation::GetRange));
    let retries: u64 = figures.operations.values().map(|figures| figures.retries).sum();
    let found = format!("write {write:.1} ms, read {read:.1} ms");
    if retries > 0 {
        let reason = format!("{retries} of {} requests were retried", u64::from(TRIES) * 4 + retries);
        let advice = "check the network and the store's rate limits; uploads are retried automatically";
        return finding(Verdict::Warn, found, reason, Some(advice));
    }
    if write > SLOW_MS {
        let reason =
            "a slow store delays uploads, which leaves records on one disk for longer, and remote reads";
        let slow = finding(Verdict::Warn, found, reason, Some("use a bucket in the region of this host"));
        let effect = "every remote fetch pays the store's read latency";
        return Finding {
            cost: Some(Cost::Unmeasured { effect, measure: "thalweg doctor --store URL" }),
            ..slow
        };
    }
    finding(Verdict::Pass, found, "writes, reads, listings and deletes succeed", None)
}

async fn write_and_read(store: &dyn ObjectStore) -> Result<(), StoreError> {
    let folder = format!("doctor/{}/", std::process::id());
    let bytes = Bytes::from(vec![b'x'; BYTES]);
    for at in 0..TRIES {
        let name = format!("{folder}{at}");
        // One that an earlier process of this number has left is as good.
        store.create(&name, bytes.clone()).await?;
        let read = store.get_range(&name, 0..BYTES as u64).await;
        let listed = store.list(&folder, "", usize::MAX).await;
        store.delete(&name).await?;
        read?;
        if listed?.iter().all(|object| object.name != name) {
            let (store, reason) =
                (store.url().to_owned(), format!("the listing lacks the new object {name}"));
            let (operation, failure) = (Operation::List, Failure::Other);
            return Err(StoreError { store, operation, name: folder, failure, reason });
        }
    }
    Ok(())
}

/// Runs the broker's own trial, and then a longer race. A store that has not passed both fails the check.
async fn compete(store: Arc<RetryingStore>) -> Finding {
    let broken = |reason: String| {
        let advice = "do not use this store: fencing would fail, and two logs could own it. Use a store \
                      that supports `If-None-Match: *`, or a newer version of this one";
        finding(Verdict::Fail, "broken".into(), reason, Some(advice))
    };
    let unfinished =
        |reason: String, advice| finding(Verdict::Fail, "not finished".into(), reason, Some(advice));
    match store.enforces_conditional_create().await {
        Ok(true) => {}
        Ok(false) => {
            return broken("the store let two writers create the same object, as trial/refused notes".into());
        }
        Err(error) => return unfinished(error.to_string(), advice(error.failure)),
    }
    match timeout(RACE_MAX, race(store, ROUNDS, WRITERS)).await {
        Ok(Ok(report)) if report.is_trustworthy() => {
            finding(Verdict::Pass, "one winner per race".into(), report.to_string(), None)
        }
        Ok(Ok(report)) => broken(report.to_string()),
        Ok(Err(error)) => unfinished(error.to_string(), advice(error.failure)),
        Err(_) => {
            let reason = format!("{ROUNDS} races took more than {} s", RACE_MAX.as_secs());
            unfinished(reason, "try again when the store is less busy")
        }
    }
}
