//! Small disks, abandoned transactions and wrong times, while the other clients go on.
//!
//! The rule: once the faults end, writes resume and the disk returns within its retention, or an alert says
//! why not. The disks stay small, and no operator acts unless an alert names a cause that lasts.
//!
//! Within 130 s, expired records must be gone for clients and from every replica, and the segments must be
//! within their bound. Only the timestamp from tomorrow excuses that, and only if `thalweg_retention_held`
//! names it. Uploaded records must leave the disk even then, and a trim must end the hold.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use fastrand::Rng;
use futures_util::future::join;
use thalweg::internal::RetentionHold;
use tokio::time::timeout;

use super::chance;
use super::faults::{self, Fault};
use super::phases::Run;
use super::plan::{Plan, Topic};
use crate::client::Producer;
use crate::world::{Kind, Sim, State, pass};

const TOPIC: &str = "rolling";
const RETENTION_MS: u64 = 5000;
const RETENTION_BYTES: u64 = 1_000_000;
const RECORD_BYTES: u64 = 400_000;
const TRANSACTION_TIMEOUT_MS: u64 = 25_000;
/// The free space of a small disk, MiB. It is well above the reserve, which no other program takes here.
const FREE_MIB: std::ops::Range<u64> = 16..22;
/// A broker that restarts believes a clock that is a minute ahead, and keeps those records longer by as much.
const BELIEVED_JUMP_MS: u64 = 60_000;
/// For restarts and elections, and for sealing, uploading and removing the records.
const RECOVERY_MS: u64 = 40_000;
const WITHIN: Duration =
    Duration::from_millis(TRANSACTION_TIMEOUT_MS + BELIEVED_JUMP_MS + RETENTION_MS + RECOVERY_MS);

/// What a seed does to a topic with a short retention.
#[derive(Clone, Debug)]
pub(super) struct Pressure {
    storage: Topic,
    is_by_size: bool,
    has_small_disks: bool,
    abandons_transaction: bool,
    timestamp: Timestamp,
    /// The faults while small records arrive, and those after the large ones.
    faults: [Vec<Fault>; 2],
}

/// Of the topic's first record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timestamp {
    Right,
    Microseconds,
    /// It may be right, so retention by age has to wait.
    Tomorrow,
}

impl Pressure {
    pub(super) fn new(plan: &Plan, random: &mut Rng) -> Pressure {
        use Fault::{Isolate, Kill, KillAll, Pause, PowerCut, Stop, StoreOutage, WrongClock};
        use Timestamp::{Microseconds, Right, Tomorrow};
        let modes: &[Topic] = match (plan.kind, plan.has_store) {
            (Kind::Stateless, _) => &[Topic::Diskless],
            (_, false) => &[Topic::Local],
            (_, true) => &[Topic::Local, Topic::Local, Topic::Tiered, Topic::Hybrid, Topic::Diskless],
        };
        let storage = *random.choice(modes).unwrap();
        let faults = [Kill, PowerCut, KillAll, Stop, Pause, Isolate, StoreOutage];
        let faults = faults.into_iter().filter(|it| it.applies_to(plan));
        // The history's rule for expiry assumes right clocks.
        let clock = (random.bool() && !plan.changes_retention).then_some(WrongClock);
        let count = random.usize(..3);
        Pressure {
            storage,
            is_by_size: storage == Topic::Local && random.u32(..3) == 0,
            has_small_disks: storage != Topic::Diskless && random.u32(..4) > 0,
            abandons_transaction: random.u32(..3) > 0,
            timestamp: random.choice([Right, Right, Right, Microseconds, Microseconds, Tomorrow]).unwrap(),
            faults: [Vec::from_iter(clock), random.choose_multiple(faults, count)],
        }
    }

    pub(super) fn fills_behind_transaction(&self) -> bool {
        self.storage == Topic::Local && self.has_small_disks && self.abandons_transaction
    }

    async fn create_topic(&self, sim: &Sim) {
        let (key, limit) = match self.is_by_size {
            true => ("retention.bytes", RETENTION_BYTES.to_string()),
            false => ("retention.ms", RETENTION_MS.to_string()),
        };
        let mut settings: Vec<(&str, &str)> = self.storage.settings();
        settings.push((key, &limit));
        sim.create_topic(TOPIC, 1, &settings).await;
    }

    /// Writes what may hold retention back. Returns the offset of the record with the timestamp.
    async fn begin(&self, run: &Run) -> i64 {
        let mut producer = Producer::idempotent(&run.sim).await;
        producer.shift_ms = match self.timestamp {
            Timestamp::Right => 0,
            Timestamp::Microseconds => 999 * thalweg_io::wall_ms(),
            Timestamp::Tomorrow => 86_400_000,
        };
        let offset = producer.send(TOPIC, 0, &["first"]).await.unwrap();
        if self.abandons_transaction {
            let timeout_ms = fastrand::u64(15_000..=TRANSACTION_TIMEOUT_MS) as i32;
            let mut producer = Producer::init(&run.sim, Some("abandoned"), timeout_ms).await.unwrap();
            producer.bumps_epoch = chance(50);
            producer.send(TOPIC, 0, &["abandoned"]).await.unwrap();
            producer.send_offset("abandoned", TOPIC, 0, 1).await.unwrap();
        }
        offset
    }
}

/// The offset of a record, unless it is not acknowledged within a few seconds.
async fn write(sim: &Sim, bytes: u64) -> Option<i64> {
    let (mut producer, record) = (Producer::plain(&sim.new_with_timeout(3000)), ["x".repeat(bytes as usize)]);
    timeout(Duration::from_secs(3), producer.send(TOPIC, 0, &record)).await.ok()?.ok()
}

/// Injects faults while small records arrive.
async fn inject(run: &Run, faults: &[Fault]) {
    let has_ended = Cell::new(false);
    let injecting = async {
        faults::inject(run, faults).await;
        has_ended.set(true);
    };
    let writing = async {
        while !has_ended.get() {
            write(&run.sim, 10).await;
            pass(300).await;
        }
    };
    join(Box::pin(injecting), Box::pin(writing)).await;
}

/// Writes large records until one is refused, or they add up to `bytes`. Returns their offsets.
async fn flood(sim: &Sim, bytes: u64) -> Vec<i64> {
    let mut offsets = Vec::new();
    while (offsets.len() as u64) < bytes / RECORD_BYTES
        && let Some(offset) = write(sim, RECORD_BYTES).await
    {
        offsets.push(offset);
        pass(30).await;
    }
    offsets
}

/// Applies the pressure, and checks the rule.
pub(super) async fn check(run: &Run, pressure: &Pressure) {
    let sim = &run.sim;
    faults::settle(run).await;
    tracing::info!("apply {pressure:?}");
    pressure.create_topic(sim).await;
    let first = pressure.begin(run).await;
    inject(run, &pressure.faults[0]).await;
    let (spared, free_mib) = (chance(40).then(|| sim.any_node()), fastrand::u64(FREE_MIB));
    for node in sim.nodes().filter(|_| pressure.has_small_disks) {
        if sim.kind() != Kind::Cluster || Some(node) != spared {
            sim.disk(node).leave_free((free_mib << 20) + fastrand::u64(..2 << 20));
        }
    }
    let large = flood(sim, if pressure.has_small_disks { free_mib << 20 } else { 7 << 20 }).await;
    inject(run, &pressure.faults[1]).await;

    tracing::info!("the pressure has ended");
    let start = match pressure.is_by_size {
        // Retention counts sealed records, and removes what one WAL file held at a time.
        true => {
            let kept_bytes = RETENTION_BYTES + 2 * sim.setup.borrow().broker.engine.wal.file_bytes;
            large.iter().rev().nth(kept_bytes.div_ceil(RECORD_BYTES) as usize).copied().unwrap_or(0)
        }
        false => sim.end_offset(TOPIC, 0).await,
    };
    if pressure.timestamp == Timestamp::Tomorrow && !pressure.is_by_size {
        eventually(sim, async || check_alert(sim, &[RetentionHold::FutureTimestamp])).await;
        if pressure.storage != Topic::Local {
            eventually(sim, async || check_disks(sim, start).await).await;
        }
        // An object keeps the timestamp of a trimmed record until the next purge has rewritten it.
        let before = if pressure.storage == Topic::Local { first + 1 } else { start };
        sim.delete_records(TOPIC, 0, before).await.unwrap();
    }
    eventually(sim, async || check_retention(sim, start).await).await;
    eventually(sim, async || write(sim, RECORD_BYTES).await.map(drop).ok_or("writes do not resume".into()))
        .await;
    eventually(sim, async || check_alert(sim, &[])).await;
}

async fn eventually(sim: &Sim, check: impl AsyncFn() -> Result<(), String>) {
    let since = Instant::now();
    loop {
        faults::revive(sim);
        let Err(problem) = check().await else { return };
        promise!(since.elapsed() < WITHIN, "{WITHIN:?} after the faults, {problem}");
        pass(1000).await;
    }
}

/// The records before `start` are gone for clients and from every disk, and so is their space.
async fn check_retention(sim: &Sim, start: i64) -> Result<(), String> {
    let first = sim.start_offset(TOPIC, 0).await;
    if first < start {
        return Err(format!("retention keeps the offsets from {first} to {start}"));
    }
    check_disks(sim, start).await
}

/// The nodes' metric `thalweg_retention_held` has exactly these reasons for the topic.
fn check_alert(sim: &Sim, wanted: &[RetentionHold]) -> Result<(), String> {
    let serving = sim.nodes().filter(|node| sim.state(*node) == State::Serving);
    let holds = serving.flat_map(|node| sim.on_node(node, |broker| broker.topics.retention_holds()));
    let holds = BTreeSet::from_iter(holds.filter(|(topic, ..)| topic == TOPIC).map(|(.., hold)| hold));
    if holds.iter().eq(wanted) { Ok(()) } else { Err(format!("the alert names {holds:?}, not {wanted:?}")) }
}

async fn check_disks(sim: &Sim, start: i64) -> Result<(), String> {
    for node in sim.nodes().filter(|_| sim.kind() != Kind::Stateless) {
        if sim.state(node) != State::Serving {
            return Err(format!("node {node} does not serve"));
        }
        check_disk(sim, node, start).await.map_err(|problem| format!("node {node} {problem}"))?;
    }
    Ok(())
}

async fn check_disk(sim: &Sim, node: i32, start: i64) -> Result<(), String> {
    let replicas = sim.on_node(node, |broker| broker.log.partitions());
    for replica in replicas.iter().filter(|it| it.name().starts_with(&format!("topics/{TOPIC}/"))) {
        let info = sim.on_node(node, |_| replica.describe()).await.ok_or("has lost its replica")?;
        if info.local_start.0 < info.log_end.0.min(start as u64) {
            return Err(format!("keeps the offsets from {} to {start} on its disk", info.local_start));
        }
    }
    let wal_file_bytes = sim.setup.borrow().broker.engine.wal.file_bytes;
    for shard in 0..sim.on_node(node, |broker| broker.log.shards()) {
        let stats = sim.on_node(node, |broker| broker.log.stats(shard)).await.ok_or("has stopped")?;
        // The bound of `docs/operate/sizing.md`.
        let (bytes, live) = (stats.segment_bytes, stats.live_segment_bytes);
        if bytes > live * 13 / 10 + wal_file_bytes + stats.segments * (8 << 10) {
            return Err(format!("has {bytes} B of segments for {live} B of records"));
        }
    }
    Ok(())
}
