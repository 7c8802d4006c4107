//! One engine's directory with a number of groups, and the steps that differ by engine.

use serde::{Deserialize, Serialize};
use thalweg::Config;

#[cfg(feature = "peers")]
use super::regions::{self, Regions};
use super::store::Store;
use super::writers::{Logs, Writers};
use crate::Result;
use crate::bench::Bench;
#[cfg(feature = "peers")]
use crate::peers::raft_engine::Files;
use crate::peers::{About, Subject};

/// The benchmark's directory. Each engine has its own below it.
pub(super) const NAME: &str = "raft";

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Kind {
    Thalweg,
    #[cfg(feature = "peers")]
    RaftEngine(Files),
}

impl Kind {
    /// The engines of this build.
    pub(super) const ALL: &[Kind] = &[
        Kind::Thalweg,
        #[cfg(feature = "peers")]
        Kind::RaftEngine(Files::Growing),
        #[cfg(feature = "peers")]
        Kind::RaftEngine(Files::Prefilled),
    ];

    pub(super) fn about(self) -> About {
        match self {
            Kind::Thalweg => About::THALWEG,
            #[cfg(feature = "peers")]
            Kind::RaftEngine(files) => files.about(),
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Setup {
    pub kind: Kind,
    pub groups: usize,
    pub is_quick: bool,
    /// Thalweg's settings. raft-engine uses only `data_dir`.
    pub config: Config,
}

impl Setup {
    pub(super) fn new(bench: &Bench<'_>, kind: Kind, groups: usize) -> Setup {
        let config = bench.config(&format!("{NAME}/{}", kind.about().name.replace(' ', "-")));
        Setup { kind, groups, is_quick: bench.effort.quick, config }
    }

    /// Creates the directory with `entries_each` entries in each group, and closes it.
    pub(super) fn create(&self, entries_each: u64) -> Result<()> {
        match self.kind {
            Kind::Thalweg => {
                let store = Store::open(&self.config, self.groups)?;
                store.fill(entries_each)?;
                store.close()
            }
            #[cfg(feature = "peers")]
            Kind::RaftEngine(files) => {
                let open = || regions::open(&self.config.data_dir, files, self.is_quick);
                regions::fill(&open()?, self.groups, entries_each)?;
                // The next opening replaces the used prefilled files, so it must not be a timed one.
                open().map(drop)
            }
        }
    }

    /// Opens the directory for the loads.
    pub(super) fn writers(&self) -> Result<Box<dyn Subject>> {
        let (about, groups) = (self.kind.about(), self.groups);
        match self.kind {
            Kind::Thalweg => {
                let store = Store::open(&self.config, groups)?;
                // It writes its WAL files before the load, as raft-engine prefills its files.
                store.prepare()?;
                store.settle(std::time::Duration::ZERO)?;
                Ok(Box::new(Writers::new(about, store, groups)))
            }
            #[cfg(feature = "peers")]
            Kind::RaftEngine(files) => {
                let engine = regions::open(&self.config.data_dir, files, self.is_quick)?;
                Ok(Box::new(Writers::new(about, Regions::new(engine, files, groups)?, groups)))
            }
        }
    }

    /// Opens the directory and all groups, calls `opened` with their number of entries, and closes it.
    pub(super) fn reopen<T>(&self, opened: impl FnOnce(u64) -> T) -> Result<T> {
        match self.kind {
            Kind::Thalweg => {
                let store = Store::open(&self.config, self.groups)?;
                let found = opened(store.entries());
                store.close().map(|()| found)
            }
            #[cfg(feature = "peers")]
            Kind::RaftEngine(files) => {
                let engine = regions::open(&self.config.data_dir, files, self.is_quick)?;
                Ok(opened(regions::entries(&engine, self.groups)))
            }
        }
    }
}
