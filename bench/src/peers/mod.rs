//! Thalweg beside other embedded engines, under the same loads, with each append synced to the device.
//!
//! One harness runs the presets `peers`, `waiting`, `side-by-side`, `threads` and `latency`. Each peer has a
//! file, which says what it syncs. Only Thalweg's shard is pinned. Without the `peers` feature, only Thalweg
//! and the device are measured.
//!
//! Left out, because what they acknowledge is not on the device: commitlog 0.2 (`flush` syncs its
//! index; for the records it is [`std::io::Write::flush`] on a `File`, which does nothing), and sled
//! 0.34 (`flush` waits for `sync_file_range`, which neither commits the file's extents nor flushes the
//! device's cache).

mod accepted;
mod arrivals;
mod child;
mod engines;
mod figures;
mod footprint;
mod harness;
mod latency;
mod load;
#[cfg(feature = "peers")]
mod okaywal;
mod presets;
pub(crate) mod raft;
#[cfg(feature = "peers")]
mod raft_engine;
#[cfg(feature = "peers")]
pub(crate) mod sqlite;
mod styles;
mod tailing;
mod tasks;
mod trials;

use std::time::Duration;

use crate::Result;
use crate::bench::Bench;
use crate::load::Loaded;

use load::Load;

pub use footprint::measure_small_log;
pub(crate) use harness::Selection;
pub(crate) use harness::compare;
pub(crate) use load::split_mix;
pub(crate) use presets::Preset;
pub use raft::reopen_raft;
#[cfg(feature = "peers")]
pub(crate) use raft_engine::rate as raft_engine_rate;

/// Runs the preset `waiting`, and measures a small log.
pub(crate) fn waiting(bench: &Bench<'_>, selection: &Selection, time: Option<Duration>) -> Result<()> {
    // A trial has many measurements, so those of a quick run are shorter than usual.
    let time = time.unwrap_or(bench.time_beside_peers() / bench.if_quick(3, 1));
    compare(bench, &Preset::waiting(bench.effort.quick), selection, time)?;
    footprint::run(bench)
}

/// The name of a [`Subject`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct About {
    /// For people; blanks are underscores in the names of its figures.
    name: &'static str,
    /// The package in `Cargo.lock`; `None` for the device itself.
    package: Option<&'static str>,
}

impl About {
    /// Thalweg as it is usually called.
    const THALWEG: About = About::own("thalweg");
    /// A loop of `pwrite` and `fdatasync`.
    const PLAIN: About = About { name: "sync floor", package: None };

    const fn own(name: &'static str) -> About {
        About { name, package: Some("thalweg") }
    }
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

/// A peer, or a way to call Thalweg or the device.
trait Subject {
    fn about(&self) -> About;

    fn run(&mut self, load: &Load) -> Result<Loaded>;

    /// Waits for the deferred work of a run that took `after`.
    fn rest(&self, after: Duration) -> Result<()> {
        let _ = after;
        Ok(())
    }
}

impl<F: FnMut(&Load) -> Result<Loaded>> Subject for (About, F) {
    fn about(&self) -> About {
        self.0
    }

    fn run(&mut self, load: &Load) -> Result<Loaded> {
        self.1(load)
    }
}

fn subject<'a>(about: About, run: impl FnMut(&Load) -> Result<Loaded> + 'a) -> Box<dyn Subject + 'a> {
    Box::new((about, run))
}
