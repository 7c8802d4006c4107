//! The program's own state machine. It lives in memory, and keeps its last snapshot in a file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use tokio::sync::Mutex;

use super::types::Types;

/// The cents of each transfer, by its id.
pub(crate) type Ledger = BTreeMap<u64, u64>;
pub(crate) type Meta = SnapshotMetaOf<Types>;
pub(crate) type Snapshot = SnapshotOf<Types, Ledger>;

#[derive(Clone)]
pub(crate) struct Machine {
    pub state: Arc<Mutex<Snapshot>>,
    dir: PathBuf,
}

impl Machine {
    /// It starts empty. openraft restores the snapshot and applies the committed entries.
    pub(crate) fn new(dir: &Path) -> Machine {
        let state = Snapshot { meta: Meta::default(), snapshot: Ledger::new() };
        Machine { state: Arc::new(Mutex::new(state)), dir: dir.to_owned() }
    }

    fn store(&self, state: &Snapshot) -> io::Result<()> {
        let draft = self.dir.join("snapshot.draft");
        fs::write(&draft, serde_json::to_vec(&(&state.meta, &state.snapshot))?)?;
        File::open(&draft)?.sync_all()?;
        fs::rename(draft, self.dir.join("snapshot.json"))?;
        File::open(&self.dir)?.sync_all()
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Ledger;
    type SnapshotBuilder = Machine;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let meta = self.state.lock().await.meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.next().await.transpose()? {
            let mut state = self.state.lock().await;
            state.meta.last_log_id = Some(entry.log_id.clone());
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(transfer) => _ = state.snapshot.insert(transfer.id, transfer.cents),
                EntryPayload::Membership(members) => {
                    state.meta.last_membership =
                        StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
                }
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Machine {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &Meta, snapshot: Ledger) -> io::Result<()> {
        let mut state = self.state.lock().await;
        *state = Snapshot { meta: meta.clone(), snapshot };
        self.store(&state)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let (meta, snapshot) = match fs::read(self.dir.join("snapshot.json")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => serde_json::from_slice(&read?)?,
        };
        Ok(Some(Snapshot { meta, snapshot }))
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Ledger;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let state = self.state.lock().await;
        self.store(&state).map(|()| state.clone())
    }
}
