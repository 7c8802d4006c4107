//! An open log with a tier that uploads only when it is told to.

use std::sync::Arc;
use std::time::Instant;

use thalweg::{Engine, Offset, Partition, PartitionConfig};
use thalweg_remote::store::{Folder, ObjectStore};
use thalweg_remote::tier::{Tier, TierConfig};
use tokio::runtime::{Handle, Runtime};

use crate::bench::{Bench, quiet};
use crate::{Result, load};

/// The tail cache is small, so that a backlog is read from disk.
const CACHE_BYTES: u64 = 16 << 20;
/// Records of an append that fills a partition.
const FILL_RECORDS: usize = 64;

/// The log, its tier and the store.
pub(crate) struct Bed {
    pub engine: Engine,
    pub store: Arc<dyn ObjectStore>,
    pub runtime: Handle,
    tier: Tier,
    folder: &'static str,
}

impl Bed {
    /// Opens a log in `folder`.
    pub(crate) fn open(
        bench: &Bench<'_>,
        runtime: &Runtime,
        folder: &'static str,
        store: Arc<dyn ObjectStore>,
        config: TierConfig,
    ) -> Result<Bed> {
        let little = bench.config_with_little_cache(folder, CACHE_BYTES);
        let engine = bench.engine(folder, |config| *config = little)?;
        let copy = Arc::new(Folder::open_journaled(&bench.dir.join(folder).join("tier"))?);
        let config = TierConfig {
            upload_bytes_min: u64::MAX,
            upload_age_max_ms: u64::MAX,
            check_interval_ms: u64::MAX,
            gc_grace_ms: 0,
            ..config
        };
        let tier = Tier::start(engine.log(), store.clone(), copy, config, false)?;
        Ok(Bed { engine, store, runtime: runtime.handle().clone(), tier, folder })
    }

    /// Closes it, and removes its folder.
    pub(crate) fn close(self, bench: &Bench<'_>) -> Result<()> {
        drop(self.tier);
        self.engine.close()?;
        bench.clear(self.folder)
    }

    /// A new partition with so many bytes in it.
    pub(super) fn fill(&self, name: &str, bytes: u64, tiered: bool) -> Result<Partition> {
        let partition = self.engine.create(name, PartitionConfig::default().with_tiered(tiered))?;
        load::fill(&partition, bytes, load::RECORD_BYTES, FILL_RECORDS)?;
        quiet(&self.engine)?;
        Ok(partition)
    }

    /// Uploads all tiered partitions. Returns the bytes per second.
    pub(crate) fn upload(&self) -> Result<f64> {
        let (before, begin) = (self.tier.status().uploaded_bytes, Instant::now());
        self.runtime.block_on(self.tier.flush())?;
        let took = begin.elapsed().as_secs_f64();
        Ok((self.tier.status().uploaded_bytes - before) as f64 / took)
    }

    /// Deletes partitions, here and in the store.
    pub(super) fn remove(&self, names: &[impl AsRef<str>]) -> Result<()> {
        names.iter().try_for_each(|name| self.engine.delete(name.as_ref()))?;
        Ok(self.runtime.block_on(self.tier.run_maintenance())?)
    }
}

/// The records of [`Bed::fill`] are constant, so compression would leave nothing to measure.
pub(super) fn uncompressed(cache_bytes: u64) -> TierConfig {
    TierConfig { compress: false, cache_bytes, ..TierConfig::default() }
}

/// Removes a partition's local data, so that reads go to the store.
pub(crate) fn forget(partition: &Partition) -> Result<Offset> {
    let end = partition.describe().wait().ok_or("the engine is closed")?.flushed;
    partition.trim_local(end).wait()?;
    Ok(end)
}
