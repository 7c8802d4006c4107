//! I17: every call ends, and an error is one that its world gives reason for.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use thalweg::{AppendError, ControlError, OwnedShard};
use thalweg_io::Nanos;

use crate::simulated::random_faults::swarm::Kind;
use crate::simulated::random_faults::world::World;

/// Longest that a call takes while its shard is turned and the disk has power, s of virtual time.
const DEADLINE_S: u64 = 600;
/// Turns after which a shard that nobody asked for anything new has answered.
pub(crate) const TURNS_MAX: u32 = 400_000;
/// Turns that a shard gets to find out that the power is off.
pub(crate) const OFF_TURNS_MAX: u32 = 1000;

pub(crate) fn in_time(world: &World<'_>, since: Nanos) {
    let waited_s = world.host.disk.now().since(since) / 1_000_000_000;
    let ends = world.host.disk.is_off() || world.ended();
    assert!(ends || waited_s < DEADLINE_S, "I17: a call has no answer after {waited_s} s");
}

/// Closes a shard: that is a call too.
pub(crate) fn closes(world: &World<'_>, shard: OwnedShard) -> Result<(), AppendError> {
    let (since, mut off) = (world.host.disk.now(), 0);
    // Not from the world's dice, which would change what the known seeds do afterwards.
    let timeout =
        [None, None, Some(0), Some(2)][world.counted.restarts as usize % 4].map(Duration::from_millis);
    let mut closing = pin!(async {
        match timeout {
            Some(timeout) => shard.close_within_timeout(timeout).await,
            None => shard.close_within().await,
        }
    });
    for _ in 0..TURNS_MAX {
        if let Poll::Ready(closed) = closing.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return closed;
        }
        in_time(world, since);
        off += u32::from(world.host.disk.is_off());
        if off > OFF_TURNS_MAX {
            return Err(AppendError::Closed); // what was on its way then has no end
        }
    }
    panic!("I17: a close never ends");
}

/// After the end of its shard nothing waits.
pub(crate) fn none_left(world: &World<'_>) {
    let left = world.waiting.len();
    assert_eq!(left, 0, "I17: calls outlive their shard");
}

/// Only failed I/O stops a shard. A full disk or a lost append does not.
pub(crate) fn stopped_for_a_fault(world: &World<'_>) {
    let disk = &world.host.disk;
    let errors = [Kind::WriteErrors, Kind::SyncErrors, Kind::ReadErrors, Kind::Rot];
    let may_have_failed = disk.faults_fired() > 0 && errors.into_iter().any(|kind| world.swarm.has(kind));
    assert!(disk.is_off() || may_have_failed, "I16: a shard has stopped: {:?}", world.log().ended());
}

/// A refusal that some fault explains.
pub(crate) fn allowed(world: &World<'_>, error: &AppendError) {
    let swarm = &world.swarm;
    let failing = [Kind::WriteErrors, Kind::SyncErrors, Kind::ReadErrors, Kind::Rot, Kind::Full];
    let failing = failing.into_iter().any(|kind| swarm.has(kind));
    let explained = match error {
        AppendError::NoSuchPartition(_) => swarm.has(Kind::Catalog),
        AppendError::UnexpectedOffset { .. } => true,
        AppendError::HasAppender(_) => swarm.has(Kind::Appenders),
        // An appender that is dropped may leave a refusal unread too.
        AppendError::EarlierAppendLost { .. } => world.cancels() || swarm.has(Kind::Appenders),
        AppendError::BatchTooLarge { limit, .. } => {
            swarm.has_oversized()
                && swarm.has(Kind::Shards)
                && u64::from(*limit) < swarm.config().wal.file_bytes
        }
        AppendError::WalFull { .. } if error.to_string().ends_with("power is off") => true,
        AppendError::OutOfSpace { .. } | AppendError::WalFull { .. } => failing,
        _ => false,
    };
    assert!(explained, "I17: refused for no reason: {error}");
}

/// As [`allowed`], for a change of the catalog.
pub(crate) fn allowed_change(world: &World<'_>, error: Option<&ControlError>) {
    match error {
        None => {}
        Some(ControlError::Append(error)) if error.needs_reopen() => {}
        Some(ControlError::Append(error)) => allowed(world, error),
        Some(error) => panic!("I17: refused for no reason: {error}"),
    }
}
