//! Readers of the files beside a writer that compacts and truncates.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use thalweg::{
    BatchView, Config, Engine, LeaderEpoch, Offset, PartitionConfig, ReadFrom, Record, SharedReader,
};
use thalweg_tests::Directory;

fn open(directory: &Directory) -> Engine {
    let mut config = Config::small(directory.path());
    config.segment.check_interval_ms = 2;
    Engine::open(config).unwrap()
}

fn keys(batch: &BatchView) -> Vec<Vec<u8>> {
    batch.records().map(|record| record.unwrap().key().unwrap().to_vec()).collect()
}

#[test]
fn a_reader_to_the_end_gets_the_keys_that_compaction_has_moved_past_its_first_end() {
    const KEYS: usize = 400;
    let directory = Directory::new();
    let engine = open(&directory);
    let table = engine.create("table", PartitionConfig { compact: true, ..Default::default() }).unwrap();
    let update = |every: usize| {
        let record = |key: usize| Record::new(vec![1; 20_000]).with_key(key.to_string());
        let records = Vec::from_iter((0..KEYS).step_by(every).map(record));
        records.chunks(10).for_each(|some| _ = table.append(some.to_vec()).wait().unwrap());
    };
    update(1);
    let mut reader = SharedReader::open(directory.path(), "table", ReadFrom::Earliest).unwrap().to_end();
    let mut found = BTreeSet::from_iter(keys(&reader.next().unwrap().unwrap()));
    let timeout = Instant::now() + Duration::from_secs(60);
    while table.get(Offset(KEYS as u64 - 2)).wait().unwrap().is_some() {
        assert!(Instant::now() < timeout, "nothing is compacted");
        update(2);
    }
    found.extend(reader.flat_map(|batch| keys(&batch.unwrap())));
    assert_eq!(found.len(), KEYS);
}

#[test]
fn readers_open_and_follow_beside_a_replica_that_is_truncated() {
    const ROUNDS: u32 = 12;
    let directory = Directory::new();
    let engine = open(&directory);
    let events = engine.create("events", Default::default()).unwrap();
    let replica = engine.create_replica("raft", Default::default(), None).wait().unwrap();
    let open = || SharedReader::open(directory.path(), "events", ReadFrom::Earliest).unwrap();
    std::thread::scope(|scope| {
        let follower = scope.spawn(|| open().take(ROUNDS as usize).map(Result::unwrap).count());
        let writer = scope.spawn(|| {
            for epoch in (1..=ROUNDS).map(LeaderEpoch) {
                replica.truncate(epoch, Offset(0)).wait().unwrap();
                for _ in 0..25 {
                    replica.write(epoch).append(vec![7; 50_000]).submit().wait().unwrap();
                }
                events.append("event").wait().unwrap();
            }
        });
        while !writer.is_finished() {
            drop(open());
        }
        assert_eq!(follower.join().unwrap(), ROUNDS as usize);
    });
}
