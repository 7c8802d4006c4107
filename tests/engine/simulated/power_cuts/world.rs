//! A shard on a simulated disk, and a model of what it has promised.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;

use thalweg::appender::Appender;
use thalweg::appender::Durability;
use thalweg::{AppendResult, Config, ControlError, Log, OpenError, OwnedShard, Partition, PartitionId};
use thalweg::{Offset, PartitionConfig, ReadFrom, Record, Ticket};
use thalweg_io::sim::{SimDisk, SimOptions};
use thalweg_tests::{Found, Row, Sent, Truth, Wrong, in_order, simulated};

use crate::simulated::random_faults::waiting::poll;

/// Turns after which something that should have happened did not.
const TURNS_MAX: u32 = 400_000;
/// Turns that a shard gets to find out that the power is off.
const OFF_TURNS_MAX: u32 = 1000;

/// Small files and groups, so that a short run seals, promotes, merges and recycles.
pub(crate) fn config() -> Config {
    let mut config = Config::new("sim");
    config.wal.file_bytes = 224 << 10;
    config.group.bytes_max = 8 << 10;
    config.limits.batch_bytes_max = 8 << 10;
    config.limits.queue_bytes_max = 1 << 20;
    // A queue of the usual length takes a megabyte, and a run opens millions of logs.
    config.limits.queue_requests_max = 256;
    config.cache.bytes = 128 << 10;
    config.segment.check_interval_ms = 1;
    config.segment.dedicated_bytes_min = 16 << 10;
    config.segment.promote_partitions_max = 1;
    config.segment.merge_fan_in = 3;
    config.segment.run_bytes_min = 1 << 20;
    config.wal.idle_marker_delay_us = 2_000;
    config
}

/// What a power cut does to what is not synced.
pub(crate) const SURVIVALS: [fn() -> SimOptions; 3] =
    [SimOptions::strict, SimOptions::kind, SimOptions::random];

/// What is known of a change that was asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Known {
    /// Not asked for.
    #[default]
    No,
    /// Asked for, and not answered.
    Maybe,
    /// Acknowledged.
    Yes,
}

/// What was promised about one partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct Promise {
    pub(crate) created: Known,
    pub(crate) deleted: Known,
    pub(crate) truth: Truth,
}

/// What was promised, by partition name.
pub(crate) type Model = BTreeMap<String, Promise>;

/// A partition as read back: offset and value of each record.
pub(crate) type Contents = BTreeMap<String, Vec<(u64, u64)>>;

/// A value that says which it is and can't be mistaken for another.
pub(crate) fn value(id: u64, len: usize) -> Vec<u8> {
    let mut bytes = id.to_le_bytes().to_vec();
    let mut state = id.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    // A prime number of words is repeated, so that neighbouring sectors differ.
    for _ in 1..17 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes = bytes.repeat(len / bytes.len() + 1);
    bytes.truncate(len.max(8));
    bytes
}

/// The number that [`value`] made a record's value from.
fn id_of(record: &Record) -> Option<u64> {
    record.value.as_deref()?.first_chunk().copied().map(u64::from_le_bytes)
}

/// The offset and the value's number of each record.
pub(crate) fn ids(records: &Found) -> impl Iterator<Item = (u64, u64)> {
    records.iter().map(|(offset, record)| (*offset, id_of(record).expect("a checked value")))
}

/// An answer that is awaited.
enum Awaited {
    Append { name: String, records: Vec<Record>, ticket: Ticket<AppendResult> },
    Buffered { name: String, records: VecDeque<(Offset, Record)>, durability: Durability },
    Create { name: String, creating: thalweg::detail::Creating },
    Trim { name: String, to: u64, ticket: Ticket<Result<PartitionId, ControlError>> },
    Delete { name: String, ticket: Ticket<Result<PartitionId, ControlError>> },
}

/// One life of the process: a shard and what it was asked.
pub(crate) struct Life<'a> {
    pub(crate) shard: OwnedShard,
    pub(crate) disk: SimDisk,
    pub(crate) model: &'a mut Model,
    awaited: Vec<Awaited>,
    next_id: &'a mut u64,
}

impl<'a> Life<'a> {
    pub(crate) fn open(
        disk: &SimDisk,
        config: &Config,
        model: &'a mut Model,
        next_id: &'a mut u64,
    ) -> Result<Life<'a>, OpenError> {
        let shard = simulated::open(disk, config)?;
        Ok(Life { shard, disk: disk.clone(), model, awaited: Vec::new(), next_id })
    }

    fn log(&self) -> Log {
        self.shard.log().clone()
    }

    /// The partition, if it is known to the log.
    pub(crate) fn find(&self, name: &str) -> Option<Partition> {
        self.log().partition(name).ok()
    }

    /// Starts to make a partition.
    pub(crate) fn create(&mut self, name: &str, settings: PartitionConfig) {
        let promise = self.model.entry(name.to_owned()).or_default();
        if promise.created != Known::No {
            return;
        }
        promise.created = Known::Maybe;
        let creating = self.shard.log().start_create(name, settings);
        self.awaited.push(Awaited::Create { name: name.to_owned(), creating });
    }

    /// Starts to append `count` records of about `len` bytes.
    pub(crate) fn append(&mut self, name: &str, count: usize, len: usize) {
        let Some(partition) = self.find(name) else { return };
        let promise = self.model.get_mut(name).expect("a partition that was created");
        let record = |id| Record::new(value(id, len)).with_key(format!("k{}", id % 7));
        let records: Vec<_> = (*self.next_id..).take(count).map(record).collect();
        *self.next_id += count as u64;
        promise.truth.sent.push(Sent { records: records.clone(), atomic: None, at: None });
        let ticket = partition.append(records.clone());
        self.awaited.push(Awaited::Append { name: name.to_owned(), records, ticket });
    }

    /// Opens an appender, unless the power goes off first.
    pub(crate) fn open_appender(&mut self, name: &str) -> Option<Appender> {
        let mut opening = pin!(self.find(name)?.start_appender(Some(32 << 10)));
        while !self.disk.is_off() {
            if let Some(opened) = poll(&mut opening) {
                return Some(opened.unwrap());
            }
            if !self.shard.turn() {
                self.shard.park();
            }
        }
        None
    }

    /// Puts up to `count` records of about `len` bytes into the buffer of the partition's appender.
    pub(crate) fn buffer(&mut self, name: &str, appender: &mut Appender, count: usize, len: usize) {
        let truth = &mut self.model.get_mut(name).expect("a partition that was created").truth;
        let mut records = VecDeque::new();
        for _ in 0..count {
            let record = Record::new(value(*self.next_id, len));
            let Ok(offset) = appender.try_append(&record) else { break };
            *self.next_id += 1;
            truth.sent.push(Sent { records: vec![record.clone()], atomic: None, at: Some(offset.0) });
            records.push_back((offset, record));
        }
        let durability = appender.durability();
        self.awaited.push(Awaited::Buffered { name: name.to_owned(), records, durability });
    }

    /// Starts to trim so many of the acknowledged records.
    pub(crate) fn trim(&mut self, name: &str, to: u64) {
        let Some(partition) = self.find(name) else { return };
        let end = self.acked_end(name);
        let truth = &mut self.model.get_mut(name).expect("a partition that was created").truth;
        if to <= *truth.trims.last().unwrap_or(&truth.log_start) || to > end {
            return;
        }
        truth.trims.push(to);
        let ticket = partition.trim(Offset(to));
        self.awaited.push(Awaited::Trim { name: name.to_owned(), to, ticket });
    }

    /// Starts to delete a partition.
    pub(crate) fn delete(&mut self, name: &str) {
        let Ok(ticket) = self.shard.log().start_delete(name) else { return };
        self.model.get_mut(name).expect("a partition that was created").deleted = Known::Maybe;
        self.awaited.push(Awaited::Delete { name: name.to_owned(), ticket });
    }

    /// Takes the answers that are there. Returns whether none is awaited any more.
    pub(crate) fn collect(&mut self) -> bool {
        let model = &mut *self.model;
        self.awaited.retain_mut(|awaited| match awaited {
            Awaited::Append { name, records, ticket } => {
                let Some(answer) = poll(ticket) else { return true };
                if let Ok(at) = answer {
                    let promise = model.get_mut(name).expect("a known partition");
                    assert_eq!(at.count as usize, records.len());
                    promise.truth.sent.retain(|sent| sent.records != *records);
                    assert!(at.base_offset.0 >= promise.truth.log_start, "{name}: an offset was given twice");
                    assert_eq!(promise.truth.acknowledge(at.base_offset.0, records), Ok(()), "{name}");
                }
                false
            }
            Awaited::Buffered { name, records, durability } => {
                let truth = &mut model.get_mut(name).expect("a known partition").truth;
                while let Some((at, record)) = records.pop_front_if(|(at, _)| *at < durability.end()) {
                    truth.sent.retain(|sent| sent.at != Some(at.0));
                    assert_eq!(truth.acknowledge(at.0, &[record]), Ok(()), "{name}");
                }
                records.front().is_some_and(|(at, _)| poll(&mut pin!(durability.reached(*at))).is_none())
            }
            Awaited::Create { name, creating } => {
                let Some(answer) = poll(creating) else { return true };
                if answer.is_ok() {
                    model.get_mut(name).expect("a known partition").created = Known::Yes;
                }
                false
            }
            Awaited::Trim { name, to, ticket } => {
                let Some(answer) = poll(ticket) else { return true };
                if answer.is_ok() {
                    let promise = model.get_mut(name).expect("a known partition");
                    promise.truth.log_start = promise.truth.log_start.max(*to);
                }
                false
            }
            Awaited::Delete { name, ticket } => {
                let Some(answer) = poll(ticket) else { return true };
                if answer.is_ok() {
                    model.get_mut(name).expect("a known partition").deleted = Known::Yes;
                }
                false
            }
        });
        self.awaited.is_empty()
    }

    /// Turns until every answer is there. Returns whether the disk still has power.
    pub(crate) fn pump(&mut self) -> bool {
        let mut off = 0;
        for _ in 0..TURNS_MAX {
            self.collect();
            // Without power a full WAL is never sealed, and what waits for room waits on.
            off += u32::from(self.disk.is_off());
            if self.awaited.is_empty() || off > OFF_TURNS_MAX {
                return !self.disk.is_off();
            }
            if !self.shard.turn() {
                self.shard.park();
            }
        }
        panic!("{} answers never came", self.awaited.len());
    }

    /// Lets the background do its work for so long. Returns whether the disk still has power.
    pub(crate) fn settle(&mut self, micros: u64) -> bool {
        let until = self.disk.now().plus_us(micros);
        for _ in 0..TURNS_MAX {
            if self.disk.is_off() || self.disk.now() >= until {
                break;
            }
            if !self.shard.turn() {
                self.shard.park();
            }
            // A shard that has stopped waits for nothing any more.
            if self.disk.now() < until && self.shard.log().ended().is_some() {
                break;
            }
        }
        self.collect();
        !self.disk.is_off()
    }

    /// The offset after the last acknowledged record.
    pub(crate) fn acked_end(&self, name: &str) -> u64 {
        let acked = self.model.get(name).and_then(|promise| promise.truth.known.last_key_value());
        acked.map_or(0, |(offset, _)| offset + 1)
    }

    /// Takes the answers that are there, and ends the process at once.
    pub(crate) fn forget(mut self) {
        self.collect();
    }

    /// Finishes and ends the process in good order.
    pub(crate) fn close(mut self) {
        self.pump();
        let _ = self.shard.close();
    }
}

/// Reads every partition, oldest record first.
pub(crate) fn read_all(shard: &mut OwnedShard) -> Result<Contents, Wrong> {
    Ok(read_records(shard)?.into_iter().map(|(name, found)| (name, ids(&found).collect())).collect())
}

fn read_records(shard: &mut OwnedShard) -> Result<BTreeMap<String, Found>, Wrong> {
    let mut contents = BTreeMap::new();
    for partition in shard.log().partitions() {
        let mut reader = partition.read(ReadFrom::Earliest).to_end();
        let describe = partition.describe();
        let info = shard.block_on(describe).ok_or("a listed partition is not there")?;
        let mut rows = Vec::new();
        while let Some(batch) = shard.block_on(reader.next_batch()) {
            let batch = batch.map_err(|error| Wrong::Unreadable(error.to_string()))?;
            for record in batch.records() {
                let record = record.map_err(|error| error.to_string())?;
                if record.offset < info.log_start {
                    continue;
                }
                let (offset, record) = (record.offset.0, record.to_owned());
                let bytes = record.value.as_deref().unwrap_or_default();
                if id_of(&record).is_none_or(|id| bytes != value(id, bytes.len())) {
                    return Err(format!("{}: offset {offset} holds wrong bytes", partition.name()).into());
                }
                rows.push(Row { offset, record });
            }
        }
        let end = rows.last().map_or(info.log_start.0, |row| row.offset + 1);
        if end > info.flushed.0 || info.flushed != info.log_end {
            return Err(format!("{}: read up to {end}, {info:?}", partition.name()).into());
        }
        contents.insert(partition.name().to_owned(), in_order(partition.name(), rows)?);
    }
    Ok(contents)
}

/// Compares what is there with what was promised. What was not acknowledged and is there has been
/// seen now: the model promises it from here on, and that what is not there never comes back.
pub(crate) fn check(shard: &mut OwnedShard, model: &mut Model) -> Result<(), Wrong> {
    let contents = read_records(shard)?;
    if let Some(name) = contents.keys().find(|name| !model.contains_key(*name)) {
        return Err(format!("{name} was never created").into());
    }
    for (name, promise) in model.iter_mut() {
        let Some(found) = contents.get(name) else {
            if promise.created == Known::Yes && promise.deleted == Known::No {
                return Err(format!("{name} is gone").into());
            }
            promise.deleted = Known::Yes;
            continue;
        };
        if promise.deleted == Known::Yes {
            return Err(format!("{name} is back").into());
        }
        (promise.created, promise.deleted) = (Known::Yes, Known::No);
        let describe = shard.log().partition(name).map_err(|error| error.to_string())?.describe();
        let info = shard.block_on(describe).ok_or("a listed partition is not there")?;
        let (truth, start) = (&mut promise.truth, info.log_start.0);
        truth.check_start(name, start)?;
        if !found.keys().copied().eq(start..info.flushed.0) || !ids(found).is_sorted_by(|a, b| a.1 < b.1) {
            return Err(format!(
                "{name}: a gap or a wrong order in {:?}, {info:?}",
                Vec::from_iter(ids(found))
            )
            .into());
        }
        let placed = truth.place(name, start, found)?;
        truth.check_kept(name, start..u64::MAX, start, found)?;
        truth.settle(start, &placed)?;
    }
    model.retain(|_, promise| promise.deleted != Known::Yes);
    Ok(())
}
