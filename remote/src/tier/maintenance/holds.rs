//! Finds what holds back retention in the store, for the partitions that this log leads.
//!
//! It is a task of its own and sends no request, so it also reports while the store does not respond.

use std::sync::Arc;
use std::time::Duration;

use thalweg::internal::RetentionHold;
use thalweg::internal::record::is_ahead;
use thalweg::{Offset, Retention};
use thalweg_io::mutex::lock;
use tokio::time::{Instant, sleep};

use super::ages::Ages;
use super::retention::{expired_runs, first_open};
use crate::tier::context::Context;
use crate::tier::manifest::edit::TieredPartition;

/// The bounds of the time between two checks, ms. Within them it is that of the maintenance passes.
const INTERVAL_MS: (u64, u64) = (1000, 15_000);

/// What a partition's retention would wait for if its start did not move, and the start that it wants.
fn find_hold(cx: &Context, number: u32) -> Option<(TieredPartition, RetentionHold, Offset)> {
    let catalog = cx.catalog();
    let kept = catalog.partitions.get(&number)?;
    let retention = kept.meta.retention;
    if retention == Retention::default() || !cx.shared.uploads(&kept.meta.name) {
        return None;
    }
    // A newer partition may have taken the name of a deleted one.
    catalog.of_name(&kept.meta.name).filter(|it| it.meta.number == number)?;
    let (ages, expiry_ms) = (Ages::new(cx, &catalog, kept), cx.log.clock().expiry_ms());
    let expired = |now_ms| expired_runs(&ages, kept, retention, now_ms);
    let end_of =
        |runs: usize| Some(kept.runs[..runs].last()?.run.end_offset).filter(|it| *it > kept.meta.start);
    let next = expired(expiry_ms);
    let by_store = end_of(next).map(|wanted| (RetentionHold::Store, wanted));
    let by_timestamp = || {
        // A page's runs move to the root before retention decides on them.
        kept.runs.get(next).filter(|it| !catalog.is_page(it))?;
        let since_ms = Some(ages.of_run(next)).filter(|it| *it < i64::MAX)?;
        let arrived_ms = ages.of_later_run(next).map_or(ages.now_ms, |it| it.min(ages.now_ms));
        let is_late = RetentionHold::is_long_delay(since_ms, arrived_ms, ages.now_ms, retention.age_max_ms?);
        is_late.then_some((RetentionHold::FutureTimestamp, Offset(u64::MAX)))
    };
    let by_clock = || {
        let latest_ms = Some(ages.now_ms).filter(|it| is_ahead(*it, expiry_ms))?;
        Some((RetentionHold::Clock, end_of(expired(latest_ms))?))
    };
    let (hold, wanted) = by_store.or_else(by_timestamp).or_else(by_clock)?;
    Some((kept.meta.clone(), hold, wanted))
}

/// Narrows down why the expired records before `wanted` are still in the store.
async fn find_cause(cx: &Context, meta: &TieredPartition, wanted: Offset) -> RetentionHold {
    match first_open(cx, meta).await {
        Some(first_open) if first_open < wanted => RetentionHold::OpenTransaction,
        _ if cx.removable_to(meta) < wanted => RetentionHold::Snapshot,
        _ => RetentionHold::Store,
    }
}

/// Runs until it is dropped.
pub(crate) async fn keep_finding_holds(cx: Arc<Context>) {
    let (began, pass_ms) = (Instant::now(), cx.config.check_interval_ms);
    loop {
        sleep(Duration::from_millis(pass_ms.clamp(INTERVAL_MS.0, INTERVAL_MS.1))).await;
        let numbers = Vec::from_iter(cx.catalog().partitions.keys().copied());
        for number in numbers {
            tokio::task::coop::consume_budget().await;
            let Some((meta, mut hold, wanted)) = find_hold(&cx, number) else { continue };
            if hold == RetentionHold::Store {
                hold = find_cause(&cx, &meta, wanted).await;
            }
            // Expired records and their snapshots normally wait for the next passes.
            let awaits_pass = matches!(hold, RetentionHold::Store | RetentionHold::Snapshot);
            let passes_ms = if awaits_pass { pass_ms.saturating_mul(2) } else { 0 };
            let patience_ms = passes_ms.saturating_add(RetentionHold::PATIENCE_MS);
            let (offsets, now_ms) = (meta.start..wanted, began.elapsed().as_millis() as u64);
            lock(&cx.shared.holds).note((meta.id, &meta.name), hold, offsets, now_ms, patience_ms);
        }
        lock(&cx.shared.holds).end_pass();
    }
}
