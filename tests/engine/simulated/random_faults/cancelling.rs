//! Appends whose tickets are dropped, and an atomic append behind them.
//!
//! A refusal of such an append is a loss, after which the shard must refuse the atomic append too.

use thalweg::{Batch, Partition, Record};
use thalweg_tests::Host;

use crate::simulated::random_faults::oracle::{Answer, is_unknown};
use crate::simulated::random_faults::swarm::Kind;
use crate::simulated::random_faults::world::World;

const RECORD_BYTES: usize = 5000;
/// The most dropped tickets before one atomic append.
const DROPPED_MAX: u64 = 30;
/// The most rounds in which the appends may fill a disk.
const ROUNDS_MAX: u32 = 8;

impl World<'_> {
    /// Whether the world drops tickets. An appender would write between their records.
    pub(crate) fn cancels(&self) -> bool {
        self.swarm.has(Kind::Shards) && self.swarm.has(Kind::Atomics) && !self.swarm.has(Kind::Appenders)
    }

    pub(crate) fn cancel_before_atomic_appends(&mut self) {
        if self.swarm.has(Kind::Full) && !self.full && self.random.chance(0.5) {
            self.leave_room(0);
        }
        self.answer_all();
        let Some(name) = self.pick_partition() else { return };
        for _ in 0..if self.full { ROUNDS_MAX } else { 1 } {
            if !self.waiting.is_empty() || self.cancel_round(&name) != Some(0) {
                return;
            }
        }
    }

    /// Returns how many appends were lost, or none if the log has ended.
    fn cancel_round(&mut self, name: &str) -> Option<u64> {
        let partition = self.log().partition(name).ok()?;
        let other_name = self.pick_partition()?;
        let other = self.log().partition(&other_name).ok()?;
        let start = self.drive(partition.describe())??.log_end.0;
        let dropped = self.append_and_drop(&partition);

        self.atomics += 1;
        let parts = [(name.to_owned(), vec![self.record(100)]), (other_name, vec![self.record(100)])];
        let mut batches = Vec::new();
        for ((name, records), partition) in parts.iter().zip([&partition, &other]) {
            self.oracle.sent(name, records, Some(self.atomics));
            batches.push((partition.clone(), Batch::Many(records.clone())));
        }
        self.oversized.note_atomic(self.host.config(), &batches);
        let ticket = self.log().append_atomic(batches);
        let answer = self.drive(ticket)?;
        if answer.as_ref().is_err_and(is_unknown) {
            return None;
        }
        let _ = self.drive(partition.resume())?.ok()?;
        let end = match &answer {
            Ok(places) => places[0].base_offset.0,
            Err(_) => self.drive(partition.describe())??.flushed.0,
        };
        let lost = start + dropped.len() as u64 - end;
        self.events.note(format!("{lost} of {} cancelled appends to {name} are lost", dropped.len()));
        assert!(lost == 0 || answer.is_err(), "I4: {name}: an atomic append follows a lost append");
        for (record, offset) in dropped.into_iter().zip(start..) {
            let answer = if offset < end { Answer::Acked(offset) } else { Answer::Refused };
            self.oracle.answered(name, &[record], answer);
        }
        self.joined(&parts, answer);
        self.counted.lost += lost;
        Some(lost)
    }

    fn append_and_drop(&mut self, partition: &Partition) -> Vec<Record> {
        // They fit into the queue, so that it is the shard that refuses them.
        let fitting = self.config().limits.queue_bytes_max / (RECORD_BYTES as u64 + 1000);
        let count = 1 + self.random.below(fitting.min(DROPPED_MAX));
        let mut records = Vec::from_iter((0..count).map(|_| self.record(RECORD_BYTES)));
        if self.oracle.there[partition.name()].config.compact && self.random.chance(0.5) {
            records[self.random.below(count) as usize].key = None;
        }
        for record in &records {
            self.oracle.sent(partition.name(), std::slice::from_ref(record), None);
            drop(partition.append(record.clone()));
        }
        records
    }
}
