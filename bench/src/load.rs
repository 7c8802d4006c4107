//! Closed loops, where throughput is measured; latency is measured [by the clock](crate::clock).
//!
//! A closed loop sends the next append when an earlier one is acknowledged. A stall also pauses the load,
//! so the latencies understate it.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use thalweg::{AppendResult, Batch, OwnedShard, Partition, Record, Ticket};

use crate::Result;

/// Bytes of a record's value, unless said otherwise.
pub(crate) const RECORD_BYTES: usize = 1024;

/// A histogram for nanoseconds: three digits, growing with its values.
#[must_use]
pub fn histogram() -> Histogram<u64> {
    Histogram::new(3).expect("three digits are a valid precision")
}

/// Notes a latency.
pub fn note(histogram: &mut Histogram<u64>, latency: Duration) {
    // It grows with its values up to 2^63, so nothing is out of its range.
    let _ = histogram.record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX).max(1));
}

/// The result of a load.
pub struct Loaded {
    /// Records acknowledged.
    pub records: u64,
    /// From the first append to the last acknowledgement.
    pub time: Duration,
    /// Latencies, ns: from the call (closed) or from when it was due (open).
    pub latency: Histogram<u64>,
}

impl Loaded {
    /// Records a second.
    #[must_use]
    pub fn per_s(&self) -> f64 {
        self.records as f64 / self.time.as_secs_f64()
    }
}

/// How a producer waits for an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// Polls, and yields the core to other threads.
    Spin,
    /// Sleeps until it is woken.
    Park,
}

impl Waiting {
    fn wait(self, ticket: Ticket<AppendResult>) -> AppendResult {
        match self {
            Waiting::Spin => ticket.spin(),
            Waiting::Park => ticket.wait(),
        }
    }
}

/// A record to send again and again: cloning shares the bytes.
#[must_use]
pub(crate) fn record() -> Record {
    Record::new(vec![b'x'; RECORD_BYTES])
}

/// One append at a time.
///
/// # Errors
/// An append fails.
pub(crate) fn one_by_one(partition: &Partition, waiting: Waiting, time: Duration) -> Result<Loaded> {
    let record = record();
    pipeline_for(time, 1, waiting, |_| partition.append(record.clone()))
}

/// Keeps `in_flight` appends of one record in flight, to `partitions` in turn.
///
/// # Errors
/// An append fails.
pub(crate) fn closed(
    partitions: &[Partition],
    in_flight: usize,
    waiting: Waiting,
    time: Duration,
) -> Result<Loaded> {
    closed_with(&record().into(), partitions, in_flight, waiting, time)
}

/// The same with appends of `batch`.
///
/// # Errors
/// An append fails.
pub(crate) fn closed_with(
    batch: &Batch,
    partitions: &[Partition],
    in_flight: usize,
    waiting: Waiting,
    time: Duration,
) -> Result<Loaded> {
    let append = |nth: usize| partitions[nth % partitions.len()].append(batch.clone());
    let loaded = pipeline_for(time, in_flight, waiting, append)?;
    Ok(Loaded { records: loaded.records * u64::from(batch.count()), ..loaded })
}

/// Runs a [`pipeline`] for `time`, and counts each append as one record.
pub(crate) fn pipeline_for(
    time: Duration,
    in_flight: usize,
    waiting: Waiting,
    append: impl Fn(usize) -> Ticket<AppendResult>,
) -> Result<Loaded> {
    let (mut latency, begin) = (histogram(), Instant::now());
    let next = |nth, now| (nth == 0 || now - begin < time).then(|| append(nth));
    let records = pipeline(in_flight, waiting, next, |sent_at, now| note(&mut latency, now - sent_at))?;
    Ok(Loaded { records, time: begin.elapsed(), latency })
}

/// Keeps `in_flight` appends in flight until `next(appends sent, now)` starts no more. Calls
/// `acked(sent_at, now)` for each acknowledgement, and returns their number.
pub(crate) fn pipeline(
    in_flight: usize,
    waiting: Waiting,
    next: impl Fn(usize, Instant) -> Option<Ticket<AppendResult>>,
    mut acked: impl FnMut(Instant, Instant),
) -> Result<u64> {
    let (mut tickets, mut sent, mut now) = (VecDeque::with_capacity(in_flight), 0, Instant::now());
    loop {
        while tickets.len() < in_flight
            && let Some(ticket) = next(sent, now)
        {
            tickets.push_back((now, ticket));
            sent += 1;
        }
        let Some((sent_at, ticket)) = tickets.pop_front() else { return Ok(sent as u64) };
        waiting.wait(ticket)?;
        // The clock is read once for each commit group.
        now = Instant::now();
        acked(sent_at, now);
        while tickets.front().is_some_and(|(_, ticket)| ticket.is_ready()) {
            let Some((sent_at, ticket)) = tickets.pop_front() else { break };
            waiting.wait(ticket)?;
            acked(sent_at, now);
        }
    }
}

/// Keeps `in_flight` appends in flight on a shard that the calling thread drives. The thread parks when the
/// shard is idle.
///
/// # Errors
/// An append fails.
pub(crate) fn turned(
    shard: &mut OwnedShard,
    partition: &Partition,
    in_flight: usize,
    time: Duration,
) -> Result<Loaded> {
    let (record, mut latency) = (record(), histogram());
    let mut flying: VecDeque<(Instant, Ticket<AppendResult>)> = VecDeque::with_capacity(in_flight);
    let begin = Instant::now();
    let mut now = begin;
    while now.duration_since(begin) < time || !flying.is_empty() {
        let sending = now.duration_since(begin) < time;
        while sending && flying.len() < in_flight {
            flying.push_back((now, partition.append(record.clone())));
        }
        while flying.front().is_some_and(|(_, ticket)| !ticket.is_ready()) {
            if !shard.turn() {
                shard.park();
            }
        }
        now = Instant::now();
        while flying.front().is_some_and(|(_, ticket)| ticket.is_ready()) {
            let Some((since, ticket)) = flying.pop_front() else { break };
            ticket.wait()?;
            note(&mut latency, now.duration_since(since));
        }
    }
    Ok(Loaded { records: latency.len(), time: begin.elapsed(), latency })
}

/// Appends `bytes` at full speed, in batches of `batch_records` records of `record_bytes`.
///
/// # Errors
/// An append fails.
pub(crate) fn fill(
    partition: &Partition,
    bytes: u64,
    record_bytes: usize,
    batch_records: usize,
) -> Result<()> {
    let batch = Batch::from(vec![Record::new(vec![b'x'; record_bytes]); batch_records]);
    let appends = bytes.div_ceil((record_bytes * batch_records) as u64) as usize;
    let next = |nth, _| (nth < appends).then(|| partition.append(batch.clone()));
    pipeline(FILL_IN_FLIGHT, Waiting::Park, next, |_, _| {}).map(drop)
}

/// Appends in flight while a log is filled.
const FILL_IN_FLIGHT: usize = 64;

/// Keeps appends in flight between calls, so that a part of a run can be measured alone.
pub(crate) struct Flying {
    record: Record,
    tickets: VecDeque<Ticket<AppendResult>>,
    in_flight: usize,
}

impl Flying {
    /// Makes room for `in_flight` appends.
    #[must_use]
    pub(crate) fn new(in_flight: usize) -> Flying {
        Flying { record: record(), tickets: VecDeque::with_capacity(in_flight), in_flight }
    }

    /// Appends for `time`; returns how many were acknowledged.
    ///
    /// # Errors
    /// An append fails.
    pub(crate) fn send(&mut self, partition: &Partition, time: Duration) -> Result<u64> {
        let (begin, mut answered) = (Instant::now(), 0);
        while begin.elapsed() < time {
            while self.tickets.len() < self.in_flight {
                self.tickets.push_back(partition.append(self.record.clone()));
            }
            if let Some(ticket) = self.tickets.pop_front() {
                ticket.spin()?;
                answered += 1;
            }
        }
        Ok(answered)
    }

    /// Waits for all of them.
    ///
    /// # Errors
    /// An append fails.
    pub(crate) fn finish(&mut self) -> Result<()> {
        self.tickets.drain(..).try_for_each(|ticket| ticket.spin().map(drop))?;
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use thalweg::Config;

    /// A log that is soon made, and not measured.
    pub(crate) fn small_log(dir: &std::path::Path) -> Config {
        let mut config = Config::new(dir);
        config.threads.pin = false;
        config.wal.file_bytes = 4 << 20;
        config.cache.bytes = 8 << 20;
        config.commit.strategy = thalweg::config::CommitSetting::Dsync;
        config
    }
}
