//! The writes of a world of replicas, valid and not.

use thalweg::{LeaderEpoch, Offset, ReplicaError, ReplicaWrite};

use crate::simulated::random_faults::replicas::World;
use crate::simulated::random_faults::replicas::model::{Model, Written};
use crate::simulated::random_faults::swarm::Kind;

/// What one write may hold, bytes of records.
const WRITE_BYTES: usize = 6000;

impl World<'_> {
    fn pick(&mut self) -> usize {
        self.random.below(self.owned.len() as u64) as usize
    }

    /// The start of a batch that may still be truncated, or the end.
    fn pick_boundary(&mut self, index: usize, model: &Model) -> u64 {
        let floor = self.owned[index].committed.max(model.start);
        let starts = model.batches.range(floor..).map(|(base, _)| *base);
        let choices: Vec<_> = starts.chain([model.end]).collect();
        // Mostly near the end, as after an election.
        let reach = if self.random.chance(0.5) { choices.len() } else { choices.len().min(4) };
        choices[choices.len() - 1 - self.random.below(reach as u64) as usize]
    }

    /// Writes to one replica, or atomically to two.
    pub(super) fn write(&mut self, removes: bool) {
        let mut models = self.latest().to_vec();
        let mut indexes = vec![self.pick()];
        indexes.extend(self.swarm.has(Kind::Atomics).then(|| self.pick()));
        indexes.dedup();
        let bytes = WRITE_BYTES / indexes.len();
        let writes =
            indexes.into_iter().map(|index| self.write_to(index, &mut models[index], removes, bytes));
        let ticket = ReplicaWrite::submit_all(writes.collect::<Vec<_>>());
        let answer = async { ticket.await.map(drop).map_err(|error| error.to_string()) };
        self.in_flight.push_back((Box::pin(answer), models));
    }

    fn write_to(&mut self, index: usize, model: &mut Model, removes: bool, bytes: usize) -> ReplicaWrite {
        self.owned[index].epoch += u32::from(self.random.chance(if removes { 0.8 } else { 0.1 }));
        let epoch = self.owned[index].epoch;
        let mut write = self.owned[index].replica.write(LeaderEpoch(epoch));
        if removes {
            write = self.remove(index, model, write);
        }
        let count = self.random.below(3) as usize + usize::from(!removes);
        for _ in 0..count {
            let lowest = model.last_epoch();
            let batch_epoch = lowest + self.random.below(u64::from(epoch - lowest) + 1) as u32;
            let (span, is_gap) = (1 + self.random.below(3) as u32, self.random.chance(0.05));
            // Smaller writes are seldom compressed.
            let quarters_min = if self.swarm.has(Kind::Compression) { 3 } else { 1 };
            let mut quarters = || quarters_min.max(1 + self.random.below(4) as usize);
            let len = (!is_gap).then(|| bytes / count / span as usize * quarters() / 4);
            self.ids += 1;
            let written = Written { base: model.end, span, epoch: batch_epoch, id: self.ids, len };
            let (base, batch_epoch) = (Offset(written.base), LeaderEpoch(batch_epoch));
            write = match written.batch() {
                Some(batch) => write.append_at(base, batch_epoch, batch),
                None => write.append_gap(base, batch_epoch, span),
            };
            model.batches.insert(written.base, written);
            model.end = written.end();
        }
        if self.random.chance(0.08) {
            write = write.set_high_watermark(Offset(self.commit(index, model)));
        }
        self.events.note(format!("r{index}: wrote up to {} in epoch {epoch}", model.end));
        write
    }

    fn remove(&mut self, index: usize, model: &mut Model, write: ReplicaWrite) -> ReplicaWrite {
        let boundary = self.pick_boundary(index, model);
        if !(self.swarm.has(Kind::Trims) && self.random.chance(0.15)) {
            self.events.note(format!("r{index}: truncate {} to {boundary}", model.end));
            model.truncate(boundary);
            return write.truncate(Offset(boundary));
        }
        let start = boundary + self.random.below(2) * self.random.below(5);
        self.events.note(format!("r{index}: reset {} to {start}", model.end));
        let committed = self.owned[index].committed.max(model.start);
        model.batches.retain(|base, _| *base < committed);
        (model.start, model.end) = (start, start);
        write.reset(Offset(start))
    }

    /// Chooses a higher high watermark, which may lie inside a batch.
    fn commit(&mut self, index: usize, model: &Model) -> u64 {
        let committed = &mut self.owned[index].committed;
        *committed += self.random.below(model.end - *committed + 1);
        self.events.note(format!("r{index}: commit {committed}"));
        *committed
    }

    pub(super) fn raise_high_watermark(&mut self) {
        self.answer_all();
        let index = self.pick();
        let model = self.acked[index].clone();
        let wanted = self.commit(index, &model);
        let raised = self.shard.block_on(self.owned[index].replica.set_high_watermark(Offset(wanted)));
        assert_eq!(raised, Some(Offset(wanted.max(model.start))), "I4: the high watermark");
    }

    pub(super) fn trim(&mut self) {
        self.raise_high_watermark();
        let index = self.pick();
        let owned = &self.owned[index];
        let info = self.shard.block_on(owned.replica.describe()).expect("it is open");
        let (start, high_watermark) = (info.log_start.0, info.high_watermark.0);
        let start = start + self.random.below(high_watermark - start + 1);
        self.events.note(format!("r{index}: trim to {start}"));
        let (ticket, mut models) = (owned.replica.partition().trim(Offset(start)), self.acked.clone());
        models[index].start = start;
        let answer = async { ticket.await.map(drop).map_err(|error| error.to_string()) };
        self.in_flight.push_back((Box::pin(answer), models));
    }

    /// A write that must be refused, and change nothing.
    pub(super) fn write_wrongly(&mut self) {
        self.answer_all();
        let index = self.pick();
        let (owned, model) = (&self.owned[index], &self.acked[index]);
        let info = self.shard.block_on(owned.replica.describe()).expect("it is open");
        let floor = owned.committed.max(model.start);
        let splittable: Vec<_> = model.batches.range(floor..).filter(|(_, batch)| batch.span > 1).collect();
        let visible = model.batches.range(info.log_start.0..info.high_watermark.0).next_back();
        let write = owned.replica.write(LeaderEpoch(owned.epoch));
        let (write, is_right): (_, fn(&ReplicaError) -> bool) = match (self.random.below(3), visible) {
            (0, Some((base, _))) => (write.truncate(Offset(*base)), |error| {
                matches!(error, ReplicaError::BelowHighWatermark { .. })
            }),
            (1, _) if !splittable.is_empty() => {
                let (base, _) = splittable[self.random.below(splittable.len() as u64) as usize];
                (write.truncate(Offset(base + 1)), |error| matches!(error, ReplicaError::InsideBatch { .. }))
            }
            _ if info.epoch.0 > 0 => {
                let stale = owned.replica.write(LeaderEpoch(info.epoch.0 - 1)).truncate(info.high_watermark);
                (stale, |error| matches!(error, ReplicaError::Fenced { .. }))
            }
            _ => return,
        };
        let answer = self.shard.block_on(write.submit());
        assert!(answer.as_ref().is_err_and(is_right), "I4: r{index}: an invalid write gave {answer:?}");
        self.counted.refused += 1;
    }
}
