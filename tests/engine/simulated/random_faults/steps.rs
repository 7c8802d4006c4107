//! What a world asks of the log, a step at a time.

use bytes::Bytes;
use thalweg::config::PartitionSettings;
use thalweg::internal::replacing;
use thalweg::{Ack, AppendOptions, Batch, Header, Offset, Record, Retention};
use thalweg_tests::Host;

use crate::simulated::random_faults::promises;
use crate::simulated::random_faults::swarm::Kind;
use crate::simulated::random_faults::waiting::Asked;
use crate::simulated::random_faults::world::World;

/// Most partitions at a time.
const PARTITIONS_MAX: usize = 6;
/// Most calls that wait at a time.
const WAITING_MAX: usize = 40;

impl World<'_> {
    pub(crate) fn step(&mut self) {
        if self.waiting.len() > WAITING_MAX {
            self.answer_all();
        }
        if self.swarm.has(Kind::Appenders) && self.random.chance(0.5) {
            self.use_appender();
        }
        if self.swarm.has(Kind::Compression) && self.random.chance(0.03) {
            self.toggle_compression();
        }
        match self.random.below(100) {
            0..3 if self.swarm.has(Kind::Bursts) => {
                self.burst();
                self.cut_between_answers();
            }
            3..5 if self.swarm.has(Kind::Slow) => self.hold_up(),
            5..6 if self.swarm.has(Kind::Slow) => self.read_slowly(),
            0..42 => self.append(),
            42..46 => self.append_if(),
            46..48 if self.swarm.has(Kind::Shards) && self.swarm.has(Kind::Atomics) => self.hold_up_a_shard(),
            48..49 if self.cancels() => self.cancel_before_atomic_appends(),
            46..52 if self.swarm.has(Kind::Atomics) => self.append_atomically(),
            46..52 => self.append(),
            52..56 if self.swarm.has(Kind::Trims) => self.trim(),
            56..61 if self.swarm.has(Kind::Catalog) => self.change_catalog(),
            61..70 => self.read(),
            70..74 if self.swarm.has(Kind::Readers) => self.watch(),
            74..83 => {
                let ms = self.random.below(40);
                self.events.note(format!("pause {ms} ms"));
                self.pause(ms);
            }
            83..90 => {
                self.events.note("await everything".to_owned());
                self.answer_all();
            }
            90..94 => self.plan_faults(),
            94..96 if !self.host.is_real() && !self.host.disk.is_off() && !self.ended() => {
                self.events.note("a power cut now, on a copy".to_owned());
                promises::durable::survives_the_worst(self);
            }
            96..100 => {
                let end = self.pick_end();
                self.restart(end);
            }
            _ => {
                self.host.shard().turn();
            }
        }
        if self.swarm.has(Kind::Cuts) && self.random.chance(0.03) {
            // In the middle of what was asked for just now, or of what the background does.
            let most = if self.random.chance(0.5) { 6 } else { 60 };
            let ops = self.random.below(most);
            self.events.note(format!("a power cut after {ops} operations"));
            self.host.disk.crash_after(ops);
        }
    }

    pub(crate) fn pick_partition(&mut self) -> Option<String> {
        let count = self.oracle.there.len() as u64;
        let nth = (count > 0).then(|| self.random.below(count) as usize)?;
        self.oracle.there.keys().nth(nth).cloned()
    }

    /// Records that can't be mistaken for any others.
    pub(crate) fn records(&mut self, most: u64) -> Vec<Record> {
        if self.swarm.has_oversized() && self.random.chance(0.05) {
            let len = self.random.below(300 << 10) as usize;
            // A unit of many records has several blocks.
            let count =
                if self.swarm.has(Kind::Compression) { 1 + self.random.below(50) as usize } else { 1 };
            return (0..count).map(|_| self.record(len / count)).collect();
        }
        let count = 1 + self.random.below(most);
        let bytes = if self.swarm.has(Kind::Large) { 6000 / count } else { 900 };
        let len = [8, 100, bytes][self.random.below(3) as usize] as usize;
        (0..count).map(|_| self.record(len)).collect()
    }

    /// A value that there is only once.
    pub(crate) fn value(&mut self, len: usize) -> Bytes {
        self.values += 1;
        let mut value = vec![self.values as u8; len.max(8)];
        value[..8].copy_from_slice(&self.values.to_le_bytes());
        self.swarm.add_noise(&mut value);
        value.into()
    }

    pub(crate) fn record(&mut self, len: usize) -> Record {
        let value = self.value(len);
        let number = self.values;
        let keyed = self.swarm.has(Kind::Compaction) || self.random.chance(0.3);
        let key = keyed.then(|| format!("key {}", self.random.below(6)).into_bytes().into());
        let tombstone = key.is_some() && self.random.chance(0.1);
        let mut record = Record { key, value: (!tombstone).then_some(value), ..Record::default() };
        if tombstone || self.random.chance(0.2) {
            // What has no value must be told from others too.
            let value = Some(number.to_le_bytes().to_vec().into());
            record.headers.push(Header { name: "number".into(), value });
            record.headers.push(Header { name: "".into(), value: None });
        }
        if self.random.chance(0.5) {
            record.timestamp_ms = Some(self.beginning_ms + self.random.below(100_000) as i64 - 50_000);
        }
        record
    }

    pub(crate) fn append(&mut self) {
        let Some(name) = self.pick_partition() else { return };
        let ack = if self.swarm.has(Kind::Accepted) && self.random.chance(0.4) {
            Ack::Accepted
        } else {
            Ack::Flushed
        };
        self.append_to(&name, AppendOptions { ack, expected_offset: None });
    }

    fn append_if(&mut self) {
        let Some(name) = self.pick_partition() else { return };
        let end = self.oracle.there[&name].end();
        let expected = (end + self.random.below(2)).saturating_sub(self.random.below(2));
        self.append_to(&name, AppendOptions { ack: Ack::Flushed, expected_offset: Some(Offset(expected)) });
    }

    pub(crate) fn append_to(&mut self, name: &str, options: AppendOptions) {
        let records = self.records(6);
        self.append_records(name, options, records);
    }

    pub(crate) fn append_records(&mut self, name: &str, options: AppendOptions, records: Vec<Record>) {
        self.events.note(format!("append {} to {name}, {options:?}", records.len()));
        let Ok(partition) = self.log().partition(name) else { return };
        let batch = match records.as_slice() {
            [record] => Batch::One(record.clone()),
            records => Batch::Many(records.to_vec()),
        };
        self.oversized.note_append(self.host.config(), &partition, &batch);
        let ticket = partition.prepare(batch).with_options(options).submit();
        self.oracle.sent(name, &records, None);
        let expected = options.expected_offset.map(|offset| offset.0);
        let flushed = options.ack == Ack::Flushed;
        self.ask(Asked::Append { name: name.to_owned(), records, expected, flushed, ticket });
    }

    pub(crate) fn append_atomically(&mut self) {
        self.atomics += 1;
        let mut parts = Vec::new();
        for _ in 0..1 + self.random.below(3) {
            let Some(name) = self.pick_partition() else { return };
            let mut records = self.records(2);
            let len_max = if self.swarm.has_oversized() { usize::MAX } else { 1000 };
            records.retain(|record| record.value.as_ref().is_none_or(|value| value.len() < len_max));
            if !records.is_empty() {
                parts.push((name, records));
            }
        }
        let handle = |name: &str| self.log().partition(name).expect("it is there");
        let batches: Vec<_> =
            parts.iter().map(|(name, records)| (handle(name), Batch::Many(records.clone()))).collect();
        self.oversized.note_atomic(self.host.config(), &batches);
        let ticket = self.log().append_atomic(batches);
        self.events.note(format!("atomic append {} of {} parts", self.atomics, parts.len()));
        for (name, records) in &parts {
            self.oracle.sent(name, records, Some(self.atomics));
        }
        self.ask(Asked::Atomic { parts, ticket });
    }

    fn trim(&mut self) {
        let Some(name) = self.pick_partition() else { return };
        let truth = self.oracle.there.get_mut(&name).expect("it is there");
        let to = truth.log_start + self.random.below(truth.end() - truth.log_start + 1);
        truth.trims.push(to);
        self.events.note(format!("trim {name} to {to}"));
        let ticket = self.log().partition(&name).expect("it is there").trim(Offset(to));
        self.ask(Asked::Trim { name, to, ticket });
    }

    fn change_catalog(&mut self) {
        match self.random.below(4) {
            0 => {
                let Some(name) = self.pick_partition() else { return };
                if self.oracle.there.len() < 2 {
                    return;
                }
                self.delete(name);
            }
            1 => {
                let Some(name) = self.pick_partition() else { return };
                let config = self.partition_config();
                self.configure(name, config);
            }
            _ => self.create(),
        }
    }

    fn toggle_compression(&mut self) {
        let Some(name) = self.pick_partition() else { return };
        let truth = &self.oracle.there[&name];
        let config = *truth.asked.last().unwrap_or(&truth.config);
        self.configure(name, PartitionSettings { compress: !config.compress, ..config });
    }

    pub(crate) fn configure(&mut self, name: String, config: PartitionSettings) {
        self.events.note(format!("configure {name}: {config:?}"));
        self.oracle.there.get_mut(&name).expect("it is there").ask(config);
        let ticket = self.log().partition(&name).expect("it is there").configure(replacing(config));
        self.ask(Asked::Configure { name, config: Box::new(config), ticket });
    }

    pub(crate) fn delete(&mut self, name: String) {
        self.events.note(format!("delete {name}"));
        let ticket = self.log().start_delete(&name).expect("it is there");
        self.oracle.deleting(&name);
        self.ask(Asked::Delete { name, ticket });
    }

    fn partition_config(&mut self) -> PartitionSettings {
        let compact = self.swarm.has(Kind::Compaction) && self.random.chance(0.4);
        let mut config = PartitionSettings { compact, ..PartitionSettings::default() };
        if self.swarm.has(Kind::Retention) {
            config.retention = match self.random.below(3) {
                0 => Retention { bytes_max: Some(20_000), age_max_ms: None },
                1 => Retention { bytes_max: None, age_max_ms: Some(200_000) },
                _ => Retention::default(),
            };
        }
        // By name, so that a seed draws what it always did.
        config.segment_age_max_ms = (self.names % 5 == 1).then_some(30);
        config.segment_bytes_max = (self.names % 3 == 1).then_some(10_000);
        config.compact_lag_ms = if self.names % 7 == 2 { 100 } else { 0 };
        config.compress = self.swarm.has(Kind::Compression) && self.names % 4 != 3;
        config
    }

    pub(crate) fn create(&mut self) {
        if self.oracle.there.len() + self.oracle.limbo.len() >= PARTITIONS_MAX {
            return;
        }
        let name = format!("p{}", self.names % 8);
        self.names += 1;
        if self.oracle.there.contains_key(&name) || self.oracle.limbo.contains_key(&name) {
            return;
        }
        let config = self.partition_config();
        self.events.note(format!("create {name}: {config:?}"));
        let creating = self.log().start_create(&name, thalweg::internal::creating(config));
        self.oracle.creating(&name, config);
        self.ask(Asked::Create { name, creating });
    }
}
