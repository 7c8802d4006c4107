//! Only a stated decision shortens what a partition keeps.

use thalweg::{Batch, Offset, PartitionConfig, ReadFrom, Record, Retention};
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

use crate::simulated::scenarios::clocks::OPENING_MS;

fn keeping(age_ms: u64) -> PartitionConfig {
    let retention = Retention { bytes_max: None, age_max_ms: Some(age_ms) };
    PartitionConfig::default().with_retention(retention)
}

async fn open(seal_age_max_ms: u64) -> Sim {
    let mut config = small();
    (config.segment.seal_age_max_ms, config.segment.run_bytes_min) = (seal_age_max_ms, 8 << 10);
    let mut host = Sim::new(config, 1);
    host.open().await;
    host
}

/// Whether they stay in the WAL, or are merged or compacted over and over.
#[test]
fn old_events_stay_for_one_retention_from_their_arrival() {
    const ROUND_MS: u64 = 250;
    for (seal_ms, compact, is_opaque) in
        [(600_000, false, false), (50, false, false), (50, true, false), (50, false, true)]
    {
        block_on(async {
            let mut host = open(seal_ms).await;
            host.create_with("p", keeping(80 * ROUND_MS).with_compact(compact)).await.unwrap();
            let mut sent_ms = Vec::new();
            for offset in 0..160 {
                sent_ms.push(host.disk.now().0 / 1_000_000);
                let (p, in_seconds) = (host.partition("p"), 1_700_000_000 + offset as i64);
                let batch = match is_opaque {
                    true => Batch::Opaque { bytes: "v".into(), count: 1, max_timestamp_ms: in_seconds },
                    false => Record::new("v").with_key(format!("{offset}")).at_ms(in_seconds).into(),
                };
                host.append(&p, batch).await;
                host.pause(ROUND_MS).await;
                let start = host.describe(&p).await.log_start.0 as usize;
                let age_ms = |at: usize| host.disk.now().0 / 1_000_000 - sent_ms[at];
                assert!(start == 0 || age_ms(start - 1) >= 80 * ROUND_MS, "it starts at {start} of {offset}");
                assert!(seal_ms > 50 || age_ms(start) <= 110 * ROUND_MS, "it starts at {start} of {offset}");
                if offset == 40 {
                    host.end_and_open(false).await;
                }
            }
            let p = host.partition("p");
            if !is_opaque {
                let (start, rows) =
                    (host.describe(&p).await.log_start.0, host.read(&p, ReadFrom::Earliest).await);
                let times = Vec::from_iter(rows.iter().map(|row| row.record.timestamp_ms.unwrap()));
                assert_eq!(times, Vec::from_iter((start..160).map(|it| 1_700_000_000 + it as i64)));
            }
            host.pause(90 * ROUND_MS).await;
            assert_eq!(host.describe(&p).await.log_start, Offset(160));
        });
    }
}

#[test]
fn old_events_are_exempt_from_compaction_for_their_lag() {
    block_on(async {
        let mut host = open(50).await;
        let config = PartitionConfig::default().with_compact(true).with_compact_lag_ms(10_000);
        let p = host.create_with("p", config).await.unwrap();
        for _ in 0..10 {
            host.append(&p, Record::new("v").with_key("k").at_ms(1)).await;
        }
        for (ms, want) in [(9000, 10), (4000, 1)] {
            host.pause(ms).await;
            assert_eq!(host.read(&p, ReadFrom::Earliest).await.len(), want);
        }
    });
}

#[test]
fn retention_waits_for_a_program_that_is_about_to_raise_it() {
    for (age_ms, want) in [(3_600_000, 0), (5000, 1)] {
        block_on(async {
            let mut host = open(50).await;
            let p = host.create_with("p", keeping(5000)).await.unwrap();
            host.append(&p, "v").await;
            host.close().await;
            host.disk.advance_us(60_000_000);
            host.open().await;
            host.pause(OPENING_MS - 1000).await;
            let p = host.log().open_or_create("p", keeping(age_ms)).unwrap();
            host.pause(2000).await;
            assert_eq!(host.describe(&p).await.log_start, Offset(want));
        });
    }
}
