//! Appenders that are opened, used and dropped beside the other writers.
//!
//! Each record is an append of its own for the oracle: acknowledged once the durable end has passed it, and
//! refused from `missing_from` on. If the shard ends first, it may survive only at the offset that it was
//! given. Offsets are dense, so the survivors are a prefix.

use std::cell::Cell;
use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::rc::Rc;

use thalweg::appender::Appender;
use thalweg::appender::{BorrowedRecord, Durability};
use thalweg::config::PartitionSettings;
use thalweg::{AppendError, Offset, Record};

use crate::simulated::random_faults::oracle::{Answer, is_unknown};
use crate::simulated::random_faults::promises::{self, answered};
use crate::simulated::random_faults::swarm::Kind;
use crate::simulated::random_faults::waiting::{Asked, poll};
use crate::simulated::random_faults::world::World;

/// The other partitions are left to ordinary appends.
const APPENDERS_MAX: usize = 2;
/// The most records of a step. The large ones make several batches.
const RECORDS_MAX: u64 = 30;
const LARGE_BYTES: usize = 900;

/// The appenders of one life.
#[derive(Default)]
pub(crate) struct Appenders {
    open: Vec<Writer>,
    /// Whether a refusal came too late for its appender to report it, so that closing the log must.
    pub(crate) has_loss: bool,
}

/// What has happened first to an appender.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Fate {
    #[default]
    Running,
    ReportedRefusal,
    Dropped,
}

struct Writer {
    name: String,
    appender: Appender,
    fate: Rc<Cell<Fate>>,
}

impl Drop for Writer {
    fn drop(&mut self) {
        if self.fate.get() == Fate::Running {
            self.fate.set(Fate::Dropped);
        }
    }
}

pub(crate) struct Opening {
    name: String,
    future: Pin<Box<dyn Future<Output = Result<Appender, AppendError>>>>,
}

/// Records that have their offsets, and are not known to be durable.
pub(crate) struct Buffered {
    name: String,
    records: VecDeque<(Offset, Record)>,
    durability: Durability,
    fate: Rc<Cell<Fate>>,
}

/// Appends a record by serialising its value in place, into a claim with `slack` bytes to spare.
fn append_in_place(appender: &mut Appender, record: &Record, slack: usize) -> Result<Offset, AppendError> {
    let Some(value) = &record.value else { return appender.try_append(record) };
    let claimed = appender.try_claim(BorrowedRecord::from(record), value.len() + slack)?;
    claimed[..value.len()].copy_from_slice(value);
    appender.publish(value.len())
}

impl World<'_> {
    pub(crate) fn use_appender(&mut self) {
        let index = self.random.below(APPENDERS_MAX as u64) as usize;
        if index >= self.appenders.open.len() {
            return self.pick_partition().into_iter().for_each(|name| self.open_appender(name));
        }
        let mut writer = self.appenders.open.swap_remove(index);
        // The oracle takes no records for a partition that may be deleted.
        let goes_on = self.oracle.there.contains_key(&writer.name) && self.fill_buffer(&mut writer);
        if goes_on && self.random.chance(0.8) {
            self.appenders.open.push(writer);
        } else {
            let name = writer.name.clone();
            self.events.note(format!("drop the appender of {name}"));
            drop(writer);
            if self.random.chance(0.5) {
                self.open_appender(name);
            }
        }
        if self.random.chance(0.05) {
            self.cut_during_commit();
        }
    }

    fn open_appender(&mut self, name: String) {
        let Ok(partition) = self.log().partition(&name) else { return };
        let bytes = (4 << 10) << (2 * self.random.below(3));
        let mut opening = Opening { name, future: Box::pin(partition.start_appender(Some(bytes))) };
        let is_cancelled = self.random.chance(0.1);
        self.events.note(format!("open an appender of {}, cancelled: {is_cancelled}", opening.name));
        if !self.take_opened(&mut opening) && !is_cancelled {
            self.ask(Asked::Opening(opening));
        }
    }

    /// Returns whether the opening has ended.
    pub(crate) fn take_opened(&mut self, opening: &mut Opening) -> bool {
        let Some(opened) = poll(&mut opening.future) else { return false };
        let name = opening.name.clone();
        self.events.note(format!("the appender of {name}: {opened:?}"));
        match opened {
            Ok(appender) => {
                assert_eq!(appender.durable_end(), appender.end(), "I2: {name}: a new appender");
                // Beyond the limit, it is dropped without a record.
                if self.appenders.open.len() < APPENDERS_MAX {
                    self.appenders.open.push(Writer { name, appender, fate: Rc::default() });
                }
            }
            Err(error) if is_unknown(&error) => {}
            // It waits for the earlier appends as a flush does, by reading them.
            Err(AppendError::AppenderRefused { .. }) if self.reads_may_fail() => {}
            Err(error) => answered::allowed(self, &error),
        }
        true
    }

    /// Appends some records. Returns whether the appender can go on.
    fn fill_buffer(&mut self, writer: &mut Writer) -> bool {
        let mut len = [8, 100, LARGE_BYTES][self.random.below(3) as usize];
        let mut keyless = None;
        if self.swarm.has(Kind::Compaction) && self.random.chance(0.15) {
            // The new setting may overtake the record, so that the shard refuses just one of several batches.
            let config = self.oracle.there[&writer.name].config;
            self.configure(writer.name.clone(), PartitionSettings { compact: !config.compact, ..config });
            self.host.shard().turn();
            (len, keyless) = (LARGE_BYTES, Some(self.random.below(RECORDS_MAX / 2)));
        }
        let count = if keyless.is_some() { RECORDS_MAX } else { 1 + self.random.below(RECORDS_MAX) };
        let (name, mut records, mut goes_on) = (writer.name.clone(), VecDeque::new(), true);
        for index in 0..count {
            let record = if keyless == Some(index) { Record::new(self.value(len)) } else { self.record(len) };
            let end = writer.appender.end();
            let appended = match self.random.chance(0.3) {
                true => append_in_place(&mut writer.appender, &record, self.random.below(200) as usize),
                false => writer.appender.try_append(&record),
            };
            assert_eq!(writer.appender.end().0, end.0 + u64::from(appended.is_ok()), "I2: {name}");
            match appended {
                Ok(offset) => {
                    assert_eq!(offset, end, "I2: {name}: an appender's offset");
                    self.oracle.sent(&name, std::slice::from_ref(&record), None);
                    records.push_back((offset, record));
                }
                Err(AppendError::BufferFull(_)) => {}
                Err(AppendError::KeyRequired(_)) if record.key.is_none() => {}
                Err(error) => {
                    self.note_stop(&writer.fate, &error);
                    goes_on = false;
                    break;
                }
            }
        }
        self.events.note(format!("buffer {} for {name}, up to {}", records.len(), writer.appender.end()));
        let (durability, fate) = (writer.appender.durability(), writer.fate.clone());
        self.ask(Asked::Buffered(Buffered { name, records, durability, fate }));
        goes_on
    }

    /// Cuts the power of a copy of the disk just after the shard has had a chance to start a write.
    fn cut_during_commit(&mut self) {
        self.host.shard().turn();
        self.take_answers();
        if !self.host.disk.is_off() && !self.ended() {
            promises::durable::survives_now(self);
        }
    }

    /// Tells the oracle what has become of the records. Returns whether none is left.
    pub(crate) fn take_durable(&mut self, buffered: &mut Buffered) -> bool {
        let Buffered { name, records, durability, fate } = buffered;
        while let Some((offset, record)) = records.front() {
            let Some(reached) = poll(&mut pin!(durability.reached(*offset))) else { return false };
            let (end, record) = (durability.end(), std::slice::from_ref(record));
            assert_eq!(reached.is_ok(), end > *offset, "I6: {name}@{offset}: {reached:?}, durable to {end}");
            if let Err(AppendError::AppenderStopped { missing_from, .. }) = &reached {
                assert_eq!(*missing_from, end, "I2: {name}: the missing records follow the durable ones");
            }
            let answer = match reached.inspect_err(|error| self.note_stop(fate, error)) {
                Ok(_) => Answer::Acked(offset.0),
                Err(error) if is_unknown(&error) => {
                    self.oracle.answered(name, record, Answer::Accepted(offset.0));
                    Answer::Unknown
                }
                Err(_) => Answer::Refused,
            };
            self.oracle.answered(name, record, answer);
            records.pop_front();
            if records.is_empty() {
                self.events.note(format!("buffered records of {name}, the last: {answer:?}"));
            }
        }
        true
    }

    /// Checks that the world explains why an appender has stopped.
    fn note_stop(&mut self, fate: &Cell<Fate>, error: &AppendError) {
        let AppendError::AppenderStopped { cause, .. } = error else {
            return if !is_unknown(error) {
                answered::allowed(self, error)
            };
        };
        if !(matches!(**cause, AppendError::KeyRequired(_)) && self.swarm.has(Kind::Compaction)) {
            answered::allowed(self, cause);
        }
        match fate.get() {
            Fate::ReportedRefusal => {}
            Fate::Running if self.host.is_open() => fate.set(Fate::ReportedRefusal),
            // A deletion ends its partition's losses.
            _ => self.appenders.has_loss |= !self.swarm.has(Kind::Catalog),
        }
    }
}
