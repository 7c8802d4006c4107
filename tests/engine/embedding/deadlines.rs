//! Deadlines from the first append on. The forecast's own tests check its figures on virtual time.

use std::time::Duration;

use thalweg::config::CommitSetting;
use thalweg::probe::{Budget, probe};
use thalweg::{AppendError, Config, DeadlineError, OwnedShard, Partition};
use thalweg_tests::Directory;

/// The shard has made no commit since it was opened, and makes none until the test turns it.
fn reopened(config: Config) -> (OwnedShard, Partition) {
    let mut shard = OwnedShard::open(Config::small(&config.data_dir)).unwrap();
    shard.block_on(shard.log().start_create("p", Default::default())).unwrap();
    shard.close().unwrap();
    let shard = OwnedShard::open(config).unwrap();
    let partition = shard.log().partition("p").unwrap();
    (shard, partition)
}

fn refused(partition: &Partition, deadline: Duration) -> Duration {
    match partition.append_within(deadline, "small") {
        Err(DeadlineError::TooSlow { expected, .. }) => expected,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_linger_counts_for_the_first_append_and_only_once_for_those_that_share_it() {
    let (directory, linger) = (Directory::new(), Duration::from_millis(500));
    let mut config = Config::small(directory.path());
    config.group.linger_us = linger.as_micros() as u32;
    let (mut shard, p) = reopened(config);
    let commit = refused(&p, linger) - linger;
    assert!(commit > Duration::ZERO);
    let deadline = linger + linger / 10 + 2 * commit;
    for ticket in [(); 10].map(|()| p.append_within(deadline, "small").unwrap()) {
        shard.block_on(ticket).unwrap();
    }
    let oversized = p.append_within(Duration::ZERO, vec![0; 1 << 20]).unwrap_err();
    assert!(matches!(oversized, DeadlineError::Append(AppendError::BatchTooLarge { .. })), "{oversized}");
}

#[test]
fn the_first_append_is_judged_by_the_devices_profile() {
    let directory = Directory::new();
    let mut config = Config::small(directory.path());
    config.commit.strategy = CommitSetting::Auto;
    OwnedShard::open(config.clone()).unwrap().close().unwrap();
    probe(&config, Budget::OPENING, &mut |_| {}).unwrap();
    let (shard, p) = reopened(config);
    let commit = shard.commit().unwrap();
    let mut measured = commit.profile.as_ref().unwrap().commits.iter();
    let profiled = measured.find(|each| each.way.strategy == commit.strategy).unwrap();
    let median = Duration::from_nanos(profiled.p50_ns.into());
    // The record's bytes add less than this at the lowest bandwidth that the forecast assumes.
    assert!(refused(&p, median) < median + Duration::from_micros(200));
}
