//! The records of one partition. Each record's text is unique, so that it can be traced.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use super::{Outcome, Time, now};
use crate::campaign::chance;
use crate::campaign::plan::Partition;
use crate::client::Isolation;

/// Whether a transaction has committed. It counts as failed until its producer asks to commit it.
pub(crate) type Transaction = Rc<Cell<Outcome>>;

/// The response to a fetch, or those to several in a row.
pub(crate) struct Read {
    pub isolation: Isolation,
    /// The offsets of which it must have every record.
    pub covers: Range<i64>,
    pub records: BTreeMap<i64, String>,
    /// Only after `recover`: transactions that ended after this time may have become aborts.
    pub uploaded: Option<Time>,
}

/// The only `retention.ms` that expires within a run.
pub(crate) const SHORT_RETENTION_MS: i64 = 6000;

/// What a producer adds to the time for its timestamps: some send old events, and some have a fast clock.
pub(crate) fn shift_ms(producer: i64) -> i64 {
    [0, -3 * 86_400_000, 0, 3000][producer as usize % 4]
}

struct Write {
    /// It arrives no earlier.
    sent_ms: i64,
    producer: i64,
    /// Rises in the order of sending.
    order: usize,
    transaction: Option<Transaction>,
    offset: Option<i64>,
}

impl Write {
    /// A lower bound of its timestamp.
    fn timestamp_ms(&self) -> i64 {
        self.sent_ms + shift_ms(self.producer)
    }

    /// A lower bound of the time from which its age counts: the later of its timestamp and its arrival.
    fn since_ms(&self) -> i64 {
        self.timestamp_ms().max(self.sent_ms)
    }

    fn outcome(&self) -> Outcome {
        self.transaction.as_ref().map_or(Outcome::Done(0), |it| it.get())
    }
}

pub(crate) struct Log {
    partition: Partition,
    writes: BTreeMap<String, Write>,
    sent: usize,
    /// Every record that was acknowledged or read, and when that first happened.
    known: BTreeMap<i64, (String, Time)>,
    reads: Vec<(Read, Time)>,
    /// DeleteRecords has succeeded up to the first offset, and was requested up to the second.
    deleted: (i64, i64),
    /// Whether the short retention may be in force.
    expires: bool,
    /// Records whose age counts from before this time may have expired under earlier settings.
    expired_ms: Option<i64>,
}

/// The tombstone of a record's key, which is also a prefix of all records with that key.
fn tombstone_of(record: &str) -> Option<&str> {
    record.find('=').map(|at| &record[..=at])
}

impl Log {
    pub(super) fn new(partition: Partition) -> Log {
        let (writes, sent, known, reads, deleted) = Default::default();
        Log { partition, writes, sent, known, reads, deleted, expires: false, expired_ms: None }
    }

    pub(super) fn records(&self) -> usize {
        self.known.len()
    }

    pub(crate) fn any_value(&self) -> Option<String> {
        let values = self.known.values().filter_map(|(record, _)| record.rsplit('=').next());
        fastrand::choice(Vec::from_iter(values.filter(|value| !value.is_empty()))).map(str::to_owned)
    }

    /// The offset after the last record that was known by then.
    pub(crate) fn end_at(&self, time: Time) -> i64 {
        self.known.iter().rfind(|(_, (_, at))| *at <= time).map_or(0, |(offset, _)| offset + 1)
    }

    pub(crate) fn sending(&mut self, record: &str, producer: i64, transaction: Option<Transaction>) {
        self.sent += 1;
        self.writes.insert(
            record.to_owned(),
            Write { sent_ms: thalweg_io::wall_ms(), producer, order: self.sent, transaction, offset: None },
        );
    }

    pub(crate) fn acknowledged(&mut self, base_offset: i64, records: &[String]) {
        tracing::debug!("{:?} has {records:?} at {base_offset}", self.partition);
        (base_offset..).zip(records).for_each(|(offset, record)| self.place(offset, record));
    }

    /// A record has one offset, and an offset has one record, for ever.
    fn place(&mut self, offset: i64, record: &str) {
        let partition = self.partition;
        promise!(self.writes.contains_key(record), "{partition:?} has the stray record {record} at {offset}");
        let first = *self.writes.get_mut(record).unwrap().offset.get_or_insert(offset);
        promise!(first == offset, "{partition:?} has {record} twice, at {first} and at {offset}");
        let (first, _) = self.known.entry(offset).or_insert_with(|| (record.to_owned(), now()));
        promise!(first == record, "{partition:?} had {first} at {offset}, and now has {record} there");
    }

    pub(crate) fn saw(&mut self, read: Read) {
        for (offset, record) in &read.records {
            self.place(*offset, record);
            let transaction = self.writes[record].transaction.as_ref();
            let Some(transaction) = transaction.filter(|_| read.isolation == Isolation::Committed) else {
                continue;
            };
            let (partition, outcome) = (self.partition, transaction.get());
            promise!(outcome != Outcome::Failed, "{partition:?} shows the uncommitted {record} at {offset}");
            // Atomicity: all its other records must be visible too.
            if outcome == Outcome::Unknown {
                transaction.set(Outcome::Done(now()));
            }
        }
        self.reads.push((read, now()));
    }

    /// Chooses an offset for DeleteRecords.
    pub(crate) fn request_deletion(&mut self) -> i64 {
        let end = self.end_at(now());
        self.deleted.1 = self.deleted.1.max(if chance(50) { end } else { fastrand::i64(0..=end) });
        self.deleted.1
    }

    pub(crate) fn confirm_deletion(&mut self, before: i64) {
        self.deleted.0 = self.deleted.0.max(before);
    }

    /// The least and the greatest offset at which the log may start.
    pub(crate) fn possible_start(&self) -> (i64, i64) {
        let Some(expired_ms) = self.expired_before_ms() else { return self.deleted };
        // A record that may have been deleted keeps no later one, however young it is.
        let mut young = self.kept(move |write| write.since_ms() >= expired_ms);
        (self.deleted.0, young.find(|offset| *offset >= self.deleted.1).unwrap_or(i64::MAX))
    }

    /// Call this before the short retention is requested.
    pub(crate) fn begin_expiry(&mut self) {
        self.expires = true;
    }

    /// All nodes have a long retention again.
    pub(crate) fn end_expiry(&mut self) {
        if std::mem::take(&mut self.expires) {
            self.expired_ms = Some(thalweg_io::wall_ms());
        }
    }

    fn expired_before_ms(&self) -> Option<i64> {
        self.expires.then(|| thalweg_io::wall_ms() - SHORT_RETENTION_MS).max(self.expired_ms)
    }

    /// The offsets of the known records that match, and that compaction must keep.
    fn kept(&self, matches: impl Fn(&Write) -> bool) -> impl Iterator<Item = i64> {
        let is_wanted =
            move |record: &String| matches(&self.writes[record]) && !self.may_be_compacted(record);
        self.known.iter().filter(move |(_, (record, _))| is_wanted(record)).map(|(offset, _)| *offset)
    }

    fn may_be_compacted(&self, record: &str) -> bool {
        let (Some(tombstone), write) = (tombstone_of(record), &self.writes[record]) else { return false };
        let mut of_key =
            self.writes.range(tombstone.to_owned()..).take_while(|it| it.0.starts_with(tombstone));
        record == tombstone
            || !matches!(write.outcome(), Outcome::Done(_))
            || of_key.any(|(_, other)| other.order > write.order)
    }

    /// A search for this time must not end after the returned offset.
    pub(crate) fn first_kept_since(&self, time_ms: i64) -> Option<i64> {
        let (_, start) = self.possible_start();
        let expired_ms = self.expired_before_ms().unwrap_or(0);
        self.kept(|write| write.timestamp_ms() >= time_ms && write.since_ms() >= expired_ms)
            .find(|offset| *offset >= start)
    }

    pub(super) fn check(&self) {
        let (partition, mut last) = (self.partition, BTreeMap::new());
        for (offset, (record, _)) in &self.known {
            let Write { producer, order, .. } = self.writes[record];
            promise!(
                last.insert(producer, order) < Some(order),
                "{partition:?} has {record} out of order at {offset}"
            );
        }
        for (read, at) in &self.reads {
            for (offset, (record, _)) in self.known.range(read.covers.clone()) {
                promise!(
                    read.records.contains_key(offset) || self.may_lack(read, record),
                    "{partition:?} lacks {record} at {offset}, in the {:?} read of {:?} at {at}",
                    read.isolation,
                    read.covers,
                );
            }
        }
    }

    /// Checks the committed records of a cluster that was restored from a backup that `began` then.
    pub(crate) fn check_restored(&self, records: &BTreeSet<String>, began: Time) {
        let partition = self.partition;
        for record in records {
            let outcome = self.writes.get(record).map_or(Outcome::Failed, Write::outcome);
            promise!(outcome != Outcome::Failed, "the restored {partition:?} shows the uncommitted {record}");
        }
        for (_, (record, _)) in self.known.range(self.deleted.1..).filter(|(_, (_, at))| *at <= began) {
            let is_due = matches!(self.writes[record].outcome(), Outcome::Done(at) if at <= began);
            promise!(
                records.contains(record) || !is_due || partition.topic.is_compacted(),
                "the restored {partition:?} lacks {record}"
            );
        }
    }

    fn may_lack(&self, read: &Read, record: &str) -> bool {
        let write = &self.writes[record];
        if !self.is_committed(read, write) {
            return read.isolation == Isolation::Committed || self.partition.topic.is_compacted();
        }
        let Some(tombstone) = tombstone_of(record) else { return false };
        let of_key = self.writes.range(tombstone.to_owned()..).take_while(|it| it.0.starts_with(tombstone));
        let mut others = of_key.map(|(_, other)| other).filter(|other| other.outcome() != Outcome::Failed);
        if record == tombstone {
            // The key would be back.
            !others.any(|other| other.offset.is_some_and(|offset| read.records.contains_key(&offset)))
        } else {
            // Compaction in the bucket also drops expired records, and leaves the log's start where it is.
            others.any(|other| other.order > write.order) || Some(write.since_ms()) < self.expired_before_ms()
        }
    }

    /// `recover` may lose a recent commit, but then for all of the transaction's records in this partition.
    fn is_committed(&self, read: &Read, write: &Write) -> bool {
        let identity = |write: &Write| write.transaction.as_ref().map(Rc::as_ptr);
        match write.outcome() {
            Outcome::Done(at) if read.uploaded.is_none_or(|uploaded| at <= uploaded) => true,
            Outcome::Done(_) if read.isolation == Isolation::Committed => {
                read.records.values().any(|other| identity(&self.writes[other]) == identity(write))
            }
            _ => false,
        }
    }

    /// Restarts from the last two reads, of all records and of the committed ones. What they lack is lost,
    /// and must not come back.
    pub(crate) fn rebase(&mut self) {
        let [.., (all, _), (committed, _)] = &std::mem::take(&mut self.reads)[..] else { unreachable!() };
        self.known.retain(|offset, _| all.records.contains_key(offset));
        self.writes.retain(|_, write| write.offset.is_some_and(|offset| all.records.contains_key(&offset)));
        for write in self.writes.values_mut() {
            let is_committed = write.offset.is_some_and(|offset| committed.records.contains_key(&offset));
            write.transaction.take_if(|_| is_committed);
            write.transaction.iter_mut().for_each(|it| *it = Rc::new(Outcome::Failed.into()));
        }
        self.deleted = (all.covers.start, all.covers.start);
    }
}
