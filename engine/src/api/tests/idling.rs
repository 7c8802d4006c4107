//! Appenders that have no records for a while.

use thalweg_io::sim::{SimDisk, SimOptions};

use super::reading::{block_on, open};
use crate::appender::Appender;
use crate::shard::turn::Shard;
use crate::state::appenders::LOOKS;
use crate::{AppendError, Log, Offset, Partition, PartitionConfig};

/// A shard whose appenders have each written a record, and have been idle since.
struct Idling {
    shard: Shard,
    log: Log,
    plain: Partition,
    appenders: Vec<Appender>,
}

fn idling(count: usize) -> Idling {
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let (mut shard, log) = open(&disk);
    let plain = block_on(&mut shard, log.start_create("plain", PartitionConfig::default())).unwrap();
    let mut appenders = Vec::new();
    for name in 0..count {
        let creating = log.start_create(&name.to_string(), PartitionConfig::default());
        let opening = block_on(&mut shard, creating).unwrap().start_appender(Some(4 << 10));
        appenders.push(block_on(&mut shard, opening).unwrap());
    }
    appenders.iter_mut().for_each(|appender| _ = appender.append("first").unwrap());
    for appender in &appenders {
        block_on(&mut shard, appender.durability().reached(Offset(0))).unwrap();
    }
    disk.advance_us(10_000);
    block_on(&mut shard, plain.append("after the pause")).unwrap();
    Idling { shard, log, plain, appenders }
}

#[test]
fn idle_appenders_cost_other_commits_nothing() {
    let Idling { mut shard, plain, mut appenders, .. } = idling(200);
    LOOKS.set(0);
    (0..20).for_each(|_| _ = block_on(&mut shard, plain.append("lone")).unwrap());
    assert_eq!(LOOKS.get(), 0);
    let offset = appenders[77].append("second").unwrap();
    block_on(&mut shard, appenders[77].durability().reached(offset)).unwrap();
    assert!((1..50).contains(&LOOKS.get()), "{} looks for one appender's record", LOOKS.get());
}

#[test]
fn an_idle_appender_is_configured_dropped_and_deleted_like_any_other() {
    let Idling { mut shard, log, mut appenders, .. } = idling(3);
    let [compacted, dropped, deleted] = ["0", "1", "2"].map(|name| log.partition(name).unwrap());

    block_on(&mut shard, log.start_delete("2").unwrap()).unwrap();
    assert_eq!(appenders.pop().unwrap().append("late"), Err(AppendError::NoSuchPartition(deleted.id())));

    appenders.pop().unwrap().append("last").unwrap();
    assert_eq!(block_on(&mut shard, dropped.start_appender(None)).unwrap().end(), Offset(2));

    let config = PartitionConfig::default().with_compact(true);
    block_on(&mut shard, compacted.configure(config)).unwrap();
    assert_eq!(appenders[0].append("no key"), Err(AppendError::KeyRequired(compacted.id())));
}
