//! Deadlines from the first append on. The forecast's own tests check its figures on virtual time.

use std::time::Duration;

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
    match partition.prepare("small").within(deadline) {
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
    for ticket in [(); 10].map(|()| p.prepare("small").within(deadline).unwrap().submit()) {
        shard.block_on(ticket).unwrap();
    }
    let oversized = p.prepare(vec![0; 1 << 20]).within(Duration::ZERO).unwrap_err();
    assert!(matches!(oversized, DeadlineError::Append(AppendError::BatchTooLarge { .. })), "{oversized}");
}
