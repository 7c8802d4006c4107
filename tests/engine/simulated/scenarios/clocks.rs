//! Retention in the library after the host's clock was wrong.

use thalweg::{AppendError, Offset, PartitionConfig, Retention};
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

const YEAR_MS: i64 = 365 * 86_400_000;
const DAY_MS: i64 = 86_400_000;
const AGE_MS: u64 = 3000;
/// How long retention waits for the program after an opening.
pub(super) const OPENING_MS: u64 = 5000;
/// A little longer than a doubt lasts.
const DOUBT_MS: u64 = 21 * 60_000;

/// The clock dates a record, its WAL file and its segment a year ahead. Later records may follow it.
async fn expires_on_time(has_later_records: bool) {
    let mut config = small();
    config.segment.seal_age_max_ms = 200;
    let mut host = Sim::new(config, 1);
    host.open().await;
    let retention = Retention { bytes_max: None, age_max_ms: Some(AGE_MS) };
    let p = host.create_with("p", PartitionConfig::default().with_retention(retention)).await.unwrap();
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
        host.pause(OPENING_MS).await;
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

/// A log whose partition keeps records for `age_ms`, and has one.
async fn with_a_record(age_ms: i64) -> Sim {
    let mut config = small();
    config.segment.check_interval_ms = 1000;
    let mut host = Sim::new(config, 1);
    host.open().await;
    let retention = Retention { bytes_max: None, age_max_ms: Some(age_ms as u64) };
    let p = host.create_with("p", PartitionConfig::default().with_retention(retention)).await.unwrap();
    host.append(&p, "first").await;
    host
}

async fn start_after(host: &mut Sim, ms: u64) -> u64 {
    host.pause(ms).await;
    host.describe(&host.partition("p")).await.log_start.0
}

/// Opens the log again, with a clock that has moved by `ms`.
async fn restart(host: &mut Sim, is_clean: bool, ms: i64) {
    match is_clean {
        true => host.close().await,
        false => host.crash().await,
    }
    host.disk.shift_wall_ms(ms);
    host.open().await;
}

#[test]
fn a_jump_of_the_clock_neither_hastens_nor_stops_retention() {
    block_on(async {
        let mut host = with_a_record(3_600_000).await;
        host.disk.shift_wall_ms(YEAR_MS);
        assert_eq!(start_after(&mut host, DOUBT_MS).await, 0);
        host.reopen().await;
        assert_eq!(start_after(&mut host, DOUBT_MS).await, 0, "the jump is believed, and remembered");
        assert_eq!(start_after(&mut host, DOUBT_MS).await, 1);
    });
}

#[test]
fn no_restart_forgets_a_jump_of_the_clock() {
    for is_clean in [true, false] {
        // After a long downtime, the jump falls into a doubt.
        for downtime_ms in [0, DAY_MS] {
            block_on(async {
                let mut host = with_a_record(7 * DAY_MS).await;
                restart(&mut host, true, downtime_ms).await;
                host.disk.shift_wall_ms(30 * DAY_MS);
                assert_eq!(start_after(&mut host, 2000).await, 0);
                for pause_ms in [DOUBT_MS as i64, DOUBT_MS as i64, 60_000, DAY_MS, DAY_MS] {
                    restart(&mut host, is_clean, pause_ms).await;
                    assert_eq!(start_after(&mut host, 2 * OPENING_MS).await, 0, "after {pause_ms} ms");
                }
                for _ in 0..2 {
                    restart(&mut host, is_clean, 7 * DAY_MS).await;
                }
                assert_eq!(start_after(&mut host, 2 * OPENING_MS).await, 1);
            });
        }
    }
}

#[test]
fn starts_with_a_clock_that_is_far_ahead_expire_nothing() {
    for is_clean in [true, false] {
        block_on(async {
            let mut host = with_a_record(7 * DAY_MS).await;
            for ms in [YEAR_MS, 0, -YEAR_MS, DAY_MS] {
                restart(&mut host, is_clean, ms).await;
                host.append(&host.partition("p"), "more").await;
                assert_eq!(start_after(&mut host, 60_000).await, 0, "after {ms} ms");
            }
        });
    }
}

#[test]
fn a_long_downtime_is_believed_after_a_while() {
    block_on(async {
        let mut host = with_a_record(7 * DAY_MS).await;
        restart(&mut host, true, 30 * DAY_MS).await;
        assert_eq!(start_after(&mut host, 60_000).await, 0);
        assert_eq!(start_after(&mut host, DOUBT_MS).await, 1);
    });
}

#[test]
fn a_program_that_runs_briefly_expires_records_by_its_previous_start() {
    for (is_clean, period_ms) in [(true, 30 * DAY_MS), (false, 30 * DAY_MS), (true, 60_000), (false, 60_000)]
    {
        block_on(async {
            let mut host = with_a_record(period_ms / 2).await;
            for want in [0, 1] {
                restart(&mut host, is_clean, period_ms).await;
                assert_eq!(start_after(&mut host, 100).await, want, "every {period_ms} ms");
            }
        });
    }
}

#[test]
fn records_from_a_clock_that_was_behind_stay_for_their_time() {
    // The clock is set right before or after it has come to be believed.
    for (wrong_ms, restarts) in [(1000, false), (1000, true), (DOUBT_MS, false), (DOUBT_MS, true)] {
        block_on(async {
            let mut host = with_a_record(7 * DAY_MS).await;
            restart(&mut host, true, 30 * DAY_MS - YEAR_MS).await;
            host.pause(wrong_ms).await;
            host.append(&host.partition("p"), "second").await;
            match restarts {
                true => restart(&mut host, true, YEAR_MS).await,
                false => host.disk.shift_wall_ms(YEAR_MS),
            }
            assert!(start_after(&mut host, 2 * DOUBT_MS).await <= 1, "{wrong_ms} ms, {restarts}");
        });
    }
}

#[test]
fn a_doubt_does_not_keep_a_disk_full() {
    block_on(async {
        let mut host = with_a_record(DAY_MS).await;
        host.disk.set_capacity(12 << 20);
        let p = host.partition("p");
        let error = loop {
            if let Err(error) = host.try_append(&p, vec![7; 20_000]).await {
                break error;
            }
        };
        assert!(matches!(error, AppendError::OutOfSpace { .. }), "{error}");
        restart(&mut host, true, 30 * DAY_MS).await;
        assert!(start_after(&mut host, 3000).await > 0);
        host.append(&host.partition("p"), vec![7; 20_000]).await;
    });
}
