//! All groups of the broker.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use kafka_protocol::ResponseError;
use thalweg_io::mutex::unpoisoned;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tracing::warn;

use super::alarms::{Alarms, Clock, ring};
use super::consumer::{NoTopics, Topics};
use super::entry::{Entry, Forget, Kept, Write};
use super::group::Group;
use super::memory::Halves;
use super::store::write_queue;
use super::summary::Monitored;
use super::sweep::sweep;
use crate::config::ConsumerGroupsConfig;
use crate::config::GroupsConfig;
use crate::metadata::Journal;
use crate::producers::Fences;
use crate::topology::Topology;

/// Longest group id, bytes. Kafka has no bound of its own; people's ids have a few dozen.
const ID_BYTES_MAX: usize = 1024;
/// Regular expressions that are matched against the topics at the same time.
const RESOLVERS: usize = 2;

/// All consumer groups. Dropping its last clone ends its timers, and drops what waits for members.
#[derive(Clone, Debug)]
pub(crate) struct Groups {
    pub(super) shared: Arc<Shared>,
    _tasks: Arc<JoinSet<()>>,
}

/// What the tasks of groups need too.
pub(super) struct Shared {
    config: RwLock<GroupsConfig>,
    consumer_config: RwLock<ConsumerGroupsConfig>,
    topics: OnceLock<Box<dyn Topics>>,
    pub(super) resolvers: Arc<Semaphore>,
    /// None unless it is loaded, and one on a single broker. Its lock is taken before that of the table.
    pub(super) partitions: RwLock<Vec<Option<Journal>>>,
    pub(super) topology: Arc<dyn Topology>,
    pub(super) clock: Clock,
    pub(super) alarms: Alarms,
    pub(super) memory: Halves,
    pub(super) table: RwLock<HashMap<Arc<str>, Arc<Entry>>>,
    pub(super) fences: Mutex<Fences<(String, i64)>>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("config", &self.config()).finish_non_exhaustive()
    }
}

impl Groups {
    pub(crate) fn config(&self) -> GroupsConfig {
        self.shared.config()
    }

    /// A group that is loaded keeps its limits, and the memory for all groups stays as it is.
    pub(crate) fn set_config(&self, config: GroupsConfig) {
        *unpoisoned(self.shared.config.write()) = config;
    }

    /// Groups that are stored in so many partitions, none of which is loaded yet.
    pub(crate) fn with_partitions(
        config: GroupsConfig,
        count: usize,
        topology: Arc<dyn Topology>,
        clock: Option<thalweg::detail::Clock>,
    ) -> Groups {
        let shared = Arc::new(Shared {
            config: RwLock::new(config),
            consumer_config: RwLock::default(),
            topics: OnceLock::new(),
            resolvers: Arc::new(Semaphore::new(RESOLVERS)),
            partitions: RwLock::new(vec![None; count]),
            topology,
            clock: Clock::new(clock),
            alarms: Alarms::default(),
            memory: Halves::new(config.bytes_max),
            table: RwLock::default(),
            fences: Mutex::default(),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(ring(shared.clone()));
        tasks.spawn(sweep(shared.clone()));
        Groups { shared, _tasks: Arc::new(tasks) }
    }

    /// Gives the groups the topics that they assign. Only the first call counts.
    pub(crate) fn use_topics(&self, topics: Box<dyn Topics>) {
        self.shared.topics.get_or_init(|| topics);
    }

    /// Members follow it from their next heartbeat on.
    pub(crate) fn configure(&self, config: ConsumerGroupsConfig) {
        *unpoisoned(self.shared.consumer_config.write()) = config;
    }

    pub(crate) fn consumer_config(&self) -> ConsumerGroupsConfig {
        *unpoisoned(self.shared.consumer_config.read())
    }

    /// Drops the committed offsets of a topic that was deleted. To be called when the topic can't be found
    /// any more: then no commit comes after. Commits ask for partitions while they hold a group: the caller
    /// must not hold what answers them.
    ///
    /// Returns false if that did not become durable. The offsets may then be there after a restart.
    pub(crate) async fn forget_topic(&self, topic: &str) -> bool {
        self.start_forgetting(topic).await
    }

    /// As [`forget_topic`](Self::forget_topic), but the changes are queued when this returns.
    pub(crate) fn start_forgetting(&self, topic: &str) -> impl Future<Output = bool> + use<> {
        let topic: Arc<str> = topic.into();
        let forget = |entry: Arc<Entry>| {
            self.shared.settle(&entry, |kept, _| {
                let forget = Forget::Topic(topic.clone());
                let concerned = kept.writing
                    || !kept.offsets.partitions(Some(&topic)).is_empty()
                    || !kept.pending.covered(&forget).is_empty();
                concerned.then(|| kept.write(Write::Forget(forget)))
            })
        };
        let waiting: Vec<_> = self.shared.all().into_iter().filter_map(forget).collect();
        async {
            let mut durable = true;
            for wait in waiting {
                durable &= wait.await.unwrap_or(false);
            }
            durable
        }
    }

    /// Drops the offsets of topics whose records are gone: a broker that ended while it deleted one has left
    /// them, and they would be taken for those of other records.
    pub(crate) async fn forget_gone(&self, exists: impl Fn(&str) -> bool) {
        let mut gone = BTreeSet::new();
        for entry in self.shared.all() {
            let kept = entry.lock();
            let pending = kept.pending.covered(&Forget::Group).into_iter().map(|(_, (topic, _))| topic);
            let topics = kept.offsets.topics().map(|(topic, _)| topic.clone()).chain(pending);
            gone.extend(topics.filter(|topic| !exists(topic)));
        }
        for topic in gone {
            self.forget_topic(&topic).await;
        }
    }

    /// All groups as the admin port shows them, by name.
    pub(crate) fn monitored(&self) -> Vec<Monitored> {
        let mut entries = self.shared.all();
        entries.sort_unstable_by(|a, b| a.id.cmp(&b.id));
        let topics = self.shared.topics();
        entries.iter().filter_map(|entry| Monitored::of(&entry.id, &entry.lock(), topics)).collect()
    }
}

impl Shared {
    pub(super) fn config(&self) -> GroupsConfig {
        *unpoisoned(self.config.read())
    }

    pub(super) fn topics(&self) -> &dyn Topics {
        self.topics.get().map_or(&NoTopics, Box::as_ref)
    }

    /// All groups at this moment.
    pub(super) fn all(&self) -> Vec<Arc<Entry>> {
        unpoisoned(self.table.read()).values().cloned().collect()
    }

    pub(super) fn find(&self, id: &str) -> Option<Arc<Entry>> {
        unpoisoned(self.table.read()).get(id).cloned()
    }

    /// The group of this name, made if there is none.
    fn find_or_make(&self, id: &str) -> Result<Arc<Entry>, ResponseError> {
        if let Some(entry) = self.find(id) {
            return Ok(entry);
        }
        if id.len() > ID_BYTES_MAX {
            return Err(ResponseError::InvalidGroupId);
        }
        // Held to the end, so that no group is added to a partition that is being unloaded.
        let partitions = self.partitions();
        self.journal_among(&partitions, id)?;
        let mut table = unpoisoned(self.table.write());
        if !table.contains_key(id) && table.len() >= self.config().groups_max as usize {
            warn!(
                group = id,
                limit = self.config().groups_max,
                "rejected a new consumer group: delete unused groups, or raise groups.groups_max"
            );
            return Err(ResponseError::PolicyViolation);
        }
        let id: Arc<str> = id.into();
        let new = || {
            let group = Group::new(self.config(), &self.memory.members, self.clock.real_ms());
            Arc::new(Entry::new(id.clone(), group, &self.memory.offsets, false))
        };
        Ok(table.entry(id.clone()).or_insert_with(new).clone())
    }

    /// Does something with a group if there is one.
    pub(super) fn visit<T>(self: &Arc<Self>, id: &str, act: impl FnOnce(&mut Kept, u64) -> T) -> Option<T> {
        let entry = self.find(id)?;
        self.settle(&entry, |kept, now_ms| (!kept.group.is_dead()).then(|| act(kept, now_ms)))
    }

    /// Does something with a group, made if there is none.
    pub(super) fn visit_or_make<T>(
        self: &Arc<Self>,
        id: &str,
        act: impl FnOnce(&mut Kept, u64) -> T,
    ) -> Result<T, ResponseError> {
        let mut act = Some(act);
        loop {
            let entry = self.find_or_make(id)?;
            let done = self.settle(&entry, |kept, now_ms| {
                // One that was deleted since it was found: it is no longer in the table.
                let alive = !kept.group.is_dead();
                alive.then(|| act.take().map(|act| act(kept, now_ms))).flatten()
            });
            if let Some(done) = done {
                return Ok(done);
            }
        }
    }

    /// Changes a group, and sees to what follows from it: what is to be written, when it has to be woken,
    /// whether it is gone.
    pub(super) fn settle<T>(
        self: &Arc<Self>,
        entry: &Arc<Entry>,
        act: impl FnOnce(&mut Kept, u64) -> T,
    ) -> T {
        let mut kept = entry.lock();
        let (now_ms, since_ms) = (self.clock.now_ms(), kept.group.since_ms());
        let done = act(&mut kept, now_ms);
        // While groups are being loaded, there are no topics yet from which to write classic assignments.
        if let Some(topics) = self.topics.get() {
            kept.group.downgrade_if_ready(now_ms, &**topics);
        }
        // The state machines know only the time of their deadlines, and this one is stored.
        if kept.group.since_ms() != since_ms {
            kept.group.set_since_ms(self.clock.real_ms());
        }
        kept.save_changes();
        if !kept.queue.is_empty() && !kept.writing {
            kept.writing = true;
            tokio::spawn(write_queue(self.clone(), entry.clone()));
        }
        if kept.group.is_dead() {
            self.alarms.reset(&entry.id, kept.alarm_ms.take(), None);
            let mut table = unpoisoned(self.table.write());
            if table.get(&entry.id).is_some_and(|current| Arc::ptr_eq(current, entry)) {
                table.remove(&entry.id);
            }
            return done;
        }
        // A deadline that moved back is found when the alarm rings: a heartbeat costs no change here.
        let next_ms = kept.group.next_deadline_ms();
        if next_ms.is_some_and(|next_ms| kept.alarm_ms.is_none_or(|alarm_ms| next_ms < alarm_ms)) {
            self.alarms.reset(&entry.id, kept.alarm_ms, next_ms);
            kept.alarm_ms = next_ms;
        }
        done
    }
}

/// Waits for a change to be durable.
pub(super) async fn durable(wait: oneshot::Receiver<bool>) -> Result<(), ResponseError> {
    // Not answered: the broker is stopping.
    if wait.await.unwrap_or(false) { Ok(()) } else { Err(ResponseError::CoordinatorNotAvailable) }
}
