//! Closing a shard inside the caller's executor.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use thalweg_io::DirLock;
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimDisk, SimOptions};

use crate::api::owned::OwnedShard;
use crate::internal::{OwnedTier, own_tier};
use crate::{AppendError, Config, Engine, FetchError, Partition, PartitionConfig};

#[test]
fn a_flush_during_the_last_upload_does_not_confirm_a_refused_append() {
    struct Flushing(Partition);
    impl OwnedTier for Flushing {
        fn close(self: Box<Self>) -> Result<(), std::sync::Arc<str>> {
            drop(self.0.append("refused"));
            assert_eq!(self.0.flush().wait().unwrap_err().source, FetchError::Ended(AppendError::Closed));
            Err("the test has run".into())
        }
    }
    let mut engine = Engine::open_in_memory(Config::small("unused")).unwrap();
    let p = engine.create("p", PartitionConfig::default()).unwrap();
    own_tier(&mut engine, Box::new(Flushing(p)));
    assert_eq!(engine.close(), Err(AppendError::NotUploaded("the test has run".into())));
}

#[test]
fn a_stopped_shard_keeps_the_lock_until_its_last_write_has_ended() {
    let dir = tempfile::tempdir().unwrap();
    let lock = || DirLock::acquire(dir.path(), Duration::ZERO);
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let mut config = super::config();
    config.commit.io_timeout_ms = 1000;
    let mut shard = OwnedShard::open_on(disk.backend(), config, Some(lock().unwrap())).unwrap();
    let creating = shard.log().start_create("p", PartitionConfig::default());
    let p = shard.block_on(creating).unwrap();
    disk.plan(FaultRule::new(OpKind::Write, Effect::Delay(4_000_000_000)).on(".log"));
    let start = disk.now();
    let ticket = p.append("on its way");
    let stopped = shard.block_on(ticket).unwrap_err();
    assert!(matches!(stopped, AppendError::Halted { .. }), "{stopped}");
    assert!(disk.now().since(start) < 4_000_000_000);

    let mut closing = pin!(shard.close_within());
    let mut context = Context::from_waker(Waker::noop());
    assert!(closing.as_mut().poll(&mut context).is_pending());
    assert!(lock().is_err(), "free with a write on its way");
    let ended = (0..100).any(|_| closing.as_mut().poll(&mut context).is_ready());
    assert!(ended && disk.now().since(start) >= 4_000_000_000);
    lock().unwrap();
}
