//! Verifies that a node's object store is the one that its cluster uses. URLs prove nothing: one store may
//! have several, and one URL may lead to different stores on different machines.
//!
//! 1. The metadata log names a *mark*, an empty object with a random name. Another store lacks it.
//! 2. A copy of the store has the mark. So a starting node asks a *witness*, a node whose store is verified,
//!    to create a new object, and looks for that.
//! 3. After a restart of all nodes there is no witness. A node then trusts the URL that it has used before.
//! 4. If no node has such a URL, and most voters confirm that, one of them records a new mark. That shuts
//!    out the previous location. After `tier begin` on most voters, the store may also lack the old mark.
//!
//! Without a witness, [`copies`] also checks that neither the store nor the directories are older copies.
//!
//! Marks are never deleted, because metadata from a backup names an earlier one. If the store loses the mark,
//! a node that has seen it at this URL creates it again, provided that the store has the node's manifest.

mod copies;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thalweg::Log;
use thalweg_cluster::image::NodeId;
use thalweg_cluster::node::{Admission, Proposal, Record};
use thalweg_io::mutex::lock;
use thalweg_remote::internal::threads::spawn_blocking;
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::modes::StorageMode;
use thalweg_remote::store::{ObjectStore, StoreError};
use thalweg_remote::tier::{StartError, Tier, TierError};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use super::review::Terms;
use crate::config::BrokerConfig;
use crate::metadata::{Change, LOG_STARTS, partition_record_key, terms};
use crate::node::roles::Led;
use crate::planted::{Planted, planted};
use crate::recovery::partitions_in;
use crate::tiering::{
    BEGUN, Freshness, GatedStore, History, HistoryError, LastStore, Places, Verdict, clear_copy,
    copied_store, open_raw_store,
};
use crate::topology::PeerRequest;

const ASK_TIMEOUT: Duration = Duration::from_secs(1);
const WITNESS_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(500);
const POLL_WHILE_PENDING: Duration = Duration::from_millis(100);
const RECHECK_WRONG_EVERY: Duration = Duration::from_secs(10);
const RECHECK_EVERY: Duration = Duration::from_secs(60);
const REMEDY: &str = "Check store.url and its mount. Only if the cluster's store is lost permanently or was \
    replaced, stop this node and run `thalweg tier begin` (step 2 of \"Replace a cluster's store\" in \
    docs/operate/recovery.md), which gives up the records in that store. To go on with an older copy of \
    the store, stop all nodes and run `thalweg tier accept` on each";

/// The response is the node's [`Standing`], or none if its store is wrong or has failed.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    Standing,
    CreateProof(Uuid),
    DeleteProof(Uuid),
    /// The response is a [`copies::Report`]. Releases before 0.2.0 give none.
    Report,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Standing {
    /// It has given up its store with `tier begin`.
    Replacing,
    /// Its directory or its URL is new.
    Moved,
    /// It has used its URL before.
    Known,
    Verified,
}

enum Testimony {
    Confirmed,
    DeniedBy(NodeId),
    /// The standing of each node that has responded.
    NoWitness(BTreeMap<NodeId, Standing>),
}

pub(in crate::node) struct StoreCheck {
    admission: Admission,
    /// A client of its own, which the verdict does not hold up.
    store: Arc<dyn ObjectStore>,
    visibility_delay: Duration,
    data_dir: PathBuf,
    last: Mutex<LastStore>,
    verdict: watch::Sender<Verdict>,
    /// If not, the node's own directory has disproved the store, and the verdict is final.
    has_started: bool,
    tier: Weak<Tier>,
    freshness: Arc<Freshness>,
    /// Since when this node has waited for the reports of all members.
    asked_at: OnceLock<Instant>,
    is_calling_roll: AtomicBool,
}

/// Starts tiered storage behind a gate that the check opens. Both are none without `store.url`.
pub(in crate::node) async fn open_store(
    admission: &Admission,
    log: &Log,
    config: &BrokerConfig,
    roles: Arc<Led>,
) -> Result<(Option<Arc<StoreCheck>>, Option<Arc<History>>), HistoryError> {
    let Some((Places { store, copy }, raw)) = Places::open(config)?.zip(open_raw_store(config)?) else {
        return Ok((None, None));
    };
    let mut check = StoreCheck {
        admission: admission.clone(),
        verdict: watch::Sender::new(Verdict::Pending(format!("{} has not responded yet", store.url()))),
        store,
        visibility_delay: Duration::from_millis(config.store.requests.visibility_delay_ms),
        data_dir: config.engine.data_dir.clone(),
        last: Mutex::default(),
        has_started: false,
        tier: Weak::new(),
        freshness: Freshness::new(log, config, copy.clone()),
        asked_at: OnceLock::new(),
        is_calling_roll: AtomicBool::new(false),
    };
    let mut refusal = check.recall(&*copy).await.map_err(TierError::from)?;
    let mut tiering = None;
    if refusal.is_none() {
        roles.store.get_or_init(|| check.verdict.subscribe());
        let gated = Arc::new(GatedStore { store: raw, verdict: check.verdict.subscribe() });
        match History::start_shared(
            log,
            config,
            gated,
            (admission.node().founder(), roles),
            check.freshness.clone(),
        )
        .await
        {
            Ok(started) => {
                (check.tier, check.has_started) = (Arc::downgrade(started.tier()), true);
                tiering = Some(started);
            }
            Err(HistoryError::Start(StartError::Tier(TierError::Behind { found, copied, .. }))) => {
                let why = format!(
                    "its manifest is at version {found}, and this node has seen {copied}. If it is the right \
                     store, restore the missing objects in catalog/, or let a running node write them again, \
                     and restart this node"
                );
                refusal = Some(check.wrong(&why));
            }
            Err(error) => return Err(error),
        }
    }
    refusal.into_iter().for_each(|verdict| drop(check.verdict.send_replace(verdict)));
    Ok((Some(Arc::new(check)), tiering))
}

fn proof_name(id: Uuid) -> String {
    format!("trial/{}", id.simple())
}

impl StoreCheck {
    pub(super) fn verdict(&self) -> Verdict {
        self.verdict.borrow().clone()
    }

    /// Whether this directory was last admitted with the same URL.
    pub(super) fn is_known(&self) -> bool {
        lock(&self.last).url.as_deref() == Some(self.store.url())
    }

    /// Whether the node is finding out if it is a clone. It must not serve meanwhile.
    pub(super) fn is_calling_roll(&self) -> bool {
        self.is_calling_roll.load(Ordering::Acquire)
    }

    pub(super) fn url_checksum(&self) -> Option<u32> {
        self.has_started.then(|| crc32c::crc32c(self.store.url().as_bytes()))
    }

    fn standing(&self) -> Option<Standing> {
        match self.verdict() {
            Verdict::Wrong(_) => None,
            Verdict::Verified => Some(Standing::Verified),
            _ if self.is_known() => Some(Standing::Known),
            _ if lock(&self.last).replaces.is_some() => Some(Standing::Replacing),
            _ => Some(Standing::Moved),
        }
    }

    fn wrong(&self, why: &str) -> Verdict {
        Verdict::Wrong(format!(
            "{} is not the store that this cluster has used: {why}. {REMEDY}",
            self.store.url()
        ))
    }

    fn lacks(&self, mark: &str) -> Verdict {
        self.wrong(&format!(
            "it lacks the object {mark}. If it is the right store and has lost only that object, create an \
             empty object of that name"
        ))
    }

    /// Loads what the directory knows of its store, and refuses another before its manifest is read.
    async fn recall(&self, copy: &dyn ObjectStore) -> Result<Option<Verdict>, StoreError> {
        let (copied, stored) = (copied_store(copy).await?, LastStore::read(&self.data_dir));
        let last =
            stored.clone().unwrap_or_else(|| LastStore { url: copied.clone(), ..LastStore::default() });
        match stored {
            Some(stored) => *lock(&self.last) = stored,
            None => self.remember(last.clone()).await,
        }
        // The copy is from a start with a store that was refused.
        if copied != last.url && copied.is_some_and(|url| url != self.store.url()) {
            clear_copy(copy).await?;
        }
        let Some(mark) = last.mark.filter(|_| !self.is_known()) else { return Ok(None) };
        Ok(self.store.info(&mark).await?.is_none().then(|| self.lacks(&mark)))
    }

    /// A full disk must not keep the node from its store, which is what frees space.
    async fn remember(&self, last: LastStore) {
        lock(&self.last).clone_from(&last);
        let data_dir = self.data_dir.clone();
        if let Ok(Err(error)) = spawn_blocking(move || last.save(&data_dir)).await {
            tracing::warn!(%error, "cannot record the node's object store in its data directory");
        }
    }

    /// Keeps the verdict current.
    pub(super) async fn run(&self) -> ! {
        if !self.has_started {
            std::future::pending::<()>().await;
        }
        let (mut checked, mut due) = (None, Instant::now());
        loop {
            let recorded: (Option<String>, Option<bool>) = {
                let metadata = self.admission.node().metadata();
                (metadata.get(terms::STORE_MARK), metadata.get(terms::HAS_STORE))
            };
            if checked.as_ref() != Some(&recorded) || Instant::now() >= due {
                let verdict = match &recorded {
                    _ if planted(Planted::AnyStoreAdmitted) => self.accept(None).await,
                    (Some(mark), _) => self.check(mark).await,
                    (None, has_store) => self.check_unmarked(*has_store).await,
                };
                let pause = self.publish(verdict.unwrap_or_else(|error| Verdict::Pending(error.to_string())));
                (checked, due) = (Some(recorded), Instant::now() + pause);
            }
            let is_pending = matches!(self.verdict(), Verdict::Pending(_));
            sleep(if is_pending { POLL_WHILE_PENDING } else { POLL_EVERY }).await;
        }
    }

    /// Returns the time until the next check. One without a result leaves an earlier result in force.
    fn publish(&self, verdict: Verdict) -> Duration {
        let pause = match verdict {
            Verdict::Pending(_) if self.standing().is_none_or(|it| it == Standing::Verified) => {
                return ASK_TIMEOUT;
            }
            Verdict::Pending(_) => POLL_EVERY,
            Verdict::Wrong(_) => RECHECK_WRONG_EVERY,
            Verdict::Unused | Verdict::Verified => RECHECK_EVERY,
        };
        self.verdict.send_replace(verdict);
        pause
    }

    /// The first mark goes to the URL that most members have, so that one mistyped URL cannot get it.
    async fn check_unmarked(&self, has_store: Option<bool>) -> Result<Verdict, StoreError> {
        let terms = Terms::read(&self.admission);
        let urls = Vec::from_iter(terms.members.iter().filter_map(|id| terms.declaration(*id)?.store));
        let votes = |url: Option<u32>| urls.iter().filter(|it| Some(**it) == url).count();
        if let Some(refusal) = self.refuse_copies().await? {
            return Ok(refusal);
        }
        match has_store {
            Some(true) if urls.iter().all(|url| votes(Some(*url)) <= votes(self.url_checksum())) => {
                self.record_mark(None, Vec::new()).await
            }
            Some(true) if !self.is_known() => {
                Ok(Verdict::Pending("the members with the most common store.url have yet to mark it".into()))
            }
            Some(false) if !self.is_known() => Ok(Verdict::Unused),
            _ => self.accept(None).await,
        }
    }

    async fn check(&self, mark: &str) -> Result<Verdict, StoreError> {
        if !self.has(mark).await? && !self.restore_mark(mark).await? {
            let replaces = lock(&self.last).replaces.clone();
            return match replaces {
                Some(replaced) if self.has(BEGUN).await? => self.replace(mark, &replaced).await,
                _ => Ok(self.lacks(mark)),
            };
        } else if self.verdict() == Verdict::Verified {
            return self.accept(Some(mark)).await;
        }
        let testimony = self.ask_witnesses().await?;
        if matches!(testimony, Testimony::NoWitness(_))
            && let Some(refusal) = self.refuse_copies().await?
        {
            return Ok(refusal);
        }
        match testimony {
            Testimony::Confirmed => {
                self.follow_witness().await?;
                self.accept(Some(mark)).await
            }
            Testimony::DeniedBy(witness) => {
                if self.is_known() {
                    self.remember(LastStore { mark: Some(mark.to_owned()), ..LastStore::default() }).await;
                }
                Ok(self.wrong(&format!(
                    "it is a copy, and lacks an object that node {witness} has just created"
                )))
            }
            Testimony::NoWitness(_) if self.is_known() => self.accept(Some(mark)).await,
            Testimony::NoWitness(all) if self.is_agreed(&all, Standing::Moved) => {
                self.record_mark(Some(mark), Vec::new()).await
            }
            Testimony::NoWitness(_) => Ok(Verdict::Pending(format!(
                "{} is new to this node, and no node that reaches the cluster's store has confirmed it",
                self.store.url()
            ))),
        }
    }

    /// Creates the mark again, if all else shows that the store is the one in which this node has seen it.
    async fn restore_mark(&self, mark: &str) -> Result<bool, StoreError> {
        let has_seen = self.is_known() && lock(&self.last).mark.as_deref() == Some(mark);
        let Some(tier) = self.tier.upgrade().filter(|_| has_seen) else { return Ok(false) };
        let has_manifest = tier.has_manifest_in(&*self.store).await?;
        drop(tier);
        if !has_manifest || matches!(self.ask_witnesses().await?, Testimony::DeniedBy(_)) {
            return Ok(false);
        }
        tracing::warn!(object = mark, "the store has lost the cluster's mark; writing it again");
        self.store.create(mark, Bytes::new()).await.map(|_| true)
    }

    /// Makes a store that `tier begin` has prepared the cluster's, if most voters have given up the old one.
    async fn replace(&self, mark: &str, replaced: &str) -> Result<Verdict, StoreError> {
        let all: Vec<_> = self.standings().collect().await;
        if replaced != mark || !self.is_agreed(&all.into_iter().flatten().collect(), Standing::Replacing) {
            return Ok(Verdict::Pending(format!(
                "the cluster has not given up its store for {}. Restore this node's store.url. Only if that \
                 store is lost permanently, stop all nodes, and run `thalweg tier begin` on each (steps 1 \
                 and 2 of \"Replace a cluster's store\" in docs/operate/recovery.md)",
                self.store.url()
            )));
        }
        // Diskless partitions start at offset 0 again, and an earlier DeleteRecords would hide new records.
        let trims = {
            let metadata = self.admission.node().metadata();
            let diskless = partitions_in(&metadata, StorageMode::Diskless).into_iter();
            let keys = diskless.map(|(key, _)| partition_record_key(LOG_STARTS, key));
            keys.filter(|key| metadata.values.contains_key(key)).map(|key| Record::new(key, None)).collect()
        };
        self.record_mark(Some(mark), trims).await
    }

    /// Whether no node holds on to the previous store, and most voters have left it as far as `wanted`.
    fn is_agreed(&self, all: &BTreeMap<NodeId, Standing>, wanted: Standing) -> bool {
        let (voters, own) = (self.admission.voters(), self.admission.node().id());
        let agrees = |id: &NodeId| all.get(id).is_some_and(|standing| *standing <= wanted);
        agrees(&own)
            && all.values().all(|standing| *standing < Standing::Known)
            && 2 * voters.iter().filter(|id| agrees(id)).count() > voters.len()
    }

    async fn record_mark(
        &self,
        before: Option<&str>,
        mut records: Vec<Record>,
    ) -> Result<Verdict, StoreError> {
        let mark = format!("identity/{}", Uuid::new_v4().simple());
        self.store.create(&mark, Bytes::new()).await?;
        records.push(Change::put(terms::STORE_MARK, &mark).into());
        let mut proposal = Proposal::of_records(records);
        let expected = before.and_then(|before| Change::put(terms::STORE_MARK, &before).value);
        proposal.expected.push((terms::STORE_MARK.to_owned(), expected));
        // A repeated proposal conflicts with itself, so only the metadata tells who has won.
        let is_decided = self.admission.commit(&proposal).await.is_ok();
        let recorded = self.admission.node().metadata().get::<String>(terms::STORE_MARK);
        if recorded.as_ref() == Some(&mark) {
            return self.accept(Some(&mark)).await;
        } else if is_decided {
            self.store.delete(&mark).await?;
        }
        Ok(Verdict::Pending("the cluster has not recorded its store yet".into()))
    }

    async fn accept(&self, mark: Option<&str>) -> Result<Verdict, StoreError> {
        let url = self.store.url();
        let last = LastStore { url: Some(url.to_owned()), mark: mark.map(str::to_owned), replaces: None };
        if last != *lock(&self.last) {
            self.remember(last).await;
        }
        if self.verdict() == Verdict::Verified || self.store.enforces_conditional_create().await? {
            self.record_start().await;
            return Ok(Verdict::Verified);
        }
        Ok(Verdict::Wrong(format!(
            "{url} let two writers create the same object, so its conditional create is missing or not \
             atomic. Use another store, or upgrade this one and delete its object trial/refused"
        )))
    }

    async fn has(&self, name: &str) -> Result<bool, StoreError> {
        if self.store.info(name).await?.is_some() {
            return Ok(true);
        }
        sleep(self.visibility_delay).await;
        Ok(self.store.info(name).await?.is_some())
    }

    /// Those of all members, this one included, as they arrive.
    fn standings(&self) -> FuturesUnordered<impl Future<Output = Option<(NodeId, Standing)>>> {
        let ask = |id| async move { Some((id, self.ask(id, Request::Standing, ASK_TIMEOUT).await?)) };
        self.admission.node().members().into_keys().map(ask).collect()
    }

    async fn ask_witnesses(&self) -> Result<Testimony, StoreError> {
        let (mut standings, mut all) = (self.standings(), BTreeMap::new());
        while let Some(response) = standings.next().await {
            all.extend(response);
            let (Some((witness, Standing::Verified)), id) = (response, Uuid::new_v4()) else { continue };
            let is_other = witness != self.admission.node().id();
            if is_other && self.ask(witness, Request::CreateProof(id), WITNESS_TIMEOUT).await.is_some() {
                let has_proof = self.has(&proof_name(id)).await;
                self.ask(witness, Request::DeleteProof(id), ASK_TIMEOUT).await;
                return Ok(if has_proof? { Testimony::Confirmed } else { Testimony::DeniedBy(witness) });
            }
        }
        Ok(Testimony::NoWitness(all))
    }

    async fn ask(&self, node: NodeId, request: Request, limit: Duration) -> Option<Standing> {
        self.request(node, request, limit).await
    }

    async fn request<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: Request,
        limit: Duration,
    ) -> Option<T> {
        let request = [PeerRequest::StoreCheck.tag().to_vec(), serde_json::to_vec(&request).ok()?].concat();
        let response = timeout(limit, self.admission.node().request(node, request.into())).await.ok()??;
        serde_json::from_slice(&response).ok()
    }

    pub(in crate::node) async fn respond(&self, request: &[u8]) -> Option<Bytes> {
        let request = serde_json::from_slice(request.strip_prefix(&PeerRequest::StoreCheck.tag())?).ok()?;
        if matches!(request, Request::Report) {
            return serde_json::to_vec(&self.report().await?).ok().map(Bytes::from);
        }
        let standing = self.standing()?;
        match request {
            Request::Standing | Request::Report => {}
            _ if standing != Standing::Verified => return None,
            Request::CreateProof(id) => {
                timeout(WITNESS_TIMEOUT, self.store.create(&proof_name(id), Bytes::new()))
                    .await
                    .ok()?
                    .ok()?;
            }
            Request::DeleteProof(id) => self.store.delete(&proof_name(id)).await.ok()?,
        }
        serde_json::to_vec(&standing).ok().map(Bytes::from)
    }
}
