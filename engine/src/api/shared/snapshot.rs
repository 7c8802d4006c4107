//! A shard's files at one moment, read by a read-only shard on a thread of its own.

use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use thalweg_io::fork::ProcessLocal;
use thalweg_io::signals;

use super::directory::reactor;
use crate::api::engine::make_log;
use crate::api::log::Log;
use crate::config::Config;
use crate::ids::GroupNumber;
use crate::recovery::indexes::Footers;
use crate::recovery::live::read_live;
use crate::recovery::open::OpenError;
use crate::recovery::recover::ShardPlace;
use crate::scheduler::Device;
use crate::shard::thread::{Opened, finish_open, live};
use crate::shard::turn::Shard;

/// Its reads fail once the writer has moved the records. Dropping it closes its files.
pub(super) struct Snapshot {
    pub log: Log,
    thread: Option<JoinHandle<()>>,
}

impl Snapshot {
    /// Reads the shard's files up to the group `durable`.
    pub(super) fn take(
        config: &Arc<Config>,
        place: &ShardPlace,
        durable: GroupNumber,
        footers: &mut Footers,
    ) -> Result<ProcessLocal<Snapshot>, OpenError> {
        let (shard, (report, reported)) = (place.shard, mpsc::channel());
        let (own, place, mut known) = (config.clone(), place.clone(), std::mem::take(footers));
        let run = move || match open(&own, place, durable, &mut known) {
            Ok((shard, opened)) => report.send((known, Ok(opened))).map_or((), |()| live(shard)),
            Err(error) => drop(report.send((known, Err(error)))),
        };
        let builder = std::thread::Builder::new().name("thalweg-reader".to_owned());
        let thread = signals::blocked(|| builder.spawn(run));
        let thread = thread.map_err(|source| OpenError::Io { path: config.data_dir.clone(), source })?;
        let (known, opened) = reported.recv().map_err(|_| OpenError::Thread { shard })?;
        *footers = known;
        let opened = [opened?];
        let log = make_log(config, &opened, 0).inspect_err(|_| opened[0].mailbox.close())?;
        Ok(ProcessLocal::new(Snapshot { log, thread: Some(thread) }))
    }
}

fn open(
    config: &Arc<Config>,
    place: ShardPlace,
    durable: GroupNumber,
    footers: &mut Footers,
) -> Result<(Shard, Opened), OpenError> {
    let (reactor, shard) = (reactor(&config.data_dir)?, place.shard);
    let opening = async {
        let recovering = read_live(&reactor, place, config.clone(), durable, footers).await?;
        finish_open(&reactor, recovering, None, Device::new(), config).await
    };
    reactor.block_on(opening).map_err(|source| OpenError::Shard { shard, source })
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.log.stop_taking();
        // A panic there has been reported by its own thread.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
