//! What a node with an empty directory does: it waits until a cluster greets it, or founds one.
//!
//! There is never a second cluster while any seed has its data:
//!
//! 1. The seed with the lowest id founds a cluster only if *every* seed responds, and is empty. A majority is
//!    not enough: two wiped seeds would outvote the third.
//! 2. The new cluster serves no client until every seed has joined it. A founder that is wiped earlier has
//!    acknowledged nothing, and one that is wiped later finds seeds that are not empty.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use crate::config::ClusterConfig;
use crate::error::ChangeError;
use crate::health::TICK;
use crate::ids::{ClusterId, Member};
use crate::image::{NodeId, PartitionKey};
use crate::membership::Membership;
use crate::membership::announcing::{ANNOUNCE_EVERY, announce_to};
use crate::membership::readiness::Waiting;
use crate::messages::Proposal;
use crate::net::TcpListener;
use crate::peer::discovery::{Announcement, Discovered};
use crate::peer::transport::{Greeting, Rejection, Transport};
use crate::records::Record;

/// The ids of the seeds, until all have joined.
pub(super) const FORMING_KEY: &str = "replication/forming";
const GREETINGS_MAX: usize = 64;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) enum Bootstrapped {
    Greeted(ClusterId),
    /// This node is to found a cluster of these seeds.
    Founder(BTreeMap<NodeId, Member>),
}

pub(crate) struct Bootstrap<'a> {
    config: &'a ClusterConfig,
    pub transport: &'a Transport,
    listener: &'a TcpListener,
    own: Option<&'a Announcement>,
    waiting: &'a Waiting,
    /// Whether it has heard from a member. It then no longer responds as an empty seed, not even to itself.
    knows_cluster: AtomicBool,
}

impl<'a> Bootstrap<'a> {
    pub(crate) fn new(
        config: &'a ClusterConfig,
        transport: &'a Transport,
        listener: &'a TcpListener,
        own: Option<&'a Announcement>,
        waiting: &'a Waiting,
    ) -> Bootstrap<'a> {
        Bootstrap { config, transport, listener, own, waiting, knows_cluster: false.into() }
    }

    pub(super) async fn run(&self) -> Bootstrapped {
        tokio::select! {
            biased;
            cluster = self.listen() => Bootstrapped::Greeted(cluster),
            seeds = self.ask_seeds() => Bootstrapped::Founder(seeds),
        }
    }

    /// Calls no node, and does not respond as an empty seed.
    pub(super) async fn wait_for_greeting(&self, reason: &str) -> ClusterId {
        self.knows_cluster.store(true, Ordering::Relaxed);
        let mut listening = std::pin::pin!(self.listen());
        loop {
            self.waiting.set(reason.to_owned());
            if let Ok(cluster) = tokio::time::timeout(ANNOUNCE_EVERY, &mut listening).await {
                return cluster;
            }
        }
    }

    async fn listen(&self) -> ClusterId {
        let (mut greetings, refusals) = (FuturesUnordered::new(), Waiting::default());
        loop {
            tokio::select! {
                accepted = self.listener.accept(), if greetings.len() < GREETINGS_MAX => match accepted {
                    Ok((stream, _)) => {
                        let respond = |caller| self.respond(&caller);
                        let judge = |it: Greeting| ready(self.check_name(it.from, it.name.as_deref()));
                        greetings.push(self.transport.accept(stream, judge, respond));
                    }
                    Err(_) => sleep(TICK).await,
                },
                Some(greeted) = greetings.next() => match greeted {
                    Ok(Some((_, greeting))) => return greeting.cluster,
                    Ok(None) => {}
                    Err(error) => refusals.log(&format!("refused a connection from a node: {error}")),
                },
            }
        }
    }

    fn check_name(&self, caller: NodeId, name: Option<&str>) -> Result<(), Rejection> {
        self.transport.name.check(self.transport.node, caller, name).map_err(Rejection::Other)
    }

    fn respond(&self, caller: &Announcement) -> Result<Discovered, Rejection> {
        self.knows_cluster.fetch_or(caller.cluster.is_some(), Ordering::Relaxed);
        let Some(own) = self.own.filter(|_| !self.knows_cluster.load(Ordering::Relaxed)) else {
            return Err(Rejection::Other("it is empty, and waits for an existing cluster to add it".into()));
        };
        self.check_name(caller.from, caller.name.as_deref())?;
        let (addresses, seeds) = (own.addresses.clone(), self.seeds_checksum());
        Ok(Discovered::Empty { node: own.from, directory: own.directory, addresses, seeds })
    }

    fn seeds_checksum(&self) -> u32 {
        crc32c::crc32c(Vec::from_iter(self.config.seed_addresses()).join(",").as_bytes())
    }

    /// Resolves only if this node is to found the cluster.
    async fn ask_seeds(&self) -> BTreeMap<NodeId, Member> {
        // In this time, a member that is not a seed notices that the seeds are gone, and makes contact.
        let delay = self.config.failure_timeout() + 2 * ANNOUNCE_EVERY;
        let mut empty_since = None;
        loop {
            match self.round().await {
                Ok(seeds) if empty_since.get_or_insert_with(Instant::now).elapsed() >= delay => return seeds,
                Ok(_) => drop(self.waiting.reason.send_replace("founding a new cluster".into())),
                Err(reason) => {
                    empty_since = None;
                    self.waiting.set(format!("the data directory is empty; {reason}"));
                }
            }
            sleep(ANNOUNCE_EVERY).await;
        }
    }

    /// Announces this node to the seeds. An error says why it may not found a cluster.
    async fn round(&self) -> Result<BTreeMap<NodeId, Member>, String> {
        let Some(own) = self.own.filter(|_| !self.config.seeds.is_empty()) else {
            return Err(format!("waiting for `thalweg cluster add-node {}`", self.transport.node));
        };
        let responses = announce_to(self.config.seed_addresses(), own, self.transport, self.config).await;
        let (mut members, mut problems, mut is_seed) = (BTreeMap::new(), Vec::new(), false);
        for (seed, response) in responses {
            let problem = match response {
                Ok(Discovered::Empty { seeds, .. }) if seeds != self.seeds_checksum() => {
                    "it has other cluster.seeds".to_owned()
                }
                Ok(Discovered::Empty { node, .. }) if members.contains_key(&node) => {
                    format!("another seed has node_id {node} too")
                }
                Ok(Discovered::Empty { node, directory, addresses, .. }) => {
                    is_seed |= directory == own.directory;
                    members.insert(node, addresses);
                    continue;
                }
                Ok(Discovered::Member { .. }) => {
                    self.knows_cluster.store(true, Ordering::Relaxed);
                    format!("its cluster has yet to reach this node at {}", own.addresses.wal)
                }
                Err(error) => error.to_string(),
            };
            problems.push(format!("{seed}: {problem}"));
        }
        if !problems.is_empty() {
            let problems = problems.join("; ");
            Err(format!("waiting for a cluster to add it, or for all seeds to respond as empty: {problems}"))
        } else if members.len() < 2 {
            Err("a single seed never founds a cluster: list more, or run `thalweg cluster init` on it".into())
        } else if !is_seed || members.keys().next() != Some(&own.from) {
            Err("waiting for the seed with the lowest node_id to found the cluster".into())
        } else {
            Ok(members)
        }
    }
}

impl Membership {
    /// The seeds of a new cluster that does not serve clients yet.
    pub(crate) fn forming_seeds(&self) -> Option<Vec<NodeId>> {
        self.local.applied.metadata().get(FORMING_KEY)
    }

    /// Whether the cluster no longer depends on its founder.
    fn has_formed(&self, mut seeds: Vec<NodeId>) -> bool {
        let state = self.local.quorum.state();
        seeds.retain(|id| state.members.contains_key(id));
        let has_quorum = self.local.quorum.voters().len() >= seeds.len().min(state.voters_wanted());
        let image = &self.local.applied.metadata().image;
        let mut internal = image.partitions.range(..PartitionKey::new(PartitionKey::INTERNAL_TOPICS, 0));
        has_quorum
            && seeds.iter().all(|id| image.nodes.contains_key(id))
            && internal.all(|(_, it)| it.target.is_none() && it.replicas.len() >= seeds.len().min(3))
    }

    /// Resolves when the cluster may serve clients. The node must have registered.
    pub(super) async fn formed(&self) {
        while let Some(seeds) = self.forming_seeds() {
            if self.local.controller() == Some(self.local.id) && self.has_formed(seeds) {
                let done = Proposal::of_records(vec![Record::new(FORMING_KEY, None)]);
                let _ = self
                    .metadata_log
                    .change(COMMIT_TIMEOUT, || Ok::<_, ChangeError>((done.clone(), ())))
                    .await;
            }
            sleep(TICK).await;
        }
    }
}
