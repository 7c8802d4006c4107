//! The openraft adapter: openraft's own storage suite, hostile bytes on the transport, and a slow snapshot.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc;
use std::time::Duration;

use thalweg_raft::kv::{MemoryMachine, Query, RedbMachine, Transaction};
use thalweg_raft::openraft::upstream::testing::log::{StoreBuilder, Suite};
use thalweg_raft::openraft::upstream::{BasicNode, Config, SnapshotPolicy, StorageError};
use thalweg_raft::openraft::{Command, Connection, LogStore, StateMachine, TypeConfig, serve, start};
use thalweg_raft::{Application, Applied, Bytes, Entry, Error, GroupLog, Result, SnapshotSource, Storage};

use crate::hosts::{DEADLINE, Real, frame, hostile, uncached};

struct Builder {
    is_on_disk: bool,
}

impl StoreBuilder<TypeConfig, LogStore, StateMachine, Option<Real>> for Builder {
    async fn build(&self) -> Result<(Option<Real>, LogStore, StateMachine), StorageError<TypeConfig>> {
        let real = self.is_on_disk.then(|| Real::new(uncached));
        let log = real.as_ref().map_or_else(GroupLog::in_memory, |real| real.log.clone());
        let machine = match &real {
            Some(real) => {
                let machine = RedbMachine::open(real.dir.path().join("state.redb")).unwrap();
                StateMachine::new(Storage::open(log.clone(), machine).unwrap())
            }
            None => StateMachine::new(Storage::open(log.clone(), MemoryMachine::default()).unwrap()),
        };
        Ok((real, LogStore::new(log), machine))
    }
}

#[tokio::test]
async fn the_storage_suite_of_openraft_passes_on_disk() {
    Suite::test_all(Builder { is_on_disk: true }).await.unwrap();
}

#[tokio::test]
async fn the_storage_suite_of_openraft_passes_in_memory() {
    Suite::test_all(Builder { is_on_disk: false }).await.unwrap();
}

/// Sends bytes, and returns all that comes back until the node closes the connection.
fn exchange(address: &str, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(bytes).unwrap();
    let _ = stream.shutdown(Shutdown::Write);
    let mut response = Vec::new();
    // A node that has not read everything resets the connection.
    let _ = stream
        .read_to_end(&mut response)
        .inspect_err(|error| assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset));
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_bytes_on_the_transport_get_an_error_and_the_node_goes_on() {
    let (log, machine) = (GroupLog::in_memory(), MemoryMachine::default());
    let raft =
        start(1, Config::default(), Storage::open(log.clone(), machine.clone()).unwrap()).await.unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    raft.initialize(BTreeMap::from([(1, BasicNode::new(&address))])).await.unwrap();
    raft.wait(Some(DEADLINE)).current_leader(1, "an election").await.unwrap();
    tokio::spawn(serve(listener, raft.clone(), log.clone(), |request| async { request }));

    let greeted = |payload: &[u8]| [&b"TLWRFT\0\x01"[..], &frame(payload)].concat();
    let said = |payload: &[u8]| exchange(&address, &greeted(payload));
    // For node 1, entries from node 2 as the leader of term 0; and a snapshot of three bytes.
    let append = [1, 1, 0, 0, 1, 2, 1, 0, 0, 1, 0, 0, 0, 1, b'x', 0];
    let snapshot = [1, 1, 4, 0, 1, 2, 1, 9, 0, 0, 3, 0];
    assert!(!said(&append).contains(": "), "{}", said(&append));
    assert!(said(&[&[1, 2], &append[2..]].concat()).contains("this is node 1, not node 2"));
    assert!(said(&[&append[..11], &[5], &append[12..]].concat()).contains("invalid index 5"));
    assert!(said(&[&append[..9], &[0xff; 8], &[0x7f]].concat()).contains("corrupt record"));
    assert!(exchange(&address, &[greeted(&snapshot), frame(b"abc")].concat()).contains("checksum mismatch"));
    assert!(exchange(&address, b"TLWRFT\0\x01\xff\xff\xff\xff\0\0\0\0").contains("over the limit"));
    hostile(&greeted(&append)).for_each(|bytes| _ = exchange(&address, &bytes));
    hostile(&snapshot).for_each(|payload| _ = said(&payload));

    let echoed = Connection::new(&address).call("hello".into(), DEADLINE).await;
    assert_eq!(echoed.unwrap(), "hello");
    raft.client_write(Command::new(Transaction::new().put("k", "v").encode(), &log).unwrap()).await.unwrap();
    assert_eq!(machine.get(b"k").unwrap().unwrap(), "v");
}

#[tokio::test]
async fn a_call_to_a_silent_peer_times_out() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut connection = Connection::new(silent.local_addr().unwrap().to_string());
    assert!(matches!(connection.call("hello".into(), Duration::from_millis(50)).await, Err(Error::Timeout)));
}

/// A machine that reports each restore, and finishes it once the sender of `resume` is dropped.
struct SlowRestore {
    machine: MemoryMachine,
    started: tokio::sync::mpsc::UnboundedSender<()>,
    resume: mpsc::Receiver<()>,
}

impl Application for SlowRestore {
    fn applied(&self) -> Result<Option<Applied>> {
        self.machine.applied()
    }

    fn apply(&mut self, commands: &[Entry], applied: &Applied) -> Result<Vec<Bytes>> {
        self.machine.apply(commands, applied)
    }

    fn snapshot(&self) -> Result<SnapshotSource> {
        self.machine.snapshot()
    }

    fn restore(&mut self, data: &mut dyn Read, applied: &Applied) -> Result<()> {
        self.started.send(()).unwrap();
        self.resume.recv().unwrap_err();
        self.machine.restore(data, applied)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_postpones_purging_while_it_sends_a_snapshot() {
    let config = Config {
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        ..Config::default()
    };
    let (log, its_log) = (GroupLog::in_memory(), GroupLog::in_memory());
    let storage = Storage::open(log.clone(), MemoryMachine::default()).unwrap();
    let leader = start(1, config.clone(), storage).await.unwrap();
    leader.initialize(BTreeMap::from([(1, BasicNode::default())])).await.unwrap();
    leader.wait(Some(DEADLINE)).current_leader(1, "an election").await.unwrap();
    let write = async || {
        let command = Command::new(Transaction::new().put("k", "v").encode(), &log).unwrap();
        leader.client_write(command).await.unwrap().log_id
    };
    let first = write().await;
    leader.trigger().snapshot().await.unwrap();
    leader.wait(Some(DEADLINE)).purged(Some(first), "the first purge").await.unwrap();

    let ((started, mut restores), (blocker, resume)) =
        (tokio::sync::mpsc::unbounded_channel(), mpsc::channel());
    let machine = SlowRestore { machine: MemoryMachine::default(), started, resume };
    let learner = start(2, config, Storage::open(its_log.clone(), machine).unwrap()).await.unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = BasicNode::new(listener.local_addr().unwrap());
    tokio::spawn(serve(listener, learner.clone(), its_log, |request| async { request }));
    leader.add_learner(2, node, false).await.unwrap();
    tokio::time::timeout(DEADLINE, restores.recv()).await.unwrap();
    for _ in 0..20 {
        leader.trigger().snapshot().await.unwrap();
        write().await;
    }
    let last = write().await;
    leader.trigger().snapshot().await.unwrap();
    // The leader handles the trigger before this request.
    leader.is_initialized().await.unwrap();
    drop(blocker);
    learner.wait(Some(DEADLINE)).applied_index(Some(last.index), "the learner catches up").await.unwrap();
    assert!(restores.is_empty(), "the learner has needed another snapshot");
    leader.wait(Some(DEADLINE)).purged(Some(last), "the triggered snapshot is not lost").await.unwrap();
}
