//! What was appended and removed, and the check that a partition has exactly that.

use std::collections::BTreeMap;

use thalweg::config::PartitionSettings;
use thalweg::{ReadFrom, Record};
use thalweg_tests::{Host, HostExt, Sim};

/// Each value starts with this and its record's number, by which it is found in the files.
pub(super) const TAG: &[u8; 8] = b"\xF5record\xF5";

pub(super) struct Written {
    pub offset: u64,
    pub key: Option<u64>,
    pub bytes: usize,
    pub timestamp_ms: i64,
    /// When it was first seen to be trimmed or deleted, or else when it expired.
    pub removed_ms: Option<i64>,
}

impl Written {
    pub(super) fn record(&self, number: usize) -> Record {
        let filling = vec![number as u8 & 0x7F; self.bytes];
        let mut value = [&TAG[..], &(number as u64).to_le_bytes(), &filling].concat();
        value.truncate(self.bytes);
        let record = Record::new(value).at_ms(self.timestamp_ms);
        if let Some(key) = self.key { record.with_key(key.to_string()) } else { record }
    }
}

#[derive(Default)]
pub(super) struct Topic {
    pub config: PartitionSettings,
    /// The numbers of its records, by offset.
    pub records: Vec<usize>,
    /// The log start offset that it has been seen with, and the highest that was asked for.
    pub log_start: u64,
    pub trimmed_to: u64,
    /// The records before this offset have expired.
    pub expired_to: u64,
}

#[derive(Default)]
pub(super) struct Model {
    pub written: Vec<Written>,
    pub topics: BTreeMap<String, Topic>,
    pub produced_bytes: u64,
}

impl Model {
    /// Notes that records of a partition are removed, unless they were before.
    pub(super) fn remove(&mut self, name: &str, offsets: std::ops::Range<u64>, now_ms: i64) {
        for number in &self.topics[name].records[offsets.start as usize..offsets.end as usize] {
            self.written[*number].removed_ms.get_or_insert(now_ms);
        }
    }

    /// Follows a partition's log start, and checks that only its retention or a trim has moved it.
    pub(super) fn observe(&mut self, name: &str, log_start: u64, now_ms: i64) {
        let topic = &self.topics[name];
        let (retention, before) = (topic.config.retention, (topic.log_start, topic.expired_to));
        let records = |from: u64| topic.records[from as usize..].iter().map(|number| &self.written[*number]);
        let is_expired =
            |it: &&Written| retention.age_max_ms.is_some_and(|age| now_ms - it.timestamp_ms > age as i64);
        let expired_to = records(before.1).take_while(is_expired).last().map_or(before.1, |it| it.offset + 1);
        assert!(log_start >= before.0, "records: {name} starts at {log_start}, after {}", before.0);
        if log_start > before.0.max(topic.trimmed_to).max(expired_to) {
            // A record takes less than 100 bytes beside its value.
            let kept: u64 = records(log_start).map(|it| it.bytes as u64 + 100).sum();
            let is_full = retention.bytes_max.is_some_and(|bytes_max| kept >= bytes_max);
            assert!(is_full, "records: {name} has lost those before {log_start}");
        }
        self.remove(name, before.0..log_start, now_ms);
        self.remove(name, before.1..expired_to, now_ms);
        let topic = self.topics.get_mut(name).expect("it exists");
        (topic.log_start, topic.expired_to) = (log_start, expired_to);
    }

    /// Reads a partition. Compaction may have removed any record that a later one has overwritten.
    pub(super) async fn check_records(&self, host: &mut Sim, name: &str) {
        let (topic, partition) = (&self.topics[name], host.partition(name));
        let mut rows = host.read(&partition, ReadFrom::Earliest).await.into_iter().peekable();
        let log_start = host.describe(&partition).await.log_start.0;
        let all = || topic.records.iter().map(|number| (*number, &self.written[*number]));
        let last = BTreeMap::from_iter(all().map(|(_, it)| (it.key, it.offset)));
        for (number, written) in all() {
            match rows.next_if(|row| row.offset == written.offset) {
                Some(row) => assert_eq!(row.record.value, written.record(number).value, "records: {name}"),
                None => {
                    let is_overwritten = written.key.is_some() && last[&written.key] > written.offset;
                    assert!(
                        written.offset < log_start || is_overwritten,
                        "records: {name} lacks {}",
                        written.offset
                    );
                }
            }
        }
        assert!(rows.next().is_none(), "records: {name} has more than was appended");
        assert_eq!(host.log().partitions().len(), self.topics.len());
    }
}
