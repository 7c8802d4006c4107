//! What happens to the log, two hours at a time.

use thalweg::config::PartitionSettings;
use thalweg::internal::{creating, replacing};
use thalweg::{AppendError, Config, Offset, Retention};
use thalweg_io::sim::SimRandom;
use thalweg_tests::{Host, HostExt, Sim, small};

use crate::simulated::year::bounds::{BATCH_OVERHEAD_BYTES, Watch, check_space_and_files, writable_bytes};
use crate::simulated::year::model::{Model, Topic, Written};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 1440 * MINUTE_MS;
const STEPS_PER_DAY: u64 = 12;
/// Partitions without a retention, which come and go.
const TENANTS: usize = 5;
/// The time that maintenance gets to free a full disk: six of its check intervals.
const RECLAIM_MINUTES: u64 = 30;
const UNLIMITED: u64 = 1 << 40;

struct Story {
    host: Sim,
    random: SimRandom,
    model: Model,
    watch: Watch,
    tenants: Vec<String>,
    tenants_made: u64,
    /// The wall clock, which the records' timestamps follow, when the disk's clock was at zero.
    epoch_ms: i64,
}

fn config(random: &mut SimRandom) -> Config {
    let mut config = small();
    config.wal.file_bytes = 256 << 10;
    (config.segment.check_interval_ms, config.segment.seal_age_max_ms) = (5 * MINUTE_MS, 30 * MINUTE_MS);
    config.segment.run_bytes_min = 1 << random.below(11);
    config.segment.seal_files_max = 1 + random.below(2) as u32;
    config.segment.promote_partitions_max = 4 * random.below(3) as u32;
    config.threads.poll_us = 0;
    config
}

fn retaining(age_max_ms: Option<u64>, bytes_max: Option<u64>) -> PartitionSettings {
    PartitionSettings { retention: Retention { age_max_ms, bytes_max }, ..PartitionSettings::default() }
}

pub(super) async fn live(seed: u64, days: u64) {
    let mut story = Story::begin(seed).await;
    for day in 1..=days {
        for step in 0..STEPS_PER_DAY {
            story.produce().await;
            // Events come in turn, so that a short story has each of them.
            if step == 6 {
                story.event(day).await;
            }
            story.pause(DAY_MS / STEPS_PER_DAY).await;
            if step == 6 {
                check_space_and_files(&mut story.host, &story.model).await;
            }
        }
        let now_ms = story.now_ms();
        story.watch.check_files(&story.host, &story.model, now_ms);
        if day % 10 == 0 || day == days {
            story.check_all().await;
        }
    }
}

impl Story {
    async fn begin(seed: u64) -> Story {
        let mut random = SimRandom::new(seed, "year");
        let mut host = Sim::new(config(&mut random), seed);
        host.maintenance.scrub_period_ms = 7 * DAY_MS;
        host.maintenance.index_bytes_max = [0, 32 << 10, 16 << 20][seed as usize % 3];
        host.open().await;
        let epoch_ms =
            thalweg_io::Backend::wall_ms(&host.disk.backend()) - (host.disk.now().0 / 1_000_000) as i64;
        let (model, watch, tenants) = Default::default();
        let mut story = Story { host, random, model, watch, tenants, tenants_made: 0, epoch_ms };
        let compacted = PartitionSettings { compact: true, ..PartitionSettings::default() };
        for (name, config) in [
            ("idle", retaining(Some(1000 * DAY_MS), None)),
            ("busy", retaining(Some(DAY_MS), None)),
            ("sized", retaining(None, Some(300_000))),
            ("slow", retaining(Some(15 * DAY_MS), None)),
            ("audit", retaining(Some(500 * DAY_MS), None)),
            ("queue", PartitionSettings::default()),
            ("offsets", compacted),
            ("table", compacted),
        ] {
            story.create(name, config).await;
        }
        story.add_tenants().await;
        // Its records start out between those of the others.
        for _ in 0..20 {
            story.append("idle", 900).await.unwrap();
            story.produce().await;
        }
        story
    }

    fn now_ms(&self) -> i64 {
        self.epoch_ms + (self.host.disk.now().0 / 1_000_000) as i64
    }

    async fn create(&mut self, name: &str, config: PartitionSettings) {
        self.host.create_with(name, creating(config)).await.unwrap();
        self.model.topics.insert(name.to_owned(), Topic { config, ..Topic::default() });
    }

    async fn add_tenants(&mut self) {
        while self.tenants.len() < TENANTS {
            self.tenants_made += 1;
            let name = format!("tenant-{}", self.tenants_made);
            self.create(&name, PartitionSettings::default()).await;
            self.tenants.push(name);
        }
    }

    async fn delete_oldest_tenants(&mut self, count: usize) {
        for name in Vec::from_iter(self.tenants.drain(..count)) {
            self.host.delete(&name).await.unwrap_or_else(|error| panic!("full disk: {error}"));
            self.model.remove(&name, 0..self.model.topics[&name].records.len() as u64, self.now_ms());
            self.model.topics.remove(&name);
        }
    }

    async fn append(&mut self, name: &str, bytes: usize) -> Result<(), AppendError> {
        let (number, topic) = (self.model.written.len(), &self.model.topics[name]);
        let keys = if name == "table" { 200 } else { 5 };
        let key = topic.config.compact.then(|| self.random.below(keys));
        let offset = topic.records.len() as u64;
        let written = Written { offset, key, bytes, timestamp_ms: self.now_ms(), removed_ms: None };
        let appended = self.host.try_append(&self.host.partition(name), written.record(number)).await?;
        assert_eq!(appended.base_offset.0, offset, "records: {name}");
        self.model.written.push(written);
        self.model.produced_bytes += bytes as u64;
        self.model.topics.get_mut(name).expect("it exists").records.push(number);
        Ok(())
    }

    async fn produce(&mut self) {
        let own = [("busy", 20_000), ("sized", 6000), ("slow", 100), ("audit", 50), ("queue", 3000)];
        let compacted = [("offsets", 200), ("table", 2000)];
        let tenants = self.tenants.clone();
        for (name, bytes) in own.into_iter().chain(compacted).chain(tenants.iter().map(|it| (&**it, 5000))) {
            let bytes = bytes / 2 + self.random.below(bytes);
            self.append(name, bytes as usize).await.unwrap();
        }
    }

    async fn pause(&mut self, ms: u64) {
        self.host.pause(ms).await;
        for name in Vec::from_iter(self.model.topics.keys().cloned()) {
            let log_start = self.host.describe(&self.host.partition(&name)).await.log_start.0;
            self.model.observe(&name, log_start, self.now_ms());
        }
    }

    async fn event(&mut self, day: u64) {
        let queue = self.model.topics.get_mut("queue").expect("it exists");
        queue.trimmed_to =
            queue.trimmed_to.max((queue.records.len() as u64).saturating_sub(60 + self.random.below(30)));
        let trim = self.host.partition("queue").trim(Offset(queue.trimmed_to));
        self.host.drive(trim).await.unwrap();
        self.pause(0).await;
        match day % 20 {
            15 => {
                self.delete_oldest_tenants(2).await;
                self.add_tenants().await;
            }
            4 | 18 => self.fill_the_disk(day % 20 == 18).await,
            7 | 12 => {
                let config = retaining(Some((1 + self.random.below(4)) * DAY_MS / 2), None);
                self.host.drive(self.host.partition("busy").configure(replacing(config))).await.unwrap();
                // A longer retention keeps what has expired and is still there.
                let busy = self.model.topics.get_mut("busy").expect("it exists");
                (busy.config, busy.expired_to) = (config, busy.log_start);
                for number in &busy.records[busy.log_start as usize..] {
                    self.model.written[*number].removed_ms = None;
                }
            }
            _ => {}
        }
        if self.random.chance(0.3) {
            self.crash().await;
        }
    }

    /// Cuts the power somewhere in the background work.
    async fn crash(&mut self) {
        let stats = self.host.stats().await;
        assert_eq!(stats.corruptions, 0, "records: the scrub has found corruption");
        self.watch.rewritten_bytes += stats.rewritten_bytes;
        self.host.disk.crash_after(self.random.below(150));
        let end_ms = self.now_ms() + 40 * MINUTE_MS as i64;
        while !self.host.disk.is_off() && self.now_ms() < end_ms {
            self.host.pause(1000).await;
        }
        self.host.end_and_open(false).await;
    }

    /// Fills the disk with the tenants' records, and deletes two of the five. Another program may take the
    /// reserve first, which leaves the log as an earlier release did.
    async fn fill_the_disk(&mut self, is_reserve_taken: bool) {
        let capacity = UNLIMITED - self.host.disk.free_bytes() + (4 << 20);
        self.host.disk.set_capacity(capacity);
        let mut refusals = 0;
        for name in self.tenants.clone().iter().cycle() {
            if let Err(error) = self.append(name, 12_000).await {
                assert!(matches!(error, AppendError::OutOfSpace { .. }), "records: {error}");
                self.pause(MINUTE_MS).await;
                refusals += 1;
            }
            if refusals == 5 {
                break;
            }
        }
        let taken = if is_reserve_taken { self.host.disk.free_bytes() } else { 0 };
        self.host.disk.set_capacity(capacity - taken);
        let mut removed = 0;
        for name in &self.tenants[..2] {
            removed += self.host.describe(&self.host.partition(name)).await.bytes;
        }
        self.delete_oldest_tenants(2).await;
        self.pause(RECLAIM_MINUTES * MINUTE_MS).await;
        self.append(&self.tenants[0].clone(), 12_000)
            .await
            .unwrap_or_else(|error| panic!("full disk: {error}"));
        // A file with holes keeps its length, so the bound on space needs the reserve.
        if !is_reserve_taken {
            check_space_and_files(&mut self.host, &self.model).await;
        }
        // Later appends may outrun the reclaiming, and are then retried.
        let appends = writable_bytes(self.host.config(), removed, taken) / (12_000 + BATCH_OVERHEAD_BYTES);
        for name in self.tenants.clone().iter().cycle().take(appends as usize).skip(1) {
            let mut minutes = 0;
            while let Err(error) = self.append(name, 12_000).await {
                let is_retriable = matches!(error, AppendError::OutOfSpace { .. });
                assert!(is_retriable && minutes < RECLAIM_MINUTES, "full disk: {error}");
                minutes += 1;
                self.pause(MINUTE_MS).await;
            }
        }
        self.host.disk.set_capacity(UNLIMITED);
        self.add_tenants().await;
    }

    async fn check_all(&mut self) {
        for name in self.model.topics.keys() {
            self.model.check_records(&mut self.host, name).await;
        }
        let stats = self.host.stats().await;
        self.watch.check_writes(&self.model, &stats);
        let (rewritten, produced) =
            (self.watch.rewritten_bytes + stats.rewritten_bytes, self.model.produced_bytes);
        let (files, bytes, live, indexes) =
            (stats.segments, stats.segment_bytes, stats.live_segment_bytes, stats.index_files);
        println!("{files} segments take {bytes} B for {live} B; {indexes} index files");
        println!("{rewritten} B rewritten for {produced} B produced");
    }
}
