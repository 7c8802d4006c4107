//! What clients sent and saw. Nothing in here comes from inside a broker.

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
