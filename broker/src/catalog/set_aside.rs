//! Keeps what a cluster's metadata may have forgotten.
//!
//! While the metadata log is unbroken, whatever it does not know was deliberately deleted or moved. A rebuilt
//! quorum may instead have lost the record of it. A node that first registers with one therefore starts a
//! *hold*: it keeps its stray replicas and superseded logs, and deletes from the object store only what it
//! has seen deleted.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thalweg::Offset;
use thalweg_cluster::node::{Node, SET_ASIDE_PREFIX};
use thalweg_io::mutex::lock;
use thalweg_io::small_file;
use uuid::Uuid;

use crate::catalog::{Followed, Reconciler};
use crate::settings::of_replica;

const FILE: &str = "set-aside.json";
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The state that [`FILE`] stores. If the file is lost, the hold starts again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Hold {
    /// Identifies the last rebuild that this node has joined.
    rebuilt_from: Option<Offset>,
    is_active: bool,
    /// None until the node knows the time.
    since_ms: Option<i64>,
    partitions: BTreeSet<String>,
}

#[derive(Default)]
pub(crate) struct SetAside(Mutex<State>);

#[derive(Default)]
struct State {
    /// None until the node has registered.
    hold: Option<Hold>,
    is_unsaved: bool,
    is_discarded: bool,
    /// What the metadata log has deleted since this start: topics as their replicas name them, and replicas.
    deleted: BTreeSet<(String, Option<Uuid>)>,
    retired: BTreeSet<String>,
    in_store: BTreeSet<String>,
}

impl State {
    fn may_hold(&self) -> bool {
        self.hold.as_ref().is_none_or(|hold| hold.is_active)
    }

    fn was_deleted(&self, replica: &str) -> bool {
        self.retired.contains(replica)
            || of_replica(replica)
                .is_some_and(|(topic, _, id)| self.deleted.contains(&(topic.to_owned(), id)))
    }
}

/// The partitions on disk that the metadata has no use for.
fn unused(replicas: &Reconciler) -> BTreeSet<String> {
    let names = replicas.log.partitions().into_iter().map(|it| it.name().to_owned());
    names.filter(|name| name.starts_with(SET_ASIDE_PREFIX)).chain(replicas.strays()).collect()
}

impl SetAside {
    /// Notes deliberate deletions. Each start replays those that the metadata log still has.
    pub(crate) fn follow(&self, followed: &Followed) {
        let mut state = lock(&self.0);
        if state.may_hold() {
            state.retired.extend(followed.retired.iter().map(|it| it.name.clone()));
            for topic in &followed.deleted {
                state.deleted.extend([None, Some(topic.id)].map(|id| (topic.name.to_string(), id)));
            }
        }
    }

    /// Deletes the replicas that were moved or deleted while this node was down, and holds the other strays.
    pub(crate) fn registered(&self, node: &Node, replicas: &Reconciler, data_dir: &Path) {
        let stored = small_file::read(data_dir, FILE).ok().and_then(|it| serde_json::from_slice(&it).ok());
        let (stored, unused): (Hold, _) = (stored.unwrap_or_default(), unused(replicas));
        let (rebuilt_from, mut hold) = (node.metadata().rebuilt_from(), stored.clone());
        let is_new_copy =
            |name: &String| name.starts_with(SET_ASIDE_PREFIX) && !stored.partitions.contains(name);
        if rebuilt_from != stored.rebuilt_from || unused.iter().any(is_new_copy) {
            hold = Hold { rebuilt_from, is_active: true, since_ms: None, partitions: unused.clone() };
        }
        let mut state = lock(&self.0);
        hold.partitions.retain(|name| unused.contains(name) && !state.was_deleted(name));
        for name in unused {
            if hold.partitions.contains(&name) {
                report(&name, "on this node");
            } else {
                tracing::info!(replica = name, "deleting a replica that is no longer assigned to this node");
                tokio::spawn(replicas.delete([name]));
            }
        }
        (state.is_unsaved, state.hold) = (hold != stored, Some(hold));
    }

    /// Whether the object store must keep a replica that the metadata does not know.
    pub(crate) fn keeps_in_store(&self, replica: &str) -> bool {
        let mut state = lock(&self.0);
        let keeps = state.may_hold() && !state.was_deleted(replica);
        if keeps && state.hold.is_some() && state.in_store.insert(replica.to_owned()) {
            report(replica, "in the object store");
        }
        keeps
    }

    /// The partitions that this node holds on its disk, and those that it has spared in the object store.
    pub(crate) fn count(&self) -> usize {
        let state = lock(&self.0);
        state.hold.as_ref().map_or(0, |hold| hold.partitions.len()) + state.in_store.len()
    }

    /// Ends the hold early.
    pub(crate) fn discard(&self) {
        lock(&self.0).is_discarded = true;
    }

    /// Stores the hold, and ends it when it is due. Returns when nothing is left to do.
    pub(crate) async fn maintain(&self, node: &Node, replicas: &Reconciler, data_dir: &Path) {
        let (clock, period_ms) = (replicas.log.clock(), node.config().set_aside_ms);
        let Some(mut hold) = lock(&self.0).hold.clone() else { return };
        let mut is_unsaved = lock(&self.0).is_unsaved;
        while hold.is_active || is_unsaved {
            if hold.since_ms.is_none() && clock.expiry_ms() > 0 {
                (hold.since_ms, is_unsaved) = (Some(clock.now_ms()), true);
            }
            let is_due =
                hold.since_ms.is_some_and(|it| clock.expiry_ms() >= it.saturating_add_unsigned(period_ms));
            if hold.is_active && (is_due || lock(&self.0).is_discarded) {
                // A replica may have been assigned to this node again.
                if replicas.delete(&hold.partitions & &unused(replicas)).await.is_ok() {
                    tracing::info!(partitions = hold.partitions.len(), "deleted what was set aside");
                    (hold.is_active, hold.partitions, is_unsaved) = (false, BTreeSet::new(), true);
                    *lock(&self.0) = State { hold: Some(hold.clone()), ..State::default() };
                }
            }
            is_unsaved = is_unsaved && !save(&hold, data_dir).await;
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }
}

fn report(partition: &str, place: &str) {
    tracing::warn!(
        partition,
        "the rebuilt quorum has no use for a partition {place}; it is set aside for cluster.set_aside_ms, or \
         until `thalweg cluster discard-set-aside`"
    );
}

async fn save(hold: &Hold, data_dir: &Path) -> bool {
    let (hold, data_dir) = (hold.clone(), data_dir.to_owned());
    let write = move || small_file::replace(&data_dir, FILE, &serde_json::to_vec(&hold)?);
    matches!(thalweg_remote::internal::threads::spawn_blocking(write).await, Ok(Ok(())))
}

#[test]
fn the_golden_hold_is_read_and_written() {
    let golden = include_str!("../../tests/golden/set-aside.json").trim();
    assert_eq!(serde_json::to_string(&serde_json::from_str::<Hold>(golden).unwrap()).unwrap(), golden);
}
