//! Starts the engine, the tier and the object WAL of one mode.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use thalweg::internal::memory::Memory;
use thalweg::internal::wire::{NEWEST_VERSION, REPLICA_VERSION};
use thalweg::internal::{LogExt, with_format_version};
use thalweg::{Engine, Log};
use tokio::task::JoinSet;

use super::{Inner, Started, index, invalid, memory_config};
use crate::modes::StorageMode;
use crate::modes::positions::PositionWriter;
use crate::reservation::Reservation;
use crate::store::{ObjectStore, Prefixed, RetryingStore};
use crate::threads::spawn_blocking;
use crate::tier::{self, OBJECT_WAL_OWNER, Roles, StartError, Tier, TierConfig, TierExt};
use crate::wal::{Ownership, Wal, WalError};

impl Inner {
    pub(super) fn disk(&self) -> Result<&Log, WalError> {
        self.config.disk.as_ref().ok_or_else(|| invalid("local and hybrid partitions need a data directory"))
    }

    /// The format version of the batches that go to the store. A node's disk has that of its cluster.
    pub(super) fn format_version(&self) -> u8 {
        let of_node = self.config.disk.as_ref().filter(|_| self.config.roles.is_some());
        of_node.map_or(NEWEST_VERSION, |disk| disk.format_version().max(REPLICA_VERSION))
    }

    async fn memory(&self) -> Result<&Log, WalError> {
        if let Some(log) = &self.config.memory {
            return Ok(log);
        }
        let config = memory_config(&self.config.engine, Memory::limit());
        let config = with_format_version(config, self.format_version());
        let open = || async {
            let opening = spawn_blocking(move || Engine::open_in_memory(config));
            opening.await.map_err(|_| WalError::Closed)?.map_err(invalid)
        };
        Ok(self.memory.get_or_try_init(open).await?.log())
    }

    /// The folder of a mode, with request slots of its own.
    pub(super) fn store(
        &self,
        mode: StorageMode,
    ) -> Result<(Arc<RetryingStore>, Arc<dyn ObjectStore>), WalError> {
        let store = RetryingStore::new(self.config.store.clone(), self.config.requests.clone());
        let store = Arc::new(store.map_err(invalid)?);
        Ok((store.clone(), Prefixed::wrap(store, &self.config.folders[index(mode)])))
    }

    /// A process that has lost one part of the store to a successor must not take another from it.
    async fn check_owner(&self) -> Result<(), WalError> {
        if let Some(tier) = &self.config.disk_tier {
            tier.refresh().await?;
        }
        for started in self.modes.iter().filter_map(|mode| mode.started.get()) {
            started.wal.check_owner().await?;
        }
        Ok(())
    }

    pub(super) fn start(&self, mode: StorageMode) -> BoxFuture<'_, Result<Started, WalError>> {
        Box::pin(self.open_wal(mode))
    }

    async fn open_wal(&self, mode: StorageMode) -> Result<Started, WalError> {
        let (config, registry) = (&self.config, &self.modes[index(mode)].registry);
        let roles = config.roles.clone().unwrap_or_else(|| registry.clone());
        let root = config.disk_tier.as_ref().map(|tier| tier.owner());
        let roles = match root.clone() {
            Some(root) => root.guard(roles),
            None => roles,
        };
        self.check_owner().await?;
        let log = if mode == StorageMode::Hybrid { self.disk()? } else { self.memory().await? }.clone();
        let reservation = Reservation::acquire(&log, "an object WAL").await.map_err(invalid)?;
        let (tier, tier_requests) = match config.disk_tier.clone().filter(|_| mode == StorageMode::Hybrid) {
            Some(tier) => (tier, None),
            None => {
                let (requests, store) = self.store(mode)?;
                (start_tier(log.clone(), store, config.tier.clone(), roles.clone()).await?, Some(requests))
            }
        };
        let ownership = if config.roles.is_some() { Ownership::Shared } else { Ownership::Exclusive };
        let (wal_requests, store) = self.store(mode)?;
        let wal = Arc::new(
            Wal::open(store, tier, roles, ownership, root, config.limits, self.check_owner()).await?,
        );
        registry.wal.get_or_init(|| Arc::downgrade(&wal));
        let of_wal = (&*wal, tier_requests.is_none());
        let position =
            config.data_dir.clone().map(|it| PositionWriter::new(it, mode, of_wal, config.roles.clone()));
        let mut tasks: JoinSet<()> = position.iter().map(|it| it.clone().run()).collect();
        if let Some(disk) = config.disk.clone().filter(|_| mode == StorageMode::Diskless) {
            tasks.spawn(follow_format(log.clone(), disk));
        }
        Ok(Started {
            wal,
            log,
            wal_requests,
            tier_requests,
            position,
            _tasks: tasks,
            _reservation: reservation,
        })
    }
}

/// Upgrades the in-memory engine's format once the node's disk has the newest one, so that the partitions
/// that are open by then are compressed too.
async fn follow_format(memory: Log, disk: Log) {
    while memory.format_version() < NEWEST_VERSION {
        tokio::time::sleep(Duration::from_secs(5)).await;
        if disk.format_version() == NEWEST_VERSION && memory.upgrade_format().await.is_err() {
            return; // it has no disk that could fail, so it is closed
        }
    }
}

async fn start_tier(
    log: Log,
    store: Arc<dyn ObjectStore>,
    config: TierConfig,
    roles: Arc<dyn Roles>,
) -> Result<Arc<Tier>, WalError> {
    let ownership = tier::Ownership::Shared(OBJECT_WAL_OWNER, roles);
    match tier::open_tier(&log, store, None, config, ownership, None).await {
        Ok(tier) => {
            // The store has these records already, so an upload that an exit cuts off loses no progress.
            tier.assume_fast_link();
            Ok(Arc::new(tier))
        }
        Err(StartError::Tier(error)) => Err(error.into()),
        Err(error) => Err(invalid(error)),
    }
}
