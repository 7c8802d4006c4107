//! openraft's state machine on a [`Storage`].

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use thalweg_io::mutex::lock;

use crate::backlog::CATCH_UP_BYTES_MAX;
use crate::encoding::encode;
use crate::openraft::blocking;
use crate::openraft::transfers::Transfers;
use crate::openraft::types::{TypeConfig, to_meta, to_stored};
use crate::{Application, Applied, GroupLog, Result, Snapshot, Storage};

/// The most that one transaction of the application takes.
const BATCH_ENTRIES: usize = 1024;
const BATCH_BYTES: u64 = 4 << 20;
const CHECK_TRANSFERS_EVERY: Duration = Duration::from_millis(100);

type Boxed = Storage<Box<dyn Application>>;

/// openraft's state machine. For queries, keep a clone of the application before you hand it over.
#[derive(Clone)]
pub struct StateMachine {
    storage: Arc<Mutex<Boxed>>,
    pub(super) transfers: Transfers,
}

/// Takes snapshots for openraft, while it continues to apply entries.
pub struct SnapshotBuilder(StateMachine);

pub(super) fn with_meta(snapshot: Snapshot) -> Result<SnapshotOf<TypeConfig, Snapshot>> {
    Ok(SnapshotOf::<TypeConfig, Snapshot> { meta: to_meta(Some(snapshot.applied()))?, snapshot })
}

impl StateMachine {
    /// Applies openraft's entries to `storage`, whose log must be that of the node's
    /// [`LogStore`](super::LogStore).
    pub fn new(storage: Storage<impl Application>) -> StateMachine {
        StateMachine { storage: Arc::new(Mutex::new(storage.boxed())), transfers: Transfers::default() }
    }

    async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Boxed) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let storage = self.storage.clone();
        blocking(move || work(&mut lock(&storage))).await
    }

    /// Waits until no snapshot is in transit, or the entries after `index` exceed their bound. Returns
    /// whether it has waited.
    async fn wait_for_transfers(&self, index: u64) -> Result<bool> {
        let mut has_waited = false;
        while self.transfers.is_any_running() {
            if self.with(move |storage| Ok(storage.backlog.bytes_after(index))).await? > CATCH_UP_BYTES_MAX {
                tracing::warn!(
                    limit = CATCH_UP_BYTES_MAX,
                    "a Raft follower is too far behind, and needs a new snapshot; if this repeats, raise \
                     max_in_snapshot_log_to_keep"
                );
                break;
            }
            has_waited = true;
            tokio::time::sleep(CHECK_TRANSFERS_EVERY).await;
        }
        if has_waited {
            // Give openraft time to start streaming the entries, which then keeps them.
            tokio::time::sleep(CHECK_TRANSFERS_EVERY).await;
        }
        Ok(has_waited)
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Snapshot;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<TypeConfig>>, StoredMembershipOf<TypeConfig>)> {
        let meta = self.with(|storage| to_meta(storage.applied())).await?;
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut stream: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let mut has_more = true;
        while has_more {
            let (mut entries, mut responders, mut bytes, mut membership) = (Vec::new(), Vec::new(), 0, None);
            while entries.len() < BATCH_ENTRIES && bytes < BATCH_BYTES {
                let Some((entry, responder)) = stream.next().await.transpose()? else {
                    has_more = false;
                    break;
                };
                if let EntryPayload::Membership(members) = &entry.payload {
                    let stored = StoredMembershipOf::<TypeConfig>::new(Some(entry.log_id), members.clone());
                    membership = Some(encode(&stored));
                }
                let entry = to_stored(entry);
                bytes += entry.size();
                entries.push(entry);
                responders.push(responder);
            }
            let responses = self.with(move |storage| storage.apply_unchecked(&entries, membership)).await?;
            for (responder, response) in responders.into_iter().zip(responses) {
                responder.into_iter().for_each(|responder| responder.send(response.clone()));
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder(self.clone())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig>,
        snapshot: Snapshot,
    ) -> io::Result<()> {
        if meta.last_log_id.is_none() {
            return Ok(());
        }
        Ok(self.with(move |storage| storage.install_snapshot(&snapshot)).await?)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, Snapshot>>> {
        // After a crash the machine may be ahead of the log. openraft then purges past the snapshot, and
        // builds a new one only if it finds none.
        let current =
            |log: &GroupLog| log.snapshot().filter(|it| it.applied().index + 1 >= log.first_index());
        Ok(self.with(move |storage| current(storage.log()).map(with_meta).transpose()).await?)
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = Snapshot;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, Snapshot>> {
        let previous =
            self.0.with(|storage| Ok(storage.log().snapshot().map(|it| it.applied().index))).await?;
        let start =
            |storage: &mut Boxed| storage.applied().is_some().then(|| storage.start_snapshot()).transpose();
        while let Some(task) = self.0.with(start).await? {
            let snapshot = blocking(move || with_meta(task.run()?)).await?;
            // openraft drops the triggers that arrive during the wait, so build again after it.
            if !self.0.wait_for_transfers(previous.unwrap_or(0)).await? {
                return Ok(snapshot);
            }
        }
        // Before the first entry there is nothing to store.
        let snapshot = Snapshot::new(Applied::default(), "");
        Ok(SnapshotOf::<TypeConfig, Snapshot> { meta: to_meta(None)?, snapshot })
    }
}
