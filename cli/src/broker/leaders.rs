//! Queries that go to the leaders of many partitions, and have a result for each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::BrokerId;
use kafka_protocol::messages::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use thalweg_broker::client::{ClientError, Cluster, Isolation, Lookup, is_transient};
use tokio::time::{sleep, timeout};

use crate::broker::retry::{PAUSE, RETRY_FOR};
use crate::broker::{Gaps, Key, PerPartition, hints, topics};
use crate::terminal::errors::WithHint;
use crate::terminal::output::warn;

/// A message names this many partitions, and counts the rest.
const NAMED_MAX: usize = 10;

/// The offsets of each partition, from its log start offset to its end.
pub(crate) type Logs = BTreeMap<Key, Range<i64>>;

/// Where a partition is stored.
#[derive(Clone)]
pub(crate) struct Partition {
    topic_id: u128,
    /// -1 if it is offline.
    pub(crate) leader: i32,
    pub(crate) replicas: Vec<i32>,
    pub(crate) in_sync: Vec<i32>,
    /// Whether it has no leader, but a replica that the controller can elect.
    awaits_election: bool,
    /// Why a query has no result for it. Later queries leave it out, so that a dead leader costs one wait.
    pub(crate) error: Option<String>,
    /// The code of that error, unless the leader has not responded.
    pub(crate) code: Option<ResponseError>,
}

impl Partition {
    fn of(topic_id: u128, metadata: &MetadataResponsePartition) -> Partition {
        let ids = |nodes: &[BrokerId]| Vec::from_iter(nodes.iter().map(|node| node.0));
        let (leader, down) = (metadata.leader_id.0, ids(&metadata.offline_replicas));
        let error = (leader < 0).then(|| match down.is_empty() {
            true => "offline, without a leader".to_owned(),
            false => format!("offline, without a leader; brokers down: {}", node_list(&down)),
        });
        let (replicas, in_sync) = (ids(&metadata.replica_nodes), ids(&metadata.isr_nodes));
        let awaits_election = leader < 0 && in_sync.iter().any(|node| !down.contains(node));
        let code = (leader < 0).then_some(ResponseError::LeaderNotAvailable);
        Partition { topic_id, leader, replicas, in_sync, awaits_election, error, code }
    }
}

/// Partitions, and what has kept queries from reaching them.
#[derive(Clone)]
pub(crate) struct Leaders {
    partitions: BTreeMap<Key, Partition>,
    /// How long a query is retried.
    pub(crate) retry_for: Duration,
}

impl Leaders {
    pub(crate) fn of(topics: &[MetadataResponseTopic]) -> Leaders {
        let partitions = topics.iter().flat_map(|topic| {
            let name = topic.name.as_ref().map(|name| name.to_string()).unwrap_or_default();
            let id = topic.topic_id.as_u128();
            topic.partitions.iter().map(move |it| ((name.clone(), it.partition_index), Partition::of(id, it)))
        });
        Leaders { partitions: partitions.collect(), retry_for: RETRY_FOR }
    }

    pub(crate) fn retain(&mut self, is_wanted: impl Fn(&Key) -> bool) {
        self.partitions.retain(|key, _| is_wanted(key));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Key, &Partition)> {
        self.partitions.iter()
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.partitions.contains_key(key)
    }

    pub(crate) fn error(&self, key: &Key) -> Option<&str> {
        self.partitions.get(key)?.error.as_deref()
    }

    /// The offsets that a consumer sees in each partition that responds.
    pub(crate) async fn logs(&mut self, cluster: &mut Cluster, isolation: Isolation) -> Logs {
        let starts = self.offsets(cluster, Lookup::Start).await;
        let ends = self.offsets(cluster, Lookup::End(isolation)).await;
        let log = |(key, end): (Key, i64)| starts.get(&key).map(|start| (key, *start..end.max(*start)));
        ends.into_iter().filter_map(log).collect()
    }

    /// In each of the `logs` that responds, the first offset with a time or a later one, or else the end.
    pub(crate) async fn at_time(
        &mut self,
        cluster: &mut Cluster,
        logs: &Logs,
        ms: i64,
    ) -> BTreeMap<Key, i64> {
        let within = |(key, offset): (Key, i64)| {
            let log = logs.get(&key)?;
            Some((key, if offset < 0 { log.end } else { offset.clamp(log.start, log.end) }))
        };
        self.offsets(cluster, Lookup::Timestamp(ms)).await.into_iter().filter_map(within).collect()
    }

    /// One offset of each partition that responds.
    pub(crate) async fn offsets(&mut self, cluster: &mut Cluster, lookup: Lookup) -> BTreeMap<Key, i64> {
        self.ask(cluster, async |cluster, leader, keys| cluster.list_offsets(leader, keys, lookup).await)
            .await
    }

    /// Runs a query at each leader, and again for a while for the partitions whose leaders move.
    pub(crate) async fn ask<T>(
        &mut self,
        cluster: &mut Cluster,
        query: impl AsyncFn(&mut Cluster, i32, &[Key]) -> Result<PerPartition<T>, ClientError>,
    ) -> BTreeMap<Key, T> {
        let wanted = self.iter().filter(|(_, it)| it.error.is_none() || it.awaits_election);
        let mut pending = BTreeSet::from_iter(wanted.map(|(key, _)| key.clone()));
        let (mut found, mut first_retry) = (BTreeMap::new(), None);
        // The leaders that took long to fail. Their partitions are retried only at another one.
        let mut silent = BTreeMap::<i32, String>::new();
        loop {
            let mut by_leader = BTreeMap::<i32, Vec<Key>>::new();
            for key in std::mem::take(&mut pending) {
                by_leader.entry(self.partitions[&key].leader).or_default().push(key);
            }
            for (leader, keys) in by_leader {
                if leader < 0 {
                    pending.extend(keys.into_iter().filter(|key| self.partitions[key].awaits_election));
                    continue;
                }
                if let Some(error) = silent.get(&leader) {
                    let same = self.partitions.iter_mut().filter(|(key, _)| keys.binary_search(key).is_ok());
                    same.for_each(|(_, partition)| partition.error = Some(error.clone()));
                    continue;
                }
                let start = Instant::now();
                let mut fail = |key: Key, error: &ClientError| {
                    let Some(partition) = self.partitions.get_mut(&key) else { return };
                    (partition.error, partition.code) = (Some(error.to_string()), error.code());
                    pending.extend(is_transient(error).then_some(key));
                };
                match query(cluster, leader, &keys).await {
                    Err(error) => {
                        silent.extend((start.elapsed() >= RETRY_FOR).then(|| (leader, error.to_string())));
                        keys.into_iter().for_each(|key| fail(key, &error));
                    }
                    Ok(results) => results.into_iter().for_each(|(key, result)| match result {
                        Ok(value) => drop(found.insert(key, value)),
                        Err(error) => fail(key, &error),
                    }),
                }
            }
            let since = *first_retry.get_or_insert_with(Instant::now);
            if pending.is_empty() || !self.look_up(cluster, &pending, since).await {
                break;
            }
        }
        // The next query is not to wait for the same election.
        self.partitions.values_mut().for_each(|partition| partition.awaits_election = false);
        found
    }

    /// Finds the present leaders of these partitions, unless the time for retries is over.
    async fn look_up(&mut self, cluster: &mut Cluster, keys: &BTreeSet<Key>, since: Instant) -> bool {
        let mut names = Vec::from_iter(keys.iter().map(|(topic, _)| topic.clone()));
        names.dedup();
        while since.elapsed() < self.retry_for {
            sleep(PAUSE).await;
            let found = async {
                let found = topics(cluster, Some(&names)).await?;
                cluster.refresh().await?;
                anyhow::Ok(found)
            };
            match found.await {
                Ok(found) => return self.update(Leaders::of(&found), keys),
                // The broker that was connected to first may have failed, or know only former leaders.
                Err(error) if error.downcast_ref().is_some_and(is_transient) => {
                    _ = timeout(self.retry_for.saturating_sub(since.elapsed()), cluster.reconnect()).await;
                }
                Err(_) => break,
            }
        }
        false
    }

    /// Takes the present leaders of these partitions. Returns false if one's topic was created again, so that
    /// no retry applies the old topic's offsets to the new one.
    fn update(&mut self, present: Leaders, keys: &BTreeSet<Key>) -> bool {
        let mut present = present.partitions;
        present.retain(|key, _| keys.contains(key));
        let mut are_same = true;
        for (key, known) in &mut self.partitions {
            // Old brokers give no id.
            let ids = present.get(key).map(|it| [it.topic_id, known.topic_id]);
            if ids.is_some_and(|ids| ids[0] != ids[1] && !ids.contains(&0)) {
                known.error = Some("the topic was deleted and created again".to_owned());
                are_same = false;
            }
        }
        if are_same {
            self.partitions.extend(present);
        }
        are_same
    }

    /// Each error with the partitions that have it.
    pub(crate) fn gaps(&self) -> Gaps {
        let mut errors = BTreeMap::<_, Vec<_>>::new();
        for (key, error) in self.iter().filter_map(|(key, it)| Some((key, it.error.as_ref()?))) {
            errors.entry(error).or_default().push(key.clone());
        }
        Gaps(errors.into_iter().map(|(error, keys)| format!("{}: {error}", partition_list(&keys))).collect())
    }

    /// Fails if a partition has an error.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        match self.iter().find_map(|(_, it)| it.code.and_then(hints::refused)) {
            Some(hint) => self.gaps().check().hint(hint),
            None => self.gaps().check(),
        }
    }

    /// Names the partitions with an error on standard error.
    pub(crate) fn warn(&self) {
        self.gaps().0.iter().for_each(|gap| warn(format_args!("{gap}")));
    }
}

/// The topic whose partitions store the groups, unless there is none or the user may not describe it.
pub(crate) async fn offsets_topic(cluster: &mut Cluster) -> Vec<MetadataResponseTopic> {
    topics(cluster, Some(&["__consumer_offsets".to_owned()])).await.unwrap_or_default()
}

/// Numbers for a table's cell: `1,2,3`.
pub(crate) fn node_list(nodes: &[i32]) -> String {
    if nodes.is_empty() { "-".to_owned() } else { Vec::from_iter(nodes.iter().map(i32::to_string)).join(",") }
}

/// Partitions for a message: `orders-0, orders-1 and 7 more`.
pub(crate) fn partition_list(keys: &[Key]) -> String {
    let named = keys.iter().take(NAMED_MAX).map(|(topic, index)| format!("{topic}-{index}"));
    let named = Vec::from_iter(named).join(", ");
    match keys.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaders(topic_id: u128, leader: i32) -> Leaders {
        let partition = MetadataResponsePartition::default().with_leader_id(leader.into());
        let partitions = BTreeMap::from([(("t".to_owned(), 0), Partition::of(topic_id, &partition))]);
        Leaders { partitions, retry_for: RETRY_FOR }
    }

    #[test]
    fn a_retry_follows_a_new_leader_but_not_a_topic_that_was_created_again() {
        let (mut known, key) = (leaders(7, 1), ("t".to_owned(), 0));
        let keys = BTreeSet::from([key.clone()]);
        assert!(known.update(leaders(0, 1), &keys) && known.update(leaders(7, 2), &keys));
        assert_eq!((known.partitions[&key].leader, known.error(&key)), (2, None));
        assert!(!known.update(leaders(8, 3), &keys));
        assert!(known.error(&key).is_some_and(|error| error.contains("created again")));
    }
}
