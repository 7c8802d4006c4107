//! What every test of recovery, repair or migration ends with: write, restart, write, kill, read.

use std::cell::Cell;
use std::collections::BTreeMap;

use thalweg::internal::record::BatchKind;
use thalweg::{Config, Offset, OwnedShard, PartitionConfig, ReadFrom, Record, Replica, Retention};
use thalweg_io::sim::SimDisk;
use thalweg_tests::simulated;

/// A loop over many states continues with one in so many.
const SAMPLE_EVERY: u32 = 61;

#[derive(PartialEq)]
struct Stored {
    end: u64,
    /// None where retention or compaction may remove records at any time.
    values: Option<Vec<(Offset, Vec<u8>)>>,
}

type Contents = BTreeMap<String, Stored>;

/// Continues with a log that was just recovered from a simulated disk.
pub(crate) fn keeps_working(shard: OwnedShard, disk: &SimDisk, config: &Config) {
    keeps_working_with(shard, &[], || simulated::open(disk, config).unwrap(), || disk.kill());
}

/// The same for the first of a thread's calls, and for a sample of the others.
pub(crate) fn sample_keeps_working(shard: OwnedShard, disk: &SimDisk, config: &Config) {
    thread_local!(static CALLS: Cell<u32> = const { Cell::new(0) });
    if CALLS.replace(CALLS.get() + 1).is_multiple_of(SAMPLE_EVERY) {
        keeps_working(shard, disk, config);
    } else {
        disk.kill();
    }
}

/// Continues in a real directory. A shard that is dropped without closing stands for the kill.
pub(crate) fn directory_keeps_working(shard: OwnedShard, replicas: &[&str], config: &Config) {
    keeps_working_with(shard, replicas, || OwnedShard::open(config.clone()).unwrap(), || {});
}

/// Continues with any log. The partitions named in `replicas` are written as replicas.
pub(crate) fn keeps_working_with(
    mut shard: OwnedShard,
    replicas: &[&str],
    open: impl Fn() -> OwnedShard,
    kill: impl FnOnce(),
) {
    let mut want = read(&mut shard, replicas);
    write(&mut shard, replicas, "before the restart", &mut want);
    shard.close().unwrap();
    let mut shard = open();
    write(&mut shard, replicas, "before the kill", &mut want);
    kill();
    thalweg::internal::abandon(shard);
    let found = read(&mut open(), replicas);
    assert_eq!(Vec::from_iter(found.keys()), Vec::from_iter(want.keys()));
    for (name, want) in &want {
        assert!(found[name] == *want, "{name} differs after a restart and a kill");
    }
}

fn replica(shard: &mut OwnedShard, name: &str) -> Replica {
    shard.block_on(shard.log().partition(name).unwrap().to_replica()).unwrap()
}

/// Creates a partition named `text`, and appends `text` to every partition.
fn write(shard: &mut OwnedShard, replicas: &[&str], text: &'static str, want: &mut Contents) {
    shard.block_on(shard.log().start_create(text, PartitionConfig::default())).unwrap();
    want.insert(text.to_owned(), Stored { end: 0, values: Some(Vec::new()) });
    for (name, stored) in want {
        let record = Record::new(text).with_key(text);
        let offset = if replicas.contains(&name.as_str()) {
            let replica = replica(shard, name);
            let epoch = shard.block_on(replica.describe()).unwrap().epoch;
            shard.block_on(replica.write(epoch).append(record).submit()).unwrap()[0].start
        } else {
            shard.block_on(shard.log().partition(name).unwrap().append(record)).unwrap().base_offset
        };
        assert_eq!(offset.0, stored.end, "{name}, {text}");
        stored.end += 1;
        if let Some(values) = &mut stored.values {
            values.push((offset, text.into()));
        }
    }
}

fn read(shard: &mut OwnedShard, replicas: &[&str]) -> Contents {
    let mut contents = Contents::new();
    for partition in shard.log().partitions() {
        let info = shard.block_on(partition.describe()).unwrap();
        if replicas.contains(&partition.name()) {
            let raising = replica(shard, partition.name()).set_high_watermark(info.log_end);
            shard.block_on(raising).unwrap();
        }
        let (mut reader, mut values) = (partition.read(ReadFrom::Earliest).to_end(), Vec::new());
        while let Some(batch) = shard.block_on(reader.next_batch()).map(Result::unwrap) {
            if batch.header().kind == BatchKind::Opaque {
                values.push((batch.base_offset(), batch.body().to_vec()));
                continue;
            }
            let records =
                batch.records().map(Result::unwrap).filter(|record| record.offset >= info.log_start);
            values.extend(records.map(|record| (record.offset, record.value().unwrap_or_default().to_vec())));
        }
        let keeps_all = !info.config.compact && info.config.retention == Retention::default();
        let stored = Stored { end: info.log_end.0, values: keeps_all.then_some(values) };
        contents.insert(partition.name().to_owned(), stored);
    }
    contents
}
