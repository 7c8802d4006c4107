//! Runs an engine's shards in a simulated process, which has no threads.

use thalweg_io::Reactor;
use thalweg_io::sim::{Process, SimDisk, Step};

use crate::api::log::Log;
use crate::api::owned::OwnedShard;
use crate::config::Config;
use crate::recovery::open::OpenError;
use crate::recovery::recover::RecoveryReport;
use crate::scheduler::Device;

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
