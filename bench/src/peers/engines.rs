//! Opens the peers, and runs their loads beside their maintenance.

use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use super::load::{Load, RECORD_BYTES};
use super::presets::LARGE_BATCH;
use super::{Peer, Result};
use crate::append::KEPT_BYTES;
use crate::bench::Bench;

/// Enough for each engine to have filled its files once, so that the loads measure the steady state.
const WARM_UP_BYTES: u64 = 6 * KEPT_BYTES;
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(100);

/// Each set includes those before it.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum PeerSet {
    /// okaywal and a prefilled raft-engine, which discard old records and reuse their files.
    Fastest,
    /// Adds raft-engine at its defaults.
    Logs,
    /// Adds SQLite.
    All,
}

impl PeerSet {
    #[cfg(feature = "peers")]
    pub(super) fn open(
        self,
        bench: &Bench<'_>,
        dir: &Path,
        record_bytes: usize,
    ) -> Result<Vec<Box<dyn Peer>>> {
        use super::raft_engine::RaftEngine;
        let record_bytes = record_bytes.max(RECORD_BYTES);
        let mut peers: Vec<Box<dyn Peer>> = vec![
            Box::new(warm_up(bench, super::okaywal::OkayWal::retaining(dir, KEPT_BYTES)?)?),
            Box::new(warm_up(bench, RaftEngine::retaining(dir, KEPT_BYTES, record_bytes)?)?),
        ];
        if self >= PeerSet::Logs {
            peers.push(Box::new(RaftEngine::open(dir)?));
        }
        if self >= PeerSet::All {
            peers.push(Box::new(super::sqlite::Sqlite::open(dir)?));
        }
        Ok(peers)
    }

    #[cfg(not(feature = "peers"))]
    pub(super) fn open(self, _: &Bench<'_>, _: &Path, _: usize) -> Result<Vec<Box<dyn Peer>>> {
        Ok(Vec::new())
    }
}

/// Brings a log to its steady state, except in a quick run.
pub(super) fn fill(bench: &Bench<'_>, append: impl Fn(&[&[u8]]) -> Result<()>) -> Result<()> {
    let load = Load::idle();
    let records = Vec::from_iter((0..LARGE_BATCH).map(|nth| load.record(nth)));
    let batches = bench.if_quick(0, WARM_UP_BYTES / (LARGE_BATCH * RECORD_BYTES) as u64);
    (0..batches).try_for_each(|_| append(&records))
}

/// Fills a peer that discards old records, until it reuses its files.
#[cfg(feature = "peers")]
pub(super) fn warm_up<P: Peer>(bench: &Bench<'_>, peer: P) -> Result<P> {
    maintained(&peer, || fill(bench, |records| peer.append_batch(0, records)))?;
    Ok(peer)
}

/// Runs `load` while another thread discards the peer's old records.
pub(super) fn maintained<T>(peer: &dyn Peer, load: impl FnOnce() -> Result<T>) -> Result<T> {
    std::thread::scope(|scope| {
        let (running, stopped) = channel::<()>();
        let maintenance = scope.spawn(move || {
            while stopped.recv_timeout(MAINTENANCE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                peer.maintain()?;
            }
            Result::Ok(())
        });
        let loaded = load();
        drop(running);
        maintenance.join().map_err(|_| "the maintenance thread panicked")?.and(loaded)
    })
}
