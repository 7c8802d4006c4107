//! What clients sent and saw. Nothing in here comes from inside a broker.
//!
//! The campaign checks these rules:
//!
//! - A record that was acknowledged or read keeps its one offset, and is in its producer's order. Every fetch
//!   of that offset returns it, unless compaction, retention or DeleteRecords may have removed it. A key does
//!   not outlive its tombstone.
//! - Below its visible end, a fetched partition advances, at the latest when its turn in a fetch session
//!   comes. Only a read from the store, or a wait of seconds, excuses that. The scenarios check this too.
//! - A search by time skips no record and names no wrong leader epoch, and no leader reports a truncation.
//! - Retention removes only records that were old enough while it was short, and in the end removes all of
//!   them.
//! - A transaction's records and offset are visible together or not at all, and never before its commit.
//! - A setting, credential, ACL, topic or group offset has the value of its last acknowledged change, or of
//!   one that timed out. A change that was reported as failed never takes effect, and all nodes agree in the
//!   end.
//! - No producer epoch is given out twice, and a fenced producer or group member commits nothing.
//! - `recover` keeps what was committed to the store or was due for upload. It leaves no open transaction,
//!   and no group offset beyond the end.
//! - No node panics or exits by itself, and no client gets a fatal error. Once the faults stop, the
//!   deployment becomes healthy and every client finishes its work.

mod log;
mod register;

use std::collections::{BTreeMap, BTreeSet};

pub(super) use log::{Log, Read, SHORT_RETENTION_MS, Transaction, shift_ms};
pub(super) use register::{Key, Register};

use super::plan::Partition;
use crate::client::Producer;

/// Virtual time, µs.
pub(super) type Time = u64;

pub(super) fn now() -> Time {
    thalweg_io::sim::system::now().0 / 1000
}

/// What a client knows of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It may take effect at any time, or never.
    Unknown,
    /// It had taken effect by then.
    Done(Time),
    /// It must never take effect.
    Failed,
}

#[derive(Default)]
pub(super) struct History {
    logs: BTreeMap<Partition, Log>,
    pub registers: BTreeMap<Key, Register>,
    /// The newest generation that has committed each offset of a group.
    pub generations: BTreeMap<Key, i32>,
    producers: BTreeSet<(i64, i16)>,
    numbers: i64,
}

impl History {
    /// A number that is larger than all before it.
    pub(super) fn unique(&mut self) -> i64 {
        self.numbers += 1;
        self.numbers
    }

    pub(super) fn log(&mut self, partition: Partition) -> &mut Log {
        self.logs.entry(partition).or_insert_with(|| Log::new(partition))
    }

    pub(super) fn register(&mut self, key: Key) -> &mut Register {
        self.registers.entry(key).or_insert_with(|| Register::new(key, None))
    }

    pub(super) fn new_epoch(&mut self, &Producer { id, epoch, .. }: &Producer) {
        promise!(self.producers.insert((id, epoch)), "epoch {epoch} of producer {id} was given out twice");
    }

    /// Applies the rules that need hindsight.
    pub(super) fn check(&self) {
        self.logs.values().for_each(Log::check);
    }

    pub(super) fn summary(&self) -> String {
        let records: usize = self.logs.values().map(Log::records).sum();
        format!(
            "{records} records, {} producer epochs, {} registers",
            self.producers.len(),
            self.registers.len()
        )
    }
}
