//! Batches whose timestamp is negative, which stands for none.

use thalweg::internal::replacing;
use thalweg::{Batch, Offset, PartitionConfig, ReadFrom, Record, Retention};
use thalweg_tests::{Host, HostExt};

fn opaque(max_timestamp_ms: i64) -> Batch {
    Batch::Opaque { bytes: vec![7; 100].into(), count: 1, max_timestamp_ms }
}

fn keeping(age_max_ms: u64) -> PartitionConfig {
    let retention = Retention { bytes_max: None, age_max_ms: Some(age_max_ms) };
    PartitionConfig::default().with_retention(retention).with_expire_by_timestamp(true)
}

pub(crate) async fn batches_without_a_timestamp_age_from_their_arrival(mut host: impl Host) {
    host.config().segment.seal_age_max_ms = 200;
    host.open().await;
    let names = ["opaque", "records", "mixed"];
    let batches =
        [vec![opaque(-1)], vec![Record::new("v").at_ms(-5000).into()], vec![opaque(1000), opaque(-1)]];
    for (name, batches) in names.into_iter().zip(batches) {
        let partition = host.create(name).await;
        for batch in batches {
            host.drive(partition.append(batch)).await.unwrap();
        }
        host.drive(partition.configure(replacing(keeping(3_600_000)))).await.unwrap();
    }
    for round in 0..2 {
        // When this partition's record of 1970 is gone, retention has looked at the others too.
        let sealed = host.stats().await.files_sealed;
        let old = host.create(&format!("old-{round}")).await;
        host.drive(old.append(opaque(1000))).await.unwrap();
        host.until("sealed", |stats| stats.files_sealed > sealed).await;
        host.drive(old.configure(replacing(keeping(3_600_000)))).await.unwrap();
        until_empty(&mut host, &old).await;
        for name in names {
            let partition = host.partition(name);
            let info = host.describe(&partition).await;
            assert!(info.log_start < info.log_end, "{name}: {info:?}");
        }
        host.reopen().await;
    }
    for name in names {
        let partition = host.partition(name);
        host.drive(partition.configure(replacing(keeping(1)))).await.unwrap();
        until_empty(&mut host, &partition).await;
    }
}

async fn until_empty(host: &mut impl Host, partition: &thalweg::Partition) {
    for _ in 0..2000 {
        let info = host.describe(partition).await;
        if info.log_start == info.log_end {
            return;
        }
        host.pause(10).await;
    }
    panic!("{partition:?} never expired");
}

pub(crate) async fn a_read_by_time_does_not_skip_opaque_batches_without_a_timestamp(mut host: impl Host) {
    host.config().segment.seal_age_max_ms = 200;
    host.open().await;
    let partition = host.create("p").await;
    for timestamp_ms in [1000, -1, 2000, 3000] {
        host.drive(partition.append(opaque(timestamp_ms))).await.unwrap();
    }
    for _ in ["in the WAL", "in a segment"] {
        for wanted in [2500, 9000] {
            let mut reader = partition.read(ReadFrom::Timestamp(wanted)).to_end();
            let first = host.drive(reader.next_batch()).await.unwrap().unwrap();
            assert_eq!(first.base_offset(), Offset(1));
        }
        host.until("sealed", |stats| stats.files_sealed > 0).await;
    }
}
