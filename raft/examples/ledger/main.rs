//! An openraft program with its own types, state machine and network, and its log in Thalweg.
//!
//! `ledger DIR` starts three node processes in the new directory DIR, and kills them while it writes. It
//! fails unless they end up with every acknowledged transfer.

#![forbid(unsafe_code)]

mod machine;
mod network;
mod node;
mod types;

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::machine::Ledger;
use crate::network::{Request, call};
use crate::types::{Name, Transfer};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

const RETRY: Duration = Duration::from_millis(50);
const DEADLINE: Duration = Duration::from_secs(300);

/// Dropping it is `kill -9`.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[derive(Default)]
struct Cluster {
    voters: BTreeSet<Name>,
    running: BTreeMap<Name, Process>,
    acknowledged: Ledger,
}

impl Cluster {
    /// Starts the voters that are down.
    fn start(&mut self) -> Outcome {
        for name in &self.voters - &self.running.keys().cloned().collect() {
            let child = Command::new(std::env::current_exe()?)
                .args(["--node", &name.0])
                .stdin(Stdio::piped())
                .spawn()?;
            self.running.insert(name, Process(child));
        }
        Ok(())
    }

    /// Waits before a retry.
    async fn pause(&mut self) -> Outcome {
        for (name, process) in &mut self.running {
            if let Some(status) = process.0.try_wait()? {
                return Err(format!("{name} ended with {status}").into());
            }
        }
        tokio::time::sleep(RETRY).await;
        Ok(())
    }

    /// Returns the node that accepted the request.
    async fn submit(&mut self, request: Request) -> Outcome<Name> {
        loop {
            for name in self.running.keys() {
                if call::<()>(name, &request).await.is_ok() {
                    return Ok(name.clone());
                }
            }
            self.pause().await?;
        }
    }

    fn next_transfer(&self) -> Transfer {
        let id = self.acknowledged.len() as u64;
        Transfer { id, cents: 100 + id }
    }

    /// Writes enough for a snapshot and a purge. Returns the leader.
    async fn write(&mut self) -> Outcome<Name> {
        let mut leader = Name::default();
        for _ in 0..33 {
            let transfer = self.next_transfer();
            leader = self.submit(Request::Write(transfer.clone())).await?;
            self.acknowledged.insert(transfer.id, transfer.cents);
        }
        Ok(leader)
    }

    /// Waits until each voter has all acknowledged transfers, and knows the voters.
    async fn check(&mut self, after: &str) -> Outcome {
        let expected = Some((self.voters.clone(), self.acknowledged.clone()));
        for name in self.voters.clone() {
            while call(&name, &Request::State).await.ok() != expected {
                self.pause().await?;
            }
        }
        println!("after {after}: {} transfers on each of {}", self.acknowledged.len(), self.voters.len());
        Ok(())
    }
}

async fn survive_kills() -> Outcome {
    let mut cluster = Cluster { voters: (1..=3).map(Name::from).collect(), ..Cluster::default() };
    cluster.start()?;
    cluster.submit(Request::Initialize(cluster.voters.clone())).await?;
    let mut leader = cluster.write().await?;
    for (kills_all, what) in [(false, "killing the leader"), (true, "killing all nodes")].repeat(2) {
        // This write is likely in flight during the kill. The next one repeats it.
        let write = Request::Write(cluster.next_transfer());
        let _ = tokio::time::timeout(Duration::from_millis(1), call::<()>(&leader, &write)).await;
        cluster.running.remove(&leader);
        if kills_all {
            cluster.running.clear();
            cluster.start()?;
        }
        leader = cluster.write().await?;
        cluster.start()?;
        cluster.check(what).await?;
    }
    cluster.voters = BTreeSet::from([leader]);
    cluster.submit(Request::SetVoters(cluster.voters.clone())).await?;
    cluster.running.clear();
    cluster.start()?;
    cluster.write().await?;
    cluster.check("removing two nodes and killing the last").await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    match &Vec::from_iter(std::env::args().skip(1))[..] {
        [flag, name] if flag == "--node" => {
            // A node ends with its parent, which holds the other end of this pipe.
            std::thread::spawn(|| {
                let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
                std::process::exit(1)
            });
            node::run(Name(name.clone())).await
        }
        [dir] if !dir.starts_with('-') => {
            std::fs::create_dir(dir).map_err(|error| format!("cannot create {dir}: {error}"))?;
            std::env::set_current_dir(dir)?;
            let outcome = tokio::time::timeout(DEADLINE, survive_kills()).await;
            outcome.map_err(|_| "the nodes have no leader, or lack acknowledged transfers")?
        }
        _ => Err("usage: ledger DIR".into()),
    }
}
