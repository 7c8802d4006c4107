//! Keeps a broker off a store that belongs to another kind of broker. The remote manifest does that among
//! those with a data directory.

use std::path::Path;
use std::sync::Arc;

use thalweg::Log;
use thalweg_remote::store::{ObjectStore, StoreError};
use thalweg_remote::tier::{StartError, TierError};

use crate::config::{BrokerConfig, ConfigError};
use crate::tiering::{Freshness, HistoryError, copy, open_raw_store, with_retries};

/// The folder of a stateless broker.
pub(crate) const STATELESS: &str = "stateless";
/// An object in the local copy of the manifest, from the start of a recovery to its end.
pub(crate) const UNFINISHED_RECOVERY: &str = "unfinished-recovery";
/// The same for `thalweg tier accept`. It holds the metadata of the directory's local topics.
pub(crate) const UNFINISHED_ACCEPTANCE: &str = "unfinished-acceptance";
/// The object in that copy that names its store.
pub(super) const STORE_URL: &str = "store";
const CLAIMS: &str = "wal/claim/";

async fn has(store: &dyn ObjectStore, prefix: &str) -> Result<bool, StoreError> {
    Ok(!store.list(prefix, "", 1).await?.is_empty())
}

pub(crate) async fn has_manifest(store: &dyn ObjectStore) -> Result<bool, StoreError> {
    has(store, "catalog/").await
}

/// Whether a stateless broker has started on a store.
///
/// # Errors
/// [`StoreError`].
pub async fn has_stateless_broker(store: &dyn ObjectStore) -> Result<bool, StoreError> {
    has(store, &format!("{STATELESS}/{CLAIMS}")).await
}

/// Checks that a data directory may start on `store`, or else on `store.url`. One that has started there
/// before needs no request.
pub(crate) async fn check_start(
    config: &BrokerConfig,
    store: Option<Arc<dyn ObjectStore>>,
) -> Result<(), HistoryError> {
    // A client of its own: connections stay on the threads that have opened them.
    let Some(store) = store.map_or_else(|| open_raw_store(config), |store| Ok(Some(store)))? else {
        return Ok(());
    };
    let (store, copy) = (with_retries(config, store)?, copy(&config.engine.data_dir)?);
    let refusal =
        refusal(config, &*store, &*copy).await.map_err(|it| StartError::from(TierError::from(it)))?;
    refusal.map_or(Ok(()), |refusal| Err(refusal.into()))
}

/// Checks a store as a single broker's start does, for a command that writes to it from a closed directory.
///
/// # Errors
/// [`HistoryError`].
pub async fn check_closed(
    log: &Log,
    data_dir: &Path,
    store: &Arc<dyn ObjectStore>,
) -> Result<(), HistoryError> {
    let mut config = BrokerConfig::default();
    config.engine.data_dir = data_dir.to_owned();
    check_start(&config, Some(store.clone())).await?;
    Ok(Freshness::new(log, &config, copy(data_dir)?).check(store).await?)
}

async fn refusal(
    config: &BrokerConfig,
    store: &dyn ObjectStore,
    copy: &dyn ObjectStore,
) -> Result<Option<ConfigError>, StoreError> {
    if copy.info(UNFINISHED_RECOVERY).await?.is_some() {
        let rule = "was left incomplete by `thalweg recover`: remove it, and run that command again";
        return Ok(Some(ConfigError::new("engine.data_dir", config.engine.data_dir.display(), rule)));
    }
    if copy.info(UNFINISHED_ACCEPTANCE).await?.is_some() {
        let rule = "was left incomplete by `thalweg tier accept`: run that command again";
        return Ok(Some(ConfigError::new("engine.data_dir", config.engine.data_dir.display(), rule)));
    }
    let has_started_here = copy.get(STORE_URL).await.is_ok_and(|url| url == store.url().as_bytes());
    let rule = if has_started_here || has_manifest(copy).await? {
        return Ok(None);
    } else if has_stateless_broker(store).await? {
        "belongs to a stateless broker: add --stateless, or give this broker its own bucket or prefix"
    } else if has(store, CLAIMS).await? {
        "is the folder of a stateless broker or of diskless topics: give the root of the store"
    } else {
        return Ok(None);
    };
    // A manifest names its owner, which may be this directory or the cluster that it is joining.
    Ok((!has_manifest(store).await?).then(|| ConfigError::new("store.url", store.url(), rule)))
}
