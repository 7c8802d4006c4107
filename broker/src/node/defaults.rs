//! Completes a starting broker's configuration with the defaults that earlier starts have stated.

use thalweg::Log;
use thalweg::internal::auto::Auto;
use thalweg::internal::inspect::repaired_ms;
use thalweg_cluster::node::{Metadata, is_node};
use thalweg_remote::internal::tier::{TierExt, read_catalog_root};
use thalweg_remote::modes::StorageMode;

use crate::catalog::KEYS;
use crate::config::{BrokerConfig, ConfigError};
use crate::metadata::{Change, Found, Journal, JournalError, terms};
use crate::node::{BrokerError, Parts, blocking};
use crate::recovery::{Applied, STATED, StatedDefaults};
use crate::tiering::{self, open_raw_store};

/// The key in the metadata log with the time of the last repair that the broker has dealt with.
pub(super) const REPAIRED: &str = "repaired";

impl BrokerConfig {
    pub(super) fn stated_defaults(&self) -> StatedDefaults {
        StatedDefaults {
            topic_defaults: self.topic_defaults.clone(),
            offsets_retention_ms: self.groups.offsets_retention_ms.explicit(),
            id_retention_ms: self.transactions.id_retention_ms.explicit(),
        }
    }

    fn use_defaults(&mut self, defaults: StatedDefaults) {
        let (groups, transactions) = (&mut self.groups, &mut self.transactions);
        groups.offsets_retention_ms = defaults.offsets_retention_ms.unwrap_or(groups.offsets_retention_ms);
        transactions.id_retention_ms = defaults.id_retention_ms.unwrap_or(transactions.id_retention_ms);
        self.topic_defaults = defaults.topic_defaults;
    }
}

fn has_topics(metadata: &Found) -> bool {
    metadata.has_key(|key| key.starts_with(KEYS))
}

/// The time of a repair that has given up records, unless a broker has started since.
fn new_repair(config: &BrokerConfig, metadata: &Found) -> Option<i64> {
    // A time that cannot be read still shows a repair.
    repaired_ms(&config.engine.data_dir).unwrap_or(Some(0)).filter(|it| Some(*it) != metadata.get(REPAIRED))
}

/// What a single or stateless broker must store before it opens its partitions.
pub(super) struct Recalled {
    /// The topics that a repair has affected, and then the mark of that repair.
    repaired: Vec<Change>,
    stated: Option<Change>,
}

impl Recalled {
    /// Gives `parts` the defaults that its configuration omits, and `found` what a repair has lost.
    pub(super) async fn new(parts: &mut Parts, found: &mut Found) -> Result<Recalled, JournalError> {
        let configured = parts.config.stated_defaults();
        let repair = parts.policy.has_disk.then(|| new_repair(&parts.config, found)).flatten();
        found.take::<i64>(REPAIRED)?;
        let stored = found.take::<StatedDefaults>(STATED)?.pop().map(|(_, stored)| stored);
        let mut applied = Applied::default();
        if repair.is_some() || (stored.is_none() && has_topics(found)) {
            applied = read_applied(parts, repair.is_some() || Applied::needs_diskless(found)).await;
        }
        let all = configured.keeping(&match &stored {
            Some(stored) => stored.clone(),
            None => applied.defaults(found, &configured.topic_defaults)?,
        });
        let mut repaired = Vec::new();
        if let Some(repaired_ms) = repair {
            repaired = applied.after_repair(found, &all.topic_defaults)?;
            repaired.iter().for_each(|change| found.put(change.clone()));
            repaired.extend(applied.is_complete().then(|| Change::put(REPAIRED, &repaired_ms)));
        }
        // After a failed read, the next start looks again.
        let must_store = stored.map_or(applied.is_complete(), |stored| stored != all);
        let stated = must_store.then(|| Change::put(STATED, &all));
        parts.policy.defaults = all.topic_defaults.clone();
        parts.config.use_defaults(all);
        Ok(Recalled { repaired, stated })
    }

    /// Stores the changes, and the cluster's id if that is new.
    pub(super) async fn store(self, metadata: &Journal, new_id: Option<Change>) -> Result<(), JournalError> {
        // A broker must start on a full disk too, so that an operator can delete topics.
        for change in self.repaired {
            if let Err(error) = metadata.write(vec![change]).await {
                tracing::warn!(%error, "cannot store the result of the repair; the next start retries");
                break;
            }
        }
        let is_optional = new_id.is_none();
        match metadata.write(new_id.into_iter().chain(self.stated).collect()).await {
            Err(error) if is_optional => {
                tracing::warn!(%error, "cannot store the defaults; the next start must state them again");
                Ok(())
            }
            written => written,
        }
    }
}

async fn read_applied(Parts { log, tiering, modes, .. }: &Parts, with_diskless: bool) -> Applied {
    let mut applied = Applied::default();
    if let Some(tier) = modes.as_ref().and_then(|modes| modes.storage.tier(StorageMode::Diskless)) {
        // Only a stateless broker has started that mode already.
        applied.add_manifest(&tier.catalog_root(), true);
        return applied;
    }
    applied.add_log(log).await;
    if let Some(tiering) = tiering {
        applied.add_manifest(&tiering.tier().catalog_root(), false);
        if with_diskless {
            applied.add_diskless(tiering.raw_store()).await;
        }
    }
    applied
}

/// Gives a node the defaults that its configuration omits, unless its cluster has terms, which it follows.
pub(super) async fn recall_on_node(config: &mut BrokerConfig, log: &Log) -> Result<(), BrokerError> {
    let (reading, configured) = (log.clone(), config.stated_defaults());
    // The node reports a corrupt copy, or gets a new one.
    let metadata = blocking(move || Ok(Metadata::read(&reading).unwrap_or_default())).await?;
    if metadata.values.contains_key(terms::TOPIC_DEFAULTS) {
        return Ok(());
    }
    let metadata = Found::of(&metadata);
    let earlier = match StatedDefaults::stored(|key| metadata.get(key)) {
        Some(stored) => stored,
        None if has_topics(&metadata) => {
            let applied = read_applied_on_node(config, log, &metadata).await?;
            applied.defaults(&metadata, &configured.topic_defaults)?
        }
        None => return Ok(()),
    };
    config.use_defaults(configured.keeping(&earlier));
    Ok(())
}

async fn read_applied_on_node(
    config: &BrokerConfig,
    log: &Log,
    metadata: &Found,
) -> Result<Applied, BrokerError> {
    let mut applied = Applied::default();
    applied.add_log(log).await;
    let Some(store) = open_raw_store(config)? else { return Ok(applied) };
    // Tiered storage reports a copy that cannot be read, or replaces it.
    if let Ok(catalog) = read_catalog_root(&*tiering::copy(&config.engine.data_dir)?).await {
        applied.add_manifest(&catalog, false);
    }
    if Applied::needs_diskless(metadata) {
        applied.add_diskless(store).await;
    }
    Ok(applied)
}

/// A cluster would delete the partitions whose topics a repair has lost.
pub(super) fn refuse_new_repair(config: &BrokerConfig, metadata: &Metadata) -> Result<(), ConfigError> {
    let data_dir = &config.engine.data_dir;
    if is_node(data_dir) || new_repair(config, &Found::of(metadata)).is_none() {
        return Ok(());
    }
    let rule = "was repaired: start it once as a single broker, and then run this command again";
    Err(ConfigError::new("engine.data_dir", data_dir.display(), rule))
}
