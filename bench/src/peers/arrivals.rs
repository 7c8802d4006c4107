//! Records that arrive at random times, whether or not earlier ones are acknowledged. Each latency counts
//! from the record's arrival.

use std::num::NonZeroU64;
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use rustix::thread::set_current_timer_slack;
use thalweg::Partition;

use super::Result;
use super::load::{Load, RECORDS, SEED, SLEEP_MIN, split_mix};
use super::styles::batch;
use crate::load::{Loaded, histogram, note};

/// The times of a Poisson process.
fn arrivals(load: &Load, start: Instant) -> impl Iterator<Item = Instant> + use<> {
    let (per_s, mut state, mut at) = (f64::from(load.shape.per_s.unwrap_or(1)), SEED, start);
    let gaps = std::iter::repeat_with(move || {
        let uniform = (split_mix(&mut state) >> 11) as f64 / (1u64 << 53) as f64;
        at += Duration::from_secs_f64(-(1.0 - uniform).ln() / per_s);
        at
    });
    let end = start + load.time;
    gaps.take_while(move |due| *due < end)
}

fn sleep_until(due: Instant) {
    if let Some(left) = due.checked_duration_since(Instant::now()) {
        thread::sleep(left.max(SLEEP_MIN));
    }
}

/// For an engine whose calls block and share one sync: a thread appends all records that have arrived as one
/// batch. More threads would only add their wake-ups.
pub(super) fn in_batches(load: &Load, mut append: impl FnMut(&[&[u8]]) -> Result<()>) -> Result<Loaded> {
    set_current_timer_slack(NonZeroU64::new(1))?;
    let all = Vec::from_iter((0..RECORDS).map(|nth| load.record(nth)));
    let (start, mut latency, mut records) = (Instant::now(), histogram(), 0);
    let mut arrivals = arrivals(load, start).peekable();
    while let Some(first) = arrivals.peek() {
        sleep_until(*first);
        let now = Instant::now();
        let due = Vec::from_iter(std::iter::from_fn(|| arrivals.next_if(|due| *due <= now)).take(RECORDS));
        if !load.is_overdue(start) {
            append(&all[..due.len()])?;
            records += due.len() as u64;
        }
        let now = Instant::now();
        due.into_iter().for_each(|due| note(&mut latency, now - due));
    }
    Ok(Loaded { records, time: start.elapsed(), latency })
}

/// Appends each record by itself, the `nth` to `partition(nth)`.
pub(super) fn with_tickets<'a>(
    load: &Load,
    partition: impl Fn(usize) -> &'a Partition + Send,
) -> Result<Loaded> {
    set_current_timer_slack(NonZeroU64::new(1))?;
    let (start, (sender, receiver)) = (Instant::now(), channel());
    thread::scope(|scope| {
        scope.spawn(move || {
            let due = arrivals(load, start).enumerate();
            // An error means that the receiver has failed.
            due.take_while(|_| !load.is_overdue(start)).try_for_each(|(nth, due)| {
                sleep_until(due);
                sender.send((due, partition(nth).append(batch(&[load.record(nth)])))).ok()
            })
        });
        let mut latency = histogram();
        for (due, ticket) in receiver {
            ticket.wait()?;
            note(&mut latency, due.elapsed());
        }
        Ok(Loaded { records: latency.len(), time: start.elapsed(), latency })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::load::Shape;

    #[test]
    fn arrivals_have_the_rate_and_exponential_gaps() {
        let load = Load::new(Shape::random(1000), Duration::from_secs(10));
        let times = Vec::from_iter(arrivals(&load, Instant::now()));
        let long_gaps = times.windows(2).filter(|two| two[1] - two[0] > Duration::from_millis(1)).count();
        assert!(times.len().abs_diff(10_000) < 300, "{} arrivals", times.len());
        // One gap in e exceeds the mean.
        assert!(long_gaps.abs_diff(3679) < 200, "{long_gaps} long gaps");
    }
}
