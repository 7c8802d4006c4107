//! What a seed chooses before its run starts.

use std::fmt;

use fastrand::Rng;

use super::faults::Fault;
use super::space::Pressure;
use crate::client::To;
use crate::world::{Kind, Setup};

/// A topic's name says how it is stored at first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    Local,
    Compacted,
    Tiered,
    TieredCompacted,
    Hybrid,
    Diskless,
    HybridCompacted,
    DisklessCompacted,
}

impl Topic {
    pub(super) fn name(self) -> &'static str {
        [
            "local",
            "compacted",
            "tiered",
            "tiered-compacted",
            "hybrid",
            "diskless",
            "hybrid-compacted",
            "diskless-compacted",
        ][self as usize]
    }

    pub(super) fn is_compacted(self) -> bool {
        self.name().ends_with("compacted")
    }

    pub(super) fn is_tiered(self) -> bool {
        matches!(self, Topic::Tiered | Topic::TieredCompacted)
    }

    pub(super) fn commits_to_store(self) -> bool {
        self.mode() != "local"
    }

    fn mode(self) -> &'static str {
        ["hybrid", "diskless"].into_iter().find(|mode| self.name().starts_with(mode)).unwrap_or("local")
    }

    /// Records are sealed, compacted and removed from the disk within seconds.
    pub(super) fn settings(self) -> Vec<(&'static str, &'static str)> {
        let all = [
            (true, "segment.ms", "2000"),
            (true, "max.message.bytes", "3000000"),
            (self.is_compacted(), "cleanup.policy", "compact"),
            (self.is_compacted(), "delete.retention.ms", "2000"),
            (self.is_compacted(), "min.cleanable.dirty.ratio", "0.01"),
            (self.is_tiered(), "remote.storage.enable", "true"),
            (self.is_tiered() || self.mode() == "hybrid", "local.retention.ms", "2000"),
            (self.commits_to_store(), "storage.mode", self.mode()),
            (self.mode() == "diskless", "remote.storage.read.cache.size", "1000"),
        ];
        all.into_iter().filter_map(|(applies, key, value)| applies.then_some((key, value))).collect()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Partition {
    pub topic: Topic,
    pub index: i32,
}

impl Partition {
    pub(super) fn key(self) -> (&'static str, i32) {
        (self.topic.name(), self.index)
    }

    pub(super) fn leader(self) -> To<'static> {
        To::Leader(self.topic.name(), self.index)
    }
}

impl fmt::Debug for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic.name(), self.index)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub kind: Kind,
    nodes: i32,
    shards: u16,
    pub has_store: bool,
    pub upload_ms: u64,
    /// With their numbers of partitions.
    pub topics: Vec<(Topic, i32)>,
    pub faults: Vec<Fault>,
    /// A successor takes over from the bucket after this many faults.
    pub recovers_after: Option<usize>,
    /// Whether an administrator keeps changing the topics' storage modes.
    pub changes_modes: bool,
    /// Whether one keeps changing their retention, cleanup policy and tiering.
    pub changes_retention: bool,
    /// Whether the cluster starts from seed nodes. A node then has a new address after a power cut.
    pub has_seeds: bool,
    /// Whether a producer writes to a wide topic, so that it is spread.
    pub spreads: bool,
    /// Whether producers also write long batches and large values, with little memory for fetches.
    pub has_volume: bool,
    /// Whether nodes with seeds know each other by name.
    has_names: bool,
    /// What follows the faults, to fill the disks or to hold retention back.
    pub pressure: Option<Pressure>,
}

impl Plan {
    pub(super) fn new(seed: u64) -> Plan {
        use Topic::*;
        let mut random = Rng::with_seed(seed).fork();
        let (kind, nodes) = match random.u32(..10) {
            0..3 => (Kind::Single, 1),
            3..5 => (Kind::Stateless, 1),
            5..9 => (Kind::Cluster, 3),
            _ => (Kind::Cluster, 4),
        };
        let has_store = kind == Kind::Stateless || random.u32(..4) > 0;
        let possible: &[Topic] = match (kind, has_store) {
            (Kind::Stateless, _) => &[Diskless, DisklessCompacted],
            (_, false) => &[Local, Compacted],
            (_, true) => &[
                Local,
                Compacted,
                Tiered,
                TieredCompacted,
                Hybrid,
                Diskless,
                HybridCompacted,
                DisklessCompacted,
            ],
        };
        let topics =
            random.choose_multiple(possible, 2).into_iter().map(|it| (*it, random.i32(1..=2))).collect();
        let (shards, upload_ms) = (random.u16(1..=2), random.u64(300..3000));
        let mut plan = Plan {
            kind,
            nodes,
            shards,
            has_store,
            upload_ms,
            topics,
            faults: Vec::new(),
            recovers_after: None,
            changes_modes: has_store && kind != Kind::Stateless && random.u32(..5) < 2,
            changes_retention: false,
            has_seeds: false,
            spreads: false,
            has_volume: false,
            has_names: false,
            pressure: None,
        };
        let possible = Vec::from_iter(Fault::ALL.iter().filter(|fault| fault.applies_to(&plan)));
        plan.faults = (0..random.usize(4..9)).map(|_| **random.choice(&possible).unwrap()).collect();
        plan.recovers_after = (has_store && random.u32(..3) == 0).then(|| random.usize(..plan.faults.len()));
        // A wrong clock may shift expiry by more than a run lasts, and a drill expects every record.
        plan.changes_retention =
            seed % 3 == 1 && plan.count(Fault::WrongClock) + plan.count(Fault::Drill) == 0;
        plan.has_seeds = kind == Kind::Cluster && random.u32(..3) == 0;
        plan.spreads = has_store && random.u32(..4) == 0;
        plan.has_volume = random.u32(..4) == 0;
        plan.has_names = plan.has_seeds && random.bool();
        plan.pressure = (seed % 4 == 2).then(|| Pressure::new(&plan, &mut random));
        plan
    }

    pub(super) fn setup(&self) -> Setup {
        let setup = match self.kind {
            Kind::Single => Setup::single(),
            Kind::Stateless => Setup::stateless(),
            Kind::Cluster => Setup::cluster(self.nodes),
        };
        if self.has_store { setup.with_store() } else { setup }.with(|it| {
            it.shards = vec![self.shards, 1, self.shards + 1];
            it.seeds = if self.has_seeds { 3 } else { 0 };
            it.has_names = self.has_names;
            it.cluster.lag_max_ms = 3000;
            (it.broker.consumer_groups.session_timeout_ms, it.broker.consumer_groups.heartbeat_interval_ms) =
                (6000, 1000);
            if self.has_volume {
                (it.broker.engine.limits.batch_bytes_max, it.broker.limits.responses_bytes_max) =
                    (3 << 20, 1 << 20);
            }
            let tier = &mut it.broker.tier;
            (tier.upload_age_max_ms, tier.check_interval_ms, tier.merge_fan_in) = (self.upload_ms, 5000, 4);
            tier.gc_grace_ms = 20_000;
        })
    }

    pub(super) fn count(&self, fault: Fault) -> usize {
        self.faults.iter().filter(|it| **it == fault).count()
    }

    pub(super) fn has_topic(&self, is_wanted: impl Fn(Topic) -> bool) -> bool {
        self.topics.iter().any(|(topic, _)| is_wanted(*topic))
    }

    pub(super) fn partitions(&self) -> Vec<Partition> {
        self.topics
            .iter()
            .flat_map(|&(topic, count)| (0..count).map(move |index| Partition { topic, index }))
            .collect()
    }

    pub(super) fn any_partition(&self) -> Partition {
        fastrand::choice(self.partitions()).unwrap()
    }
}
