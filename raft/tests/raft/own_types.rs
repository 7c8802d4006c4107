//! The log storage for openraft 0.10, with the types and the state machine of the example `ledger`.

#[path = "../../examples/ledger/machine.rs"]
mod machine;
#[path = "../../examples/ledger/types.rs"]
mod types;

use std::io;

use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::{EntryOf, LeaderIdOf, LogIdOf, VoteOf};
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, LogId, StorageError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thalweg_raft::openraft_0_10::LogStore;
use thalweg_raft::{Codec, GroupLog, MessagePack};

use self::machine::Machine;
use self::types::{Name, Transfer, Types};
use crate::hosts::{Real, config, entries, uncached};

struct Builder;

impl StoreBuilder<Types, LogStore<Types>, Machine, Real> for Builder {
    async fn build(&self) -> Result<(Real, LogStore<Types>, Machine), StorageError<Types>> {
        let real = Real::new(uncached);
        let (log, machine) = (LogStore::new(real.log.clone()), Machine::new(real.dir.path()));
        Ok((real, log, machine))
    }
}

#[tokio::test]
async fn the_storage_suite_of_openraft_passes() {
    Suite::test_all(Builder).await.unwrap();
}

/// All leaders have the same term, which does not fit in 64 bits.
fn id(leader: u64, index: u64) -> LogIdOf<Types> {
    LogId::new(LeaderIdOf::<Types>::new(1 << 70, leader.into()).to_committed(), index)
}

fn entry(leader: u64, index: u64) -> EntryOf<Types> {
    openraft::Entry {
        log_id: id(leader, index),
        payload: EntryPayload::Normal(Transfer { id: index, cents: leader }),
    }
}

#[tokio::test]
async fn the_vote_the_log_ids_and_the_commit_index_survive_restarts() {
    let (dir, vote) = (tempfile::tempdir().unwrap(), VoteOf::<Types>::new(7, Name::from(2)));
    // Closing the engine stores nothing of what the Raft store has only in memory.
    let open = || {
        let engine = thalweg::Engine::open(config(&dir)).unwrap();
        (LogStore::<Types>::new(uncached(engine.log()).unwrap().group(1).unwrap()), engine)
    };
    let ends = async |log: &mut LogStore<Types>| {
        let state = log.get_log_state().await.unwrap();
        [state.last_purged_log_id, log.read_committed().await.unwrap(), state.last_log_id]
    };
    let (mut log, engine) = open();
    log.save_vote(&vote).await.unwrap();
    log.blocking_append(Vec::from_iter((0..6).map(|index| entry(1, index)))).await.unwrap();
    // The log has another leader's entry there, which must stay replaceable.
    log.save_committed(Some(id(2, 4))).await.unwrap();
    log.truncate_after(Some(id(1, 2))).await.unwrap();
    log.blocking_append(vec![entry(2, 3), entry(2, 4)]).await.unwrap();
    log.purge(id(1, 1)).await.unwrap();
    log.purge(id(1, 0)).await.unwrap();
    log.save_committed(Some(id(2, 3))).await.unwrap();
    log.with_lazy_commit().save_committed(Some(id(2, 4))).await.unwrap();
    engine.close().unwrap();

    let (mut log, engine) = open();
    assert_eq!(ends(&mut log).await, [id(1, 1), id(2, 3), id(2, 4)].map(Some));
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), [entry(1, 2), entry(2, 3), entry(2, 4)]);
    log.purge(id(3, 20)).await.unwrap();
    engine.close().unwrap();

    let (mut log, _engine) = open();
    assert_eq!(ends(&mut log).await, [Some(id(3, 20)), None, Some(id(3, 20))]);
    assert_eq!(log.read_vote().await.unwrap(), Some(vote));
    log.blocking_append(vec![entry(3, 21)]).await.unwrap();
    // Reads from the disk need no tokio runtime.
    let read = std::thread::spawn(move || thalweg::internal::block_on(log.try_get_log_entries(..)));
    assert_eq!(read.join().unwrap().unwrap(), [entry(3, 21)]);
}

struct Json;

impl Codec for Json {
    fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
        Ok(serde_json::to_vec(value)?)
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
        Ok(serde_json::from_slice(bytes)?)
    }
}

#[tokio::test]
async fn a_log_of_another_codec_or_adapter_is_refused() {
    let (log, vote) = (GroupLog::in_memory(), VoteOf::<Types>::new(7, Name::from(2)));
    let mut json = LogStore::<Types, Json>::with_codec(log.clone());
    json.save_vote(&vote).await.unwrap();
    assert_eq!(json.read_vote().await.unwrap(), Some(vote));
    let mut store = LogStore::<Types>::new(log.clone());
    assert!(store.read_vote().await.unwrap_err().to_string().contains("another codec"));
    log.save(None, &entries(1, 1..=1, 10)).unwrap();
    assert!(store.get_log_state().await.unwrap_err().to_string().contains("another adapter"));
}

#[test]
fn the_default_codec_reads_back_what_needs_a_self_describing_format() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Command {
        Join {
            #[serde(default, skip_serializing_if = "Option::is_none")]
            rack: Option<String>,
            address: std::net::IpAddr,
            #[serde(flatten)]
            rest: serde_json::Value,
        },
    }
    let command = Command::Join {
        rack: None,
        address: [127, 0, 0, 1].into(),
        rest: serde_json::json!({"a": [1, "b"]}),
    };
    assert_eq!(MessagePack::decode::<Command>(&MessagePack::encode(&command).unwrap()).unwrap(), command);
    // These bytes are stored: they never change.
    assert_eq!(MessagePack::encode(&Transfer { id: 1, cents: 2 }).unwrap(), b"\x82\xa2id\x01\xa5cents\x02");
}
