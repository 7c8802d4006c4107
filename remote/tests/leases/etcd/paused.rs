//! An owner in a process of its own, stopped past its lease and revived.

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;

use rustix::process::{Pid, Signal, kill_process};
use thalweg_remote::internal::leases::keys::Resource;
use thalweg_remote::internal::leases::owner::{ClaimError, OwnedError, Ownership, Session};
use thalweg_remote::internal::leases::{Change, Etcd, Put, Revision, WatchEvent};

use super::Servers;
use crate::leases::owners::lease_of;
use crate::leases::{LONG, Shared};

/// Where the etcd is of which a process of its own is to be an owner.
const ROLE: &str = "THALWEG_TEST_OWNER_AT";
const ROUNDS: u64 = 3;
/// Writes after which the other process gives up being refused.
const WRITES_MAX: usize = 20_000;
const HEAD: &str = "/t/head";

fn shard() -> Resource {
    Resource::Shard { directory: "d".to_owned(), shard: 0 }
}

/// Writes for as long as the store lets it. Only the fence protects the head: there is no other condition.
async fn write_on(owned: &Ownership, most: usize) -> Result<(), OwnedError> {
    for _ in 0..most {
        owned.put_if(Put::new(HEAD, owned.epoch().0.to_string()), &[]).await?;
        println!("wrote");
    }
    Ok(())
}

/// The other process: its last words are those of the error.
async fn own(endpoint: String) {
    let store = Arc::new(Etcd::connect(&[endpoint]).await.unwrap());
    let session = Session::begin(store, "paused", LONG).await.unwrap();
    let owned = session.claim(shard()).await.unwrap();
    let ended = write_on(&owned, WRITES_MAX).await.expect_err("it is refused");
    assert!(matches!(ended, OwnedError::Fenced { by: Some(_), .. }), "{ended:?}");
    println!("fenced: {ended}");
}

struct Other {
    process: Child,
    said: Lines<BufReader<ChildStdout>>,
}

impl Other {
    fn start(endpoint: &str) -> Other {
        let mut command = Command::new(std::env::current_exe().unwrap());
        let name = "leases::etcd::paused::who_was_stopped_past_its_lease_is_refused_by_the_store";
        command.args(["--exact", name, "--nocapture"]).env(ROLE, endpoint).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let said = BufReader::new(process.stdout.take().unwrap()).lines();
        Other { process, said }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }

    /// The next line that begins like this.
    fn says(&mut self, start: &str) -> String {
        let lines = self.said.by_ref().map(Result::unwrap);
        lines.into_iter().find(|line| line.starts_with(start)).expect("it says so before it ends")
    }
}

impl Drop for Other {
    fn drop(&mut self) {
        // It has ended unless the test fails.
        let _ = (self.process.kill(), self.process.wait());
    }
}

#[tokio::test]
async fn who_was_stopped_past_its_lease_is_refused_by_the_store() {
    if let Ok(endpoint) = std::env::var(ROLE) {
        return own(endpoint).await;
    }
    let Some(servers) = Servers::start(1).await else { return };
    let store: Shared = Arc::new(servers.client().await);
    for round in 0..ROUNDS {
        let mut other = Other::start(&servers.endpoints()[0]);
        (0..20).for_each(|_| drop(other.says("wrote")));
        other.signal(Signal::STOP);
        let session = Session::begin(store.clone(), "waiting", LONG).await.unwrap();
        let Err(ClaimError::Held { by, .. }) = session.claim(shard()).await else { panic!("two owners") };
        // etcd revokes a lease when it expires. Doing so here keeps it from expiring before the stop.
        store.revoke(lease_of(&store, &by.writer.unwrap()).await).await.unwrap();
        let owned = session.claim(shard()).await.unwrap();
        assert_eq!(owned.epoch().0, 2 * round + 2);
        write_on(&owned, 20).await.unwrap();
        other.signal(Signal::CONT);
        write_on(&owned, 20).await.unwrap();
        let fenced = other.says("fenced");
        assert!(fenced.contains(session.writer()), "{fenced}");
        session.end().await.unwrap();
    }
    // One lineage: once an epoch has written, no earlier one does.
    let end = store.put_if(Put::new(HEAD, "end"), &[]).await.unwrap();
    let mut watch = store.watch(HEAD, Some(Revision(0)));
    let (mut last, mut revision) = (0, Revision(0));
    while revision < end {
        let WatchEvent::Changes(changes) = watch.next().await.unwrap() else { panic!("begun anew") };
        for change in changes {
            let Change::Put(entry) = change else { panic!("deleted") };
            revision = entry.revision;
            let epoch = std::str::from_utf8(&entry.value).unwrap().parse().unwrap_or(u64::MAX);
            assert!(epoch >= last, "epoch {epoch} wrote behind epoch {last}");
            last = epoch;
        }
    }
}
