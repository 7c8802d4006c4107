//! A program's claim to its store. It decides whether tiered partitions take changes while the tier runs.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg::Log;
use thalweg::internal::LogExt;
use thalweg_io::mutex::lock;
use tokio::sync::Notify;

use super::requests::Deadlines;
use crate::store::{ObjectStore, StoreError};

const RELEASING: &str = "a recovery in another data directory is taking the object store over, so this one \
    has stopped its changes to tiered partitions. It goes on if that recovery is cancelled";

/// What the store has shown about a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The store has passed all checks, and has recorded this opening.
    Accepted,
    /// The store holds another log, or is newer than the directory.
    Rejected,
}

/// Records a verdict in the data directory, and returns why the directory must refuse changes.
pub(crate) type Recorder = Box<dyn Fn(Verdict) -> Option<Arc<str>> + Send + Sync>;

struct Refusals {
    not_owner: Option<Arc<str>>,
    is_releasing: bool,
}

/// A data directory's claim to a store. Its tier starts whatever the state of that store is.
pub struct Claim {
    pub(crate) log: Log,
    /// Whether the store has passed the trial of conditional create for this directory.
    pub(crate) is_tried: bool,
    /// How long the opening may wait for the store.
    pub(crate) wait: Duration,
    /// Notified when a check of the manifest has found a recovery's request.
    pub(crate) request_seen: Arc<Notify>,
    recorder: Recorder,
    refusals: Mutex<Refusals>,
    deadlines: tokio::sync::Mutex<Deadlines>,
}

impl Claim {
    pub(crate) fn new(log: &Log, is_tried: bool, wait: Duration, recorder: Recorder) -> Claim {
        Claim {
            log: log.clone(),
            is_tried,
            wait,
            request_seen: Arc::default(),
            recorder,
            refusals: Mutex::new(Refusals { not_owner: log.tiered_refusal(), is_releasing: false }),
            deadlines: tokio::sync::Mutex::default(),
        }
    }

    fn change(&self, change: impl FnOnce(&mut Refusals)) {
        let mut refusals = lock(&self.refusals);
        change(&mut refusals);
        let releasing = refusals.is_releasing.then(|| RELEASING.into());
        self.log.refuse_tiered_changes(refusals.not_owner.clone().or(releasing));
    }

    pub(crate) fn record(&self, verdict: Verdict) {
        self.change(|refusals| refusals.not_owner = (self.recorder)(verdict));
    }

    /// Stops the changes to tiered partitions for a recovery, or lets them go on.
    pub(crate) fn set_releasing(&self, is_releasing: bool) {
        self.change(|refusals| refusals.is_releasing = is_releasing);
    }

    pub(crate) fn is_releasing(&self) -> bool {
        lock(&self.refusals).is_releasing
    }

    /// Whether a recovery is waiting for this directory.
    pub(crate) async fn is_asked(&self, store: &dyn ObjectStore) -> Result<bool, StoreError> {
        self.deadlines.lock().await.is_asked(store, self.log.identity()).await
    }
}
