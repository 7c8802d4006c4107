//! The storage suite of openraft 0.9, with types and a state machine that are not this crate's.

#![forbid(unsafe_code)]

use std::io::Cursor;
use std::sync::{Arc, Mutex};

use openraft_0_9::storage::{RaftSnapshotBuilder, RaftStateMachine};
use openraft_0_9::testing::{StoreBuilder, Suite};
use openraft_0_9::{
    BasicNode, Entry, EntryPayload, LogId, Snapshot, SnapshotMeta, StorageError, StoredMembership,
};
use tempfile::TempDir;
use thalweg::{Config, Engine};
use thalweg_raft::openraft_0_9::LogStore;
use thalweg_raft::{RaftStore, StoreConfig};

openraft_0_9::declare_raft_types!(Types: D = Vec<String>, R = (), NodeId = u128);

type Meta = SnapshotMeta<u128, BasicNode>;
type Data = Box<Cursor<Vec<u8>>>;
type Result<T> = std::result::Result<T, StorageError<u128>>;

/// The suite applies no commands, so the position is all of the state.
#[derive(Clone, Default)]
struct Machine {
    applied: Meta,
    snapshot: Arc<Mutex<Option<Meta>>>,
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Machine;

    async fn applied_state(&mut self) -> Result<(Option<LogId<u128>>, StoredMembership<u128, BasicNode>)> {
        Ok((self.applied.last_log_id, self.applied.last_membership.clone()))
    }

    async fn apply<I: IntoIterator<Item = Entry<Types>> + Send>(&mut self, entries: I) -> Result<Vec<()>> {
        let apply = |entry: Entry<Types>| {
            self.applied.last_log_id = Some(entry.log_id);
            if let EntryPayload::Membership(members) = entry.payload {
                self.applied.last_membership = StoredMembership::new(Some(entry.log_id), members);
            }
        };
        Ok(entries.into_iter().map(apply).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Machine {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Data> {
        Ok(Data::default())
    }

    async fn install_snapshot(&mut self, meta: &Meta, _: Data) -> Result<()> {
        self.applied = meta.clone();
        self.build_snapshot().await.map(drop)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>> {
        Ok(self.snapshot.lock().unwrap().clone().map(|meta| Snapshot { meta, snapshot: Data::default() }))
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>> {
        *self.snapshot.lock().unwrap() = Some(self.applied.clone());
        Ok(Snapshot { meta: self.applied.clone(), snapshot: Data::default() })
    }
}

struct Builder;

impl StoreBuilder<Types, LogStore<Types>, Machine, (Engine, TempDir)> for Builder {
    async fn build(&self) -> Result<((Engine, TempDir), LogStore<Types>, Machine)> {
        let (dir, mut uncached) = (tempfile::tempdir().unwrap(), StoreConfig::default());
        uncached.cache_bytes = 0;
        let engine = Engine::open(Config::small(dir.path())).unwrap();
        let log = RaftStore::open_with(engine.log(), uncached).unwrap().group(1).unwrap();
        Ok(((engine, dir), LogStore::new(log), Machine::default()))
    }
}

#[test]
fn the_storage_suite_of_openraft_0_9_passes() {
    Suite::test_all(Builder).unwrap();
}
