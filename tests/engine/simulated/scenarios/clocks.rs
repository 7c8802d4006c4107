//! Retention in the library after the host's clock was wrong.

use thalweg::{Offset, PartitionConfig, Retention};
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

const YEAR_MS: i64 = 365 * 86_400_000;
const AGE_MS: u64 = 3000;

/// The clock dates a record, its WAL file and its segment a year ahead. Later records may follow it.
async fn expires_on_time(has_later_records: bool) {
    let mut config = small();
    config.segment.seal_age_max_ms = 200;
    let mut host = Sim::new(config, 1);
    host.open().await;
    let retention = Retention { bytes_max: None, age_max_ms: Some(AGE_MS) };
    let p = host.create_with("p", PartitionConfig { retention, ..PartitionConfig::default() }).await.unwrap();
    host.disk.shift_wall_ms(YEAR_MS);
    host.append(&p, "ahead").await;
    host.until("sealed", |stats| stats.files_sealed > 0).await;
    host.disk.shift_wall_ms(-YEAR_MS);
    if has_later_records {
        host.append(&p, "right").await;
    }
    host.pause(AGE_MS - 500).await;
    assert_eq!(host.describe(&p).await.log_start, Offset(0));
    if has_later_records {
        // Their segment dates the first record for good.
        host.reopen().await;
    }
    host.pause(1500).await;
    let info = host.describe(&host.partition("p")).await;
    assert_eq!(info.log_start, info.log_end);
}

#[test]
pub(crate) fn records_that_a_wrong_clock_has_dated_expire() {
    block_on(expires_on_time(false));
    block_on(expires_on_time(true));
}
