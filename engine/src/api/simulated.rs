//! Runs an engine's shards and its backups in a simulated process, which has no threads.

use std::ops::ControlFlow;
use std::sync::Arc;

use thalweg_io::Reactor;
use thalweg_io::sim::{Process, SimBackend, SimDisk, Step};

use crate::api::log::Log;
use crate::api::owned::OwnedShard;
use crate::backup::{ALWAYS_BYTES_MAX, BackupError, BackupProgress, Job, RestoreError, Tree, restore_trees};
use crate::config::Config;
use crate::recovery::open::OpenError;
use crate::recovery::recover::RecoveryReport;
use crate::scheduler::{Device, Scheduler};

pub(super) fn open(
    process: &Process,
    disk: SimDisk,
    mut config: Config,
) -> Result<(Log, Vec<RecoveryReport>), OpenError> {
    config.threads.poll_us = 0;
    let reactor = Reactor::new(Process::backend(&disk)).erased();
    let mut owned = reactor.block_on(OwnedShard::recover(&reactor, config, None, Device::new()))?;
    let (log, reports) = (owned.log().clone(), owned.recoveries().to_vec());
    let step = move || {
        if owned.log().links()[0].mailbox.is_closing() && owned.shard.wind_down() {
            Step::Ended
        } else if owned.turn() {
            Step::Busy
        } else {
            owned.park();
            Step::Idle
        }
    };
    process.spawn_shards(log.identity(), disk, Box::new(step));
    Ok((log, reports))
}

/// As [`Log::backup`], on simulated disks. The caller polls both reactors. A log that `is_large` is not read
/// whole by each backup.
pub async fn simulate_backup(
    log: Log,
    source_and_parent: [Reactor<SimBackend>; 2],
    name: &str,
    is_large: bool,
) -> Result<BackupProgress, BackupError> {
    let [data, parent] = source_and_parent.map(|reactor| Tree { reactor, root: "".into() });
    let scheduler = Scheduler::offline(parent.reactor.erased());
    let recheck_bytes_max = if is_large { 0 } else { ALWAYS_BYTES_MAX };
    let job = Job { recheck_bytes_max, ..log.backup_job(Arc::default()) };
    job.run(&data, &parent, name.as_ref(), &scheduler, "simulated").await?;
    Ok(job.status.progress())
}

/// As [`restore`](crate::restore), from one simulated disk to another. The caller polls both reactors.
pub async fn simulate_restore(
    backup_and_target: [Reactor<SimBackend>; 2],
) -> Result<BackupProgress, RestoreError> {
    let [backup, target] = backup_and_target.map(|reactor| Tree { reactor, root: "".into() });
    restore_trees(&backup, &target, None, &mut |_| ControlFlow::Continue(())).await
}
