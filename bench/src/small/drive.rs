//! One trial of small records from the calling thread.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::writers::Writer;
use crate::Result;
use crate::load::{histogram, note};

pub(super) const RECORD_BYTES: usize = 40;
/// The longest wait for the last records.
const DRAIN_MAX: Duration = Duration::from_secs(60);

/// When records are sent, and which calls are timed.
#[derive(Clone, Copy)]
pub(super) enum Pace {
    /// As fast as they are taken. One call in so many is timed, because the clock costs more than a call.
    FlatOut { timed_one_in: u64 },
    /// So many a second, evenly spaced. Every call is timed.
    PerS(u64),
}

/// The result of a trial. Times are in nanoseconds, and include one reading of the clock.
pub(super) struct Trial {
    pub records: u64,
    /// Until the last record was durable.
    pub time: Duration,
    pub calls: Histogram<u64>,
    /// From when a record was due until the caller saw that it was durable. Empty if flat out.
    pub until_durable: Histogram<u64>,
}

pub(super) fn drive(writer: &mut impl Writer, pace: Pace, time: Duration) -> Result<Trial> {
    let (mut calls, mut until_durable) = (histogram(), histogram());
    let (mut value, mut sent, mut durable) = ([b'x'; RECORD_BYTES], 0u64, 0);
    let begin = Instant::now();
    let mut now = begin;
    while now - begin < time {
        let untimed = match pace {
            Pace::FlatOut { timed_one_in } => timed_one_in - 1,
            Pace::PerS(per_s) => {
                let due = |record: u64| begin + Duration::from_nanos(record * 1_000_000_000 / per_s);
                let earlier = std::mem::replace(&mut durable, writer.durable()?);
                now = Instant::now();
                (earlier..durable).for_each(|record| note(&mut until_durable, now - due(record)));
                if now < due(sent) {
                    continue;
                }
                0
            }
        };
        for _ in 0..untimed {
            value[..8].copy_from_slice(&sent.to_le_bytes());
            writer.append(&value)?;
            sent += 1;
        }
        let start = Instant::now();
        writer.append(&value)?;
        now = Instant::now();
        note(&mut calls, now - start);
        sent += 1;
    }
    writer.submit();
    while writer.durable()? < sent {
        if now.elapsed() > DRAIN_MAX {
            return Err("the last records did not become durable".into());
        }
        std::thread::yield_now();
    }
    Ok(Trial { records: sent, time: begin.elapsed(), calls, until_durable })
}
