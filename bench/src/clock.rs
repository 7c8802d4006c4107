//! Appends at a fixed rate: an open loop.
//!
//! Latency counts from the moment an append was due, so a stall counts against every append that it delays.
//!
//! The thread sleeps until an append is due or acknowledged. Spinning would take a whole core, and a host
//! with a CPU quota may then pause the machine for 20 ms of every 100.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use rustix::thread::set_current_timer_slack;
use thalweg::{AppendResult, Batch, Partition, Ticket};
use thalweg_io::parker::Parker;

use crate::Result;
use crate::load::{Loaded, histogram, note, record};

/// Sends `per_s` appends a second by the clock, to `partitions` in turn. Latency counts from when
/// an append was due.
///
/// # Errors
/// An append fails.
pub(crate) fn open(partitions: &[Partition], per_s: f64, time: Duration) -> Result<Loaded> {
    let total = (per_s * time.as_secs_f64()) as u64;
    open_while(partitions, per_s, repeated(), |sent, _| sent < total)
}

/// The same record for every append.
pub(crate) fn repeated() -> impl Fn(u64) -> Batch {
    let record = record();
    move |_| record.clone().into()
}

/// Like [`open`], with `batch(appends sent)`, while `go_on(appends sent, when the next is due)` holds.
///
/// # Errors
/// An append fails.
pub(crate) fn open_while(
    partitions: &[Partition],
    per_s: f64,
    batch: impl Fn(u64) -> Batch,
    go_on: impl Fn(u64, Instant) -> bool,
) -> Result<Loaded> {
    set_current_timer_slack(NonZeroU64::new(1))?; // it would sleep 50 µs longer than asked for
    let parker = Arc::new(Parker::default());
    let waker = Waker::from(parker.clone());
    let mut context = Context::from_waker(&waker);
    let mut latency = histogram();
    let mut flying: VecDeque<(Instant, Ticket<AppendResult>)> = VecDeque::new();
    let begin = Instant::now();
    let (mut sent, mut over) = (0u64, false);
    loop {
        let now = Instant::now();
        let due = loop {
            let due = begin + Duration::from_secs_f64(sent as f64 / per_s);
            over = over || !go_on(sent, due);
            if over || due > now {
                break due;
            }
            flying.push_back((due, partitions[sent as usize % partitions.len()].append(batch(sent))));
            sent += 1;
        };
        let now = Instant::now();
        while let Some((since, ticket)) = flying.front_mut() {
            let Poll::Ready(answer) = Pin::new(ticket).poll(&mut context) else { break };
            answer?;
            note(&mut latency, now.duration_since(*since));
            flying.pop_front();
        }
        match (over, flying.is_empty()) {
            (true, true) => break,
            (true, false) => parker.park(None),
            (false, _) => parker.park(Some(due.saturating_duration_since(Instant::now()))),
        }
    }
    Ok(Loaded { records: sent, time: begin.elapsed(), latency })
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, OnceCell};

    use thalweg::{Engine, PartitionConfig};

    use super::*;
    use crate::load::tests::small_log;

    #[test]
    fn what_was_due_in_a_stall_is_sent_late_and_its_latency_counts() {
        let dir = tempfile::tempdir().unwrap();
        let config = small_log(dir.path());
        let engine = Engine::open(config).unwrap();
        let partition = engine.create("0", PartitionConfig::default()).unwrap();
        let (first_due, stalled) = (OnceCell::new(), Cell::new(false));
        let go_on = |sent, due| {
            if sent == 20 && !stalled.replace(true) {
                std::thread::sleep(Duration::from_millis(120));
            }
            due < *first_due.get_or_init(|| due) + Duration::from_millis(200)
        };
        let loaded = open_while(&[partition], 1000.0, repeated(), go_on).unwrap();
        assert_eq!(loaded.records, 200);
        // Of 120 that were due in the stall, half waited for more than half of it.
        let late = loaded.latency.value_at_quantile(0.75);
        assert!(late > 50_000_000, "{late} ns");
        engine.close().unwrap();
    }
}
