//! Groups that nobody uses any more go, and their offsets with them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use super::consumer::Topics;
use super::entry::{Entry, Forget, Kept, Write};
use super::group::State;
use super::table::Shared;

/// How often it is looked. What is kept for days may go a minute late.
const EVERY: Duration = Duration::from_secs(60);
/// How long a group without offsets is kept at least after its last member left, ms.
const EMPTY_GROUP_MS: u64 = 60_000;

/// Looks at all groups again and again, for ever.
pub(super) async fn sweep(shared: Arc<Shared>) {
    let mut interval = interval(EVERY);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        for entry in shared.all() {
            sweep_group(&shared, &entry);
            tokio::task::yield_now().await;
        }
    }
}

fn sweep_group(shared: &Arc<Shared>, entry: &Arc<Entry>) {
    shared.settle(entry, |kept, _| {
        // A clock that was ahead must not keep a group for ever.
        kept.group.set_since_ms(kept.group.since_ms().min(shared.clock.real_ms()));
        let times = (shared.clock.expiry_ms(), shared.clock.real_ms());
        if let Some(forget) =
            outdated(kept, shared.topics(), times, shared.config().offsets_retention_or_default_ms())
        {
            kept.queue.push_back((Write::Forget(forget), None));
        }
    });
}

/// What of a group can go; all of it if nothing would be left. `times` are the time by which offsets
/// expire, and the latest that it may be.
fn outdated(kept: &Kept, topics: &dyn Topics, times: (u64, u64), retention_ms: u64) -> Option<Forget> {
    if !kept.pending.is_empty() {
        return None;
    }
    if kept.group.state() == State::Stable && kept.queue.is_empty() && !kept.writing {
        // Offsets of topics that the members no longer subscribe to expire on their own (KIP-496).
        let mut expired = kept.offsets.expired(times, retention_ms, None);
        if expired.is_empty() {
            return None;
        }
        let subscribed = kept.group.reads(topics, kept.offsets.topics().map(|(topic, _)| &**topic));
        expired.retain(|(topic, _)| !subscribed.contains(&**topic));
        return (!expired.is_empty()).then_some(Forget::Partitions(expired));
    }
    if !kept.is_idle() {
        return None;
    }
    let had_members = kept.group.protocol_type().is_some();
    let idle_since_ms = had_members.then_some(kept.group.since_ms());
    let expired = kept.offsets.expired(times, retention_ms, idle_since_ms);
    // A tool that describes or deletes a group right after its last member left expects to find it.
    let just_left = idle_since_ms.is_some_and(|since_ms| times.0 < since_ms.saturating_add(EMPTY_GROUP_MS));
    if expired.len() == kept.offsets.partitions(None).len() && !just_left {
        return Some(Forget::Group);
    }
    (!expired.is_empty()).then_some(Forget::Partitions(expired))
}
