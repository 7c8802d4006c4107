//! `thalweg tier accept`: goes on with an older copy of the data directory or of its store.
//!
//! A single broker's partitions and its metadata log each continue from the side that has more. The steps of
//! a recovery then make one state of them. The metadata of local topics is saved first, because the store's
//! may lack them. While it is saved the broker does not start, and the command can be repeated.
//!
//! A node of a cluster only gives up its store, as with `tier begin`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;
use thalweg::{Log, Offset};
use thalweg_cluster::node::{Metadata, founder_of, is_node};
use thalweg_remote::internal::modes::Positions;
use thalweg_remote::internal::tier::{Starts, read_catalog_root};
use thalweg_remote::modes::StorageMode;
use thalweg_remote::store::{ObjectStore, StoreError};
use thalweg_remote::tier::{self, Held, TierError};

use crate::catalog::{KEYS, TopicRecord};
use crate::config::ConfigError;
use crate::metadata::{Change, Found, Journal, JournalError, PARTITION, commit_all, terms};
use crate::recovery::RecoveryError;
use crate::recovery::bucket::{settle, start_tier};
use crate::recovery::journals::Journals;
use crate::recovery::new_store::give_up_store;
use crate::settings::{name_in_engine, of_replica};
use crate::tiering::{self, HistoryError, UNFINISHED_ACCEPTANCE, forget_run, roll_call};

/// For each local topic, its keys in the metadata log with their values.
type LocalTopics = BTreeMap<String, BTreeMap<String, String>>;

/// A partition that may have lost its newest records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Continued {
    /// The topic and the partition's index.
    pub partition: String,
    /// The next offset. Any records that it had from there on are lost.
    pub offset: i64,
}

enum Steps {
    Single(Box<tier::Acceptance>),
    Node(Metadata),
}

/// The plan to go on with a data directory and a store, of which one is an older copy.
pub struct Acceptance {
    /// Whether another copy of the directory has used the store since.
    pub is_directory_older: bool,
    /// Whether the store lacks something that the directory has committed.
    pub is_store_older: bool,
    /// The records of tiered and hybrid partitions that are known to be lost.
    pub lost: Vec<Held>,
    log: Log,
    data_dir: PathBuf,
    store: Arc<dyn ObjectStore>,
    copy: Arc<dyn ObjectStore>,
    steps: Steps,
}

fn failed(error: StoreError) -> HistoryError {
    HistoryError::Tier(error.into())
}

fn unusable(data_dir: &Path, reason: impl ToString) -> HistoryError {
    ConfigError::new("engine.data_dir", data_dir.display(), reason.to_string()).into()
}

fn shown(replica: &str) -> String {
    of_replica(replica).map_or_else(|| replica.to_owned(), |(topic, index, _)| format!("{topic}/{index}"))
}

impl Acceptance {
    /// Compares the closed directory of `log` with `store`, which should retry its requests. It takes some
    /// seconds to find out that no broker runs there.
    ///
    /// # Errors
    /// [`RecoveryError`], also if the store is in use, is empty or has another owner.
    pub async fn plan(
        log: &Log,
        data_dir: &Path,
        store: Arc<dyn ObjectStore>,
    ) -> Result<Acceptance, RecoveryError> {
        let copy = tiering::copy(data_dir)?;
        let is_stale = match Positions::read(data_dir).await.check(&store).await {
            Err(TierError::StaleStore { .. }) => true,
            checked => checked.map(|()| false).map_err(HistoryError::from)?,
        };
        let (is_directory_older, is_store_older, mut lost, steps) = if is_node(data_dir) {
            let (metadata, lost) = plan_for_node(log, data_dir, &*store, &copy).await?;
            (false, true, lost, Steps::Node(metadata))
        } else if !store.list("identity/", "", 1).await.map_err(failed)?.is_empty() {
            let rule = "has become the store of a cluster: give this directory a copy from before \
                        `cluster init`, or run `thalweg recover`";
            return Err(HistoryError::from(ConfigError::new("store.url", store.url(), rule)).into());
        } else {
            let plan = Box::new(tier::Acceptance::plan(log, store.clone(), copy.clone()).await?);
            let lost = Vec::from_iter(plan.lost().iter().filter(|it| it.partition != PARTITION).cloned());
            (plan.is_directory_older(), plan.is_store_older() || is_stale, lost, Steps::Single(plan))
        };
        if roll_call::is_in_use(&*store).await.map_err(failed)? {
            return Err(HistoryError::from(TierError::InUse { store: store.url().to_owned() }).into());
        }
        lost.iter_mut().for_each(|held| held.partition = shown(&held.partition));
        let (log, data_dir) = (log.clone(), data_dir.to_owned());
        Ok(Acceptance { is_directory_older, is_store_older, lost, log, data_dir, store, copy, steps })
    }

    /// Carries the plan out. For a single broker, it returns the partitions that may have lost records.
    ///
    /// # Errors
    /// [`RecoveryError`]. Make a new plan, and apply that.
    pub async fn apply(self) -> Result<Vec<Continued>, RecoveryError> {
        let Acceptance { is_directory_older, is_store_older, log, data_dir, store, copy, steps, .. } = self;
        let plan = match steps {
            Steps::Single(plan) => plan,
            Steps::Node(metadata) => {
                give_up_store(&data_dir, &metadata, &*store).await?;
                // The cluster records a new mark, which shuts out the newer store.
                if let Some(mark) = metadata.get::<String>(terms::STORE_MARK) {
                    store.delete(&mark).await.map_err(failed)?;
                }
                return Ok(Vec::new());
            }
        };
        let local = save_local_topics(&log, &*copy).await?;
        plan.apply().await?;
        Positions::forget(&data_dir).map_err(|error| unusable(&data_dir, error))?;
        let mut ends = reconcile(&log, store, copy.clone(), local).await?;
        forget_run(&*copy).await.map_err(failed)?;
        copy.delete(UNFINISHED_ACCEPTANCE).await.map_err(failed)?;
        // A hybrid partition is whole on the newer side, whichever that is.
        ends.retain(|(_, mode, _)| {
            *mode == StorageMode::Local && is_directory_older
                || *mode == StorageMode::Diskless && is_store_older
        });
        Ok(ends.into_iter().map(|(name, _, offset)| Continued { partition: shown(&name), offset }).collect())
    }
}

/// Returns the node's metadata, and the records that it knows of and that neither it nor the store has.
async fn plan_for_node(
    log: &Log,
    data_dir: &Path,
    store: &dyn ObjectStore,
    copy: &Arc<dyn ObjectStore>,
) -> Result<(Metadata, Vec<Held>), HistoryError> {
    let founder = founder_of(data_dir).map_err(|error| unusable(data_dir, error))?;
    let metadata = Metadata::read(log).map_err(|error| unusable(data_dir, error))?;
    let (root, known) = (read_catalog_root(store).await?, read_catalog_root(&**copy).await?);
    if root.number == 0 || root.owner != founder {
        let rule =
            "is no copy of this cluster's store. To go on with an empty store, run `thalweg tier begin`";
        return Err(ConfigError::new("store.url", store.url(), rule).into());
    }
    if let Err(TierError::Superseded { .. }) = Starts::new(copy.clone(), log.identity()).check(store).await {
        let rule = "is an older copy of a node: start it beside its running cluster, or give it to \
                    `thalweg cluster restore`";
        return Err(unusable(data_dir, rule));
    }
    let stored = BTreeMap::from_iter(root.partitions.values().map(|it| (&it.meta.name, it.end())));
    let mut lost = Vec::new();
    for entry in known.partitions.values().filter(|it| of_replica(&it.meta.name).is_some()) {
        let Ok(replica) = log.partition(&entry.meta.name) else { continue };
        let Some(info) = replica.describe().await else { continue };
        // A log has no holes, so it starts after any offsets that the store lacks.
        if info.local_start > stored.get(&entry.meta.name).copied().unwrap_or(Offset(0)).max(entry.meta.start)
        {
            lost.push(Held { partition: info.name, from: entry.meta.start, to: info.local_start });
        }
    }
    Ok((metadata, lost))
}

/// Returns those that an interrupted attempt has saved, if there was one.
async fn save_local_topics(log: &Log, copy: &dyn ObjectStore) -> Result<LocalTopics, HistoryError> {
    if copy.info(UNFINISHED_ACCEPTANCE).await.map_err(failed)?.is_some() {
        let saved = serde_json::from_slice(&copy.get(UNFINISHED_ACCEPTANCE).await.map_err(failed)?);
        let key = UNFINISHED_ACCEPTANCE.to_owned();
        return Ok(saved.map_err(|error| JournalError::Malformed { key, reason: error.to_string() })?);
    }
    let mut found =
        if log.partition(PARTITION).is_ok() { Journal::load(log).await?.1 } else { Found::default() };
    let mut topics = found.read::<TopicRecord>(KEYS)?;
    topics.retain(|(_, topic)| !topic.in_store);
    let by_id = BTreeMap::from_iter(topics.iter().map(|(name, topic)| (topic.id.to_string(), name)));
    let mut local = LocalTopics::from_iter(topics.iter().map(|(name, _)| (name.clone(), BTreeMap::new())));
    for Change { key, value } in found.take_where(|_| true) {
        let name = key.strip_prefix(KEYS).or_else(|| Some(by_id.get(key.split('/').nth(1)?)?.as_str()));
        if let Some(keys) = name.and_then(|name| local.get_mut(name)) {
            keys.insert(key.clone(), String::from_utf8_lossy(&value.unwrap_or_default()).into_owned());
        }
    }
    let saved = serde_json::to_vec(&local).expect("strings serialize to JSON");
    copy.create(UNFINISHED_ACCEPTANCE, saved.into()).await.map_err(failed)?;
    Ok(local)
}

/// Puts back the local topics that the metadata lacks, and runs the steps of a recovery.
async fn reconcile(
    log: &Log,
    store: Arc<dyn ObjectStore>,
    copy: Arc<dyn ObjectStore>,
    local: LocalTopics,
) -> Result<Vec<(String, StorageMode, i64)>, HistoryError> {
    if !Journals::exist(log) {
        return Ok(Vec::new());
    }
    let tier = start_tier(log, store.clone(), copy).await?;
    let mut journals = Journals::read(log, (&*store, &tier)).await?;
    let present = BTreeMap::<_, TopicRecord>::from_iter(journals.values(PARTITION).read(KEYS)?);
    let mut restored = Vec::new();
    for (name, keys) in local {
        let keys = keys.into_iter().map(|(key, value)| Change { key, value: Some(value.into()) });
        let mut keys = Found::from_iter(keys);
        let id = keys.read::<TopicRecord>(KEYS)?.pop().map(|(_, topic)| topic.id);
        // A later topic of the same name replaces only a tiered one.
        let is_kept = match (present.get(&name), log.partition(&name_in_engine(&name, 0))) {
            (None, first) => first.is_ok(),
            (Some(other), Ok(first)) if Some(other.id) != id => {
                let is_kept = first.describe().await.is_some_and(|info| !info.config.tiered);
                let kept = if is_kept { "the directory's" } else { "the store's" };
                tracing::warn!(topic = name, "two different topics have this name; keeping only {kept}");
                is_kept
            }
            (Some(_), _) => false,
        };
        restored.extend(keys.take_where(|_| is_kept));
    }
    journals.add_metadata(restored)?;
    let (wanted, decisions) = (journals.partitions(&tier).await?, journals.decisions()?);
    for local in wanted.iter().filter(|it| it.in_store.is_none()) {
        // A copy from another mode was written as a replica.
        if let Some(replica) = log.partition(&local.name).ok().and_then(|it| it.as_replica()) {
            commit_all(&replica).await;
        }
    }
    Ok(settle(log, (store, tier), journals, wanted, decisions).await?.ends)
}
