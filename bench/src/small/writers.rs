//! The ways to make small records durable from one thread.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard};

use thalweg::appender::Appender;
use thalweg::{AppendResult, Batch, Partition, Record, Ticket};
use thalweg_c::round_trip::CAppender;

use crate::Result;
use crate::floor::{Floor, FloorKind};

/// Takes records without waiting for the disk, unless too many are in flight.
pub(super) trait Writer {
    fn append(&mut self, value: &[u8]) -> Result<()>;

    /// How many records are durable. It does not wait.
    fn durable(&mut self) -> Result<u64>;

    /// Sends the records that it has held back.
    fn submit(&mut self) {}
}

/// The partition must be new.
impl Writer for Appender {
    #[inline]
    fn append(&mut self, value: &[u8]) -> Result<()> {
        Ok(Appender::append(self, value).map(drop)?)
    }

    fn durable(&mut self) -> Result<u64> {
        Ok(self.durable_end().0)
    }
}

/// The partition must be new.
impl Writer for CAppender {
    #[inline]
    fn append(&mut self, value: &[u8]) -> Result<()> {
        Ok(CAppender::append(self, value)?)
    }

    fn durable(&mut self) -> Result<u64> {
        Ok(self.durable_end())
    }
}

/// Ordinary appends of `batch` records each.
pub(super) struct Tickets {
    partition: Partition,
    batch: usize,
    records: Vec<Record>,
    in_flight: VecDeque<Ticket<AppendResult>>,
    in_flight_max: usize,
    durable: u64,
}

impl Tickets {
    pub(super) fn new(partition: Partition, batch: usize, in_flight_max: usize) -> Tickets {
        let in_flight = VecDeque::with_capacity(in_flight_max);
        Tickets { partition, batch, records: Vec::new(), in_flight, in_flight_max, durable: 0 }
    }

    fn wait_for_oldest(&mut self) -> Result<()> {
        if let Some(ticket) = self.in_flight.pop_front() {
            self.durable += u64::from(ticket.wait()?.count);
        }
        Ok(())
    }
}

impl Writer for Tickets {
    fn append(&mut self, value: &[u8]) -> Result<()> {
        if self.in_flight.len() >= self.in_flight_max {
            self.wait_for_oldest()?;
        }
        if self.batch == 1 {
            self.in_flight.push_back(self.partition.append(value));
        } else {
            self.records.push(value.into());
            (self.records.len() == self.batch).then(|| self.submit());
        }
        Ok(())
    }

    fn durable(&mut self) -> Result<u64> {
        while self.in_flight.front().is_some_and(Ticket::is_ready) {
            self.wait_for_oldest()?;
        }
        Ok(self.durable)
    }

    fn submit(&mut self) {
        if !self.records.is_empty() {
            let records = std::mem::replace(&mut self.records, Vec::with_capacity(self.batch));
            self.in_flight.push_back(self.partition.append(Batch::Many(records)));
        }
    }
}

/// The baseline: the caller fills a buffer under a lock, and another thread swaps it out and writes as many
/// bytes to a prewritten file. It has no checksum, index or retention.
#[derive(Default)]
pub(super) struct BareLog {
    buffer: Mutex<BareBuffer>,
    changed: Condvar,
    durable: AtomicU64,
}

#[derive(Default)]
struct BareBuffer {
    bytes: Vec<u8>,
    records: u64,
    is_awaited: bool,
    has_ended: bool,
}

impl BareLog {
    const BUFFER_BYTES: usize = 1 << 20;
    /// As much as the engine stores with a small record.
    const FRAME: [u8; 7] = [0; 7];

    fn lock(&self) -> MutexGuard<'_, BareBuffer> {
        self.buffer.lock().expect("nothing panics under the lock")
    }

    fn wait<'a>(&self, mut buffer: MutexGuard<'a, BareBuffer>) -> MutexGuard<'a, BareBuffer> {
        buffer.is_awaited = true;
        self.changed.wait(buffer).expect("nothing panics under the lock")
    }

    fn wake(&self, buffer: &mut BareBuffer) {
        std::mem::take(&mut buffer.is_awaited).then(|| self.changed.notify_one());
    }

    /// Commits until [`end`](Self::end) is called, or a write fails.
    pub(super) fn commit_all(&self, floor: &mut Floor) -> Result<()> {
        let mut writing = Vec::new();
        loop {
            let mut buffer = self.lock();
            while buffer.bytes.is_empty() {
                if buffer.has_ended {
                    return Ok(());
                }
                buffer = self.wait(buffer);
            }
            writing.clear();
            std::mem::swap(&mut buffer.bytes, &mut writing);
            self.wake(&mut buffer);
            let records = buffer.records;
            drop(buffer);
            floor.commit(FloorKind::Dsync, writing.len()).inspect_err(|_| self.end())?;
            self.durable.store(records, Ordering::Relaxed);
        }
    }

    pub(super) fn end(&self) {
        self.lock().has_ended = true;
        self.changed.notify_all();
    }
}

impl Writer for &BareLog {
    fn append(&mut self, value: &[u8]) -> Result<()> {
        let mut buffer = self.lock();
        while buffer.bytes.len() + BareLog::FRAME.len() + value.len() > BareLog::BUFFER_BYTES {
            if buffer.has_ended {
                return Err("the bare log has failed".into());
            }
            buffer = self.wait(buffer);
        }
        buffer.bytes.extend_from_slice(&BareLog::FRAME);
        buffer.bytes.extend_from_slice(value);
        buffer.records += 1;
        self.wake(&mut buffer);
        Ok(())
    }

    fn durable(&mut self) -> Result<u64> {
        Ok(self.durable.load(Ordering::Relaxed))
    }
}
