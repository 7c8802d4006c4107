//! Thalweg against embedded peers, under the same load, each acknowledgement synced to the device.
//!
//! What a peer is stands here; each has a file, which says what it really syncs. `run.rs` has the
//! rounds, `load.rs` the load, `figures.rs` what they come to. Nothing is pinned but Thalweg's shard,
//! which pins itself: a peer is driven by 64 threads. Without the `peers` feature, only Thalweg and the
//! device are measured.
//!
//! Left out, because what they acknowledge is not on the device: commitlog 0.2 (`flush` syncs its
//! index; for the records it is [`std::io::Write::flush`] on a `File`, which does nothing), and sled
//! 0.34 (`flush` waits for `sync_file_range`, which neither commits the file's extents nor flushes the
//! device's cache).

mod child;
mod device;
mod figures;
#[cfg(feature = "peers")]
mod fjall;
mod footprint;
mod load;
#[cfg(feature = "peers")]
mod okaywal;
mod paced;
pub(crate) mod raft;
#[cfg(feature = "peers")]
mod raft_engine;
#[cfg(feature = "peers")]
mod redb;
mod run;
pub(crate) mod side_by_side;
#[cfg(feature = "peers")]
mod sqlite;
mod thalweg;
pub(crate) mod waiting;
#[cfg(feature = "peers")]
mod walrus;

use std::time::Duration;

use crate::Result;
use crate::bench::Bench;
use crate::floor::FloorKind;
use crate::load::Loaded;

use load::{Load, Workload};

pub use footprint::measure_small_log;
pub use raft::reopen_raft;
pub use run::run;
#[cfg(feature = "peers")]
pub use walrus::run_again;

/// What has rows, by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct About {
    /// For people; blanks are underscores in the names of its figures.
    name: &'static str,
    /// The package in `Cargo.lock`; `None` for the device itself.
    package: Option<&'static str>,
}

/// An embedded engine that can append durably. Threads share it.
trait Peer: Send + Sync {
    fn about(&self) -> About;

    /// Appends one record and returns when it is on the device. `writer` is one of
    /// [`load::WRITERS`] callers, of which none calls twice at once: for engines with a log each.
    fn append(&self, writer: usize, record: &[u8]) -> Result<()>;

    /// The same for several records as one: all of them are on the device, by one commit.
    fn append_batch(&self, writer: usize, records: &[&[u8]]) -> Result<()>;

    /// Discards old records, in an engine that leaves this to its caller.
    fn maintain(&self) -> Result<()> {
        Ok(())
    }
}

/// What has rows: a peer, or a way to drive Thalweg or the device.
trait Subject {
    fn about(&self) -> About;

    /// Whether it has rows for this workload.
    fn takes(&self, workload: Workload) -> bool;

    /// Runs a workload it takes.
    fn run(&mut self, workload: Workload, load: &Load) -> Result<Loaded>;

    /// Waits for the deferred work of a run that took `after`.
    fn rest(&self, after: Duration) -> Result<()> {
        let _ = after;
        Ok(())
    }
}

/// A peer takes every workload, each by the same loop.
struct Driven<P>(P);

impl<P: Peer> Subject for Driven<P> {
    fn about(&self) -> About {
        self.0.about()
    }

    fn takes(&self, _: Workload) -> bool {
        true
    }

    fn run(&mut self, workload: Workload, load: &Load) -> Result<Loaded> {
        match workload {
            Workload::One => load.one_by_one(|record| self.0.append(0, record)),
            Workload::Many => load.by_threads(|writer, record| self.0.append(writer, record)),
            Workload::Batch => load.in_batches(|records| self.0.append_batch(0, records)),
        }
    }
}

/// Opens everything that is compared: the two floors first, then Thalweg, then the peers.
fn open(bench: &Bench<'_>) -> Result<Vec<Box<dyn Subject>>> {
    let dir = &bench.dir;
    let mut subjects: Vec<Box<dyn Subject>> = vec![
        Box::new(device::Device::open(dir, FloorKind::Dsync)?),
        Box::new(device::Device::open(dir, FloorKind::WriteThenSync)?),
    ];
    subjects.extend(thalweg::open(bench)?);
    #[cfg(feature = "peers")]
    subjects.extend(open_peers(dir)?);
    Ok(subjects)
}

#[cfg(feature = "peers")]
fn open_peers(dir: &std::path::Path) -> Result<Vec<Box<dyn Subject>>> {
    let mut subjects: Vec<Box<dyn Subject>> = Vec::new();
    for files in [raft_engine::Files::Growing, raft_engine::Files::Prefilled] {
        subjects.push(Box::new(Driven(raft_engine::RaftEngine::open(dir, files)?)));
    }
    subjects.push(Box::new(Driven(okaywal::OkayWal::open(dir)?)));
    subjects.push(Box::new(Driven(walrus::WalrusLog::open()?)));
    subjects.push(Box::new(Driven(fjall::Fjall::open(dir)?)));
    subjects.push(Box::new(Driven(redb::Redb::open(dir)?)));
    subjects.push(Box::new(Driven(sqlite::Sqlite::open(dir)?)));
    Ok(subjects)
}
