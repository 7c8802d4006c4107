//! The batches into which a commit group merges its appends.

use thalweg_io::sim::{SimDisk, SimOptions};

use crate::api::owned::OwnedShard;
use crate::{Batch, Config, PartitionConfig, ReadFrom, Record};

#[test]
fn appends_are_merged_up_to_16_kib_and_never_split() {
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let mut shard = OwnedShard::open_on(disk.backend(), Config::small("data"), None).unwrap();
    let p = shard.block_on(shard.log().start_create("p", PartitionConfig::default())).unwrap();
    let record = || Record::new(vec![7; 1000]);
    (0..20).for_each(|_| drop(p.append(record())));
    drop(p.append(Batch::Many(vec![record(); 30])));
    shard.block_on(p.append(record())).unwrap();
    let (mut reader, mut counts) = (p.read(ReadFrom::Earliest).to_end(), Vec::new());
    while let Some(batch) = shard.block_on(reader.next_batch()) {
        counts.push(batch.unwrap().records().count());
    }
    assert_eq!(counts, [15, 5, 30, 1]);
}
