//! What a follower costs the device, how soon it gets records, and when it blames the device.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use thalweg_io::isolation::ran_in_child;
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimDisk, SimOptions};
use thalweg_io::{OpenMode, Reactor};
use tracing::{Event, Metadata, Subscriber, span};

use super::atomics::Threadless;
use super::following::open_log;
use super::viewing::{new_contents, resume};
use crate::Partition;
use crate::api::shared::server::Server;
use crate::ids::ShardId;
use crate::manifest::{load_live, load_stored, manifest_name};
use crate::recovery::host::{Host, Published};

/// One timestamp for all files of the first shard, which the test sets.
impl Host for Rc<Cell<i64>> {
    fn published(&self) -> Option<Published> {
        None
    }

    fn has_news(&self) -> bool {
        false
    }

    fn followers(&self) -> Option<u64> {
        None
    }

    fn is_replaced(&self) -> bool {
        false
    }

    fn change_time(&self, path: &Path) -> Option<i64> {
        Some(if path.starts_with("shard-0") { self.get() } else { 0 })
    }
}

/// A writer of `p0`, which is on the first of three shards, and a view that polls beside it.
struct Stage {
    disk: SimDisk,
    writer: Option<(Threadless, Vec<Partition>)>,
    view: Server,
    time: Rc<Cell<i64>>,
    has_timestamps: bool,
    /// The view's requests and bytes.
    read: (u64, u64),
    appended: u64,
}

impl Stage {
    fn new(has_timestamps: bool) -> Stage {
        let disk = SimDisk::with_options(1, SimOptions::kind());
        let (writer, time) = (Some(open_log(&disk)), Rc::new(Cell::new(0)));
        let mut view = resume(&disk, time.clone(), new_contents(&disk));
        view.refresh().unwrap();
        Stage { disk, writer, view, time, has_timestamps, read: (0, 0), appended: 0 }
    }

    fn append(&mut self, len: usize) {
        let (log, partitions) = self.writer.as_mut().unwrap();
        log.block_on(&self.disk, partitions[0].append(vec![7; len])).unwrap();
        self.appended += 1;
        self.touch();
    }

    fn touch(&self) {
        self.time.set(self.time.get() + i64::from(self.has_timestamps));
    }

    fn restart(&mut self) {
        self.writer = None;
        self.writer = Some(open_log(&self.disk));
        self.touch();
    }

    fn run(&mut self, ms: u64) {
        let end = self.disk.now().plus_us(ms * 1000);
        while self.disk.now() < end {
            let writes = self.disk.count(OpKind::Write);
            self.writer.iter_mut().flat_map(|(log, _)| &mut log.shards).for_each(|shard| _ = shard.turn());
            self.disk.advance_us(1000);
            self.disk.complete_due();
            if self.disk.count(OpKind::Write) > writes {
                self.touch();
            }
            let before = (self.disk.count(OpKind::Read), self.disk.bytes_read());
            self.view.poll().unwrap();
            self.read.0 += self.disk.count(OpKind::Read) - before.0;
            self.read.1 += self.disk.bytes_read() - before.1;
        }
    }

    /// Runs until the view has all records, and returns how long that took, ms.
    fn delay_ms(&mut self) -> u64 {
        let began = self.disk.now();
        let waited_ms = |stage: &Stage| stage.disk.now().since(began) / 1_000_000;
        while self.view.find("p0", None).unwrap().info.flushed.0 < self.appended {
            assert!(waited_ms(self) < 30_000, "the view has stopped");
            self.run(1);
        }
        waited_ms(self)
    }

    #[track_caller]
    fn check_idle(&mut self) {
        self.delay_ms();
        self.run(500);
        self.read = (0, 0);
        self.run(5000);
        println!("idle: {} reads and {} B a second", self.read.0 / 5, self.read.1 / 5);
        assert!(self.read.0 / 5 <= 10, "{:?} in 5 s", self.read);
    }
}

#[test]
fn an_idle_log_costs_a_follower_few_reads_and_its_next_record_comes_soon() {
    let mut stage = Stage::new(true);
    (0..100).for_each(|_| stage.append(20_000));
    stage.check_idle();
    // Some of these records are the first of a file or of a writer.
    for round in 0..40 {
        if round % 16 == 15 {
            stage.restart();
        }
        stage.append(30_000);
        assert!(stage.delay_ms() <= 210, "round {round}");
        stage.run(450);
    }
    // The writer ends without a proof for this record.
    stage.append(100);
    stage.writer = None;
    stage.check_idle();
}

#[test]
fn a_follower_of_a_busy_log_reads_little_more_than_the_new_bytes() {
    // These fit in one file, because each seal also costs an update of all shards.
    let (groups, mut least_bytes) = (80, u64::MAX);
    // What a burst costs depends on where it falls between two polls.
    for pause_ms in 0..10 {
        let mut stage = Stage::new(true);
        stage.append(100);
        stage.delay_ms();
        stage.run(pause_ms);
        stage.read = (0, 0);
        for _ in 0..groups {
            // Each group fills one block.
            stage.append(3000);
            stage.run(1);
        }
        assert!(stage.delay_ms() <= 50);
        let (reads, bytes) = stage.read;
        println!("busy: {reads} reads of {bytes} B, for {} B", groups * 4096);
        // The polls at both ends of so short a burst misjudge how much to read.
        assert!(bytes <= groups * 4096 * 2 && reads <= groups / 3);
        least_bytes = least_bytes.min(bytes);
    }
    assert!(least_bytes <= groups * 4096 * 7 / 4);
}

#[test]
fn a_follower_crosses_files_and_restarts_although_no_timestamp_changes() {
    let mut stage = Stage::new(false);
    stage.run(500);
    stage.append(100);
    assert!(stage.delay_ms() <= 720);
    // The follower has noticed, and is as quick as with timestamps.
    for round in 0..40 {
        if round % 16 == 15 {
            stage.restart();
        }
        stage.run(450);
        stage.append(30_000);
        assert!(stage.delay_ms() <= 210, "round {round}");
    }
}

#[test]
fn audits_find_a_new_file_that_no_timestamp_has_announced() {
    // In one of these logs, the last record is the first of its file.
    let delays_ms = [13, 14, 15, 16].map(|records| {
        let mut stage = Stage::new(false);
        (0..records).for_each(|_| stage.append(30_000));
        stage.run(100);
        stage.view = resume(&stage.disk, stage.time.clone(), new_contents(&stage.disk));
        stage.run(500);
        stage.append(30_000);
        stage.delay_ms()
    });
    assert!((721..20_000).contains(delays_ms.iter().max().unwrap()), "{delays_ms:?}");
}

#[test]
fn a_refresh_finds_records_in_files_that_recovery_has_cut_and_reused() {
    // The incomplete append ends a file or starts one, and the records after it may fill more files.
    for (before, after) in [(14, 1), (15, 1), (14, 20), (15, 20)] {
        let mut stage = Stage::new(true);
        (0..before).for_each(|_| stage.append(30_000));
        let (log, partitions) = stage.writer.as_mut().unwrap();
        let part = |n: usize, len| (partitions[n].clone(), vec![8; len].into());
        let atomic = log.log.append_atomic(vec![part(0, 30_000), part(1, 100)]);
        let _later = Vec::from_iter((0..after).map(|_| partitions[0].append(vec![8; 30_000])));
        // The second shard never writes its part.
        for _ in 0..2000 {
            log.shards[0].turn();
            stage.disk.advance_us(50);
        }
        assert!(!atomic.is_ready());
        stage.view.refresh().unwrap();
        stage.restart();
        for len in [100; 20].into_iter().chain([30_000; 20]) {
            stage.append(len);
            stage.view.refresh().unwrap();
            let flushed = stage.view.find("p0", None).unwrap().info.flushed;
            assert_eq!(flushed.0, stage.appended, "{before} records before the cut, {after} after it");
        }
    }
}

/// Counts the warnings about inconsistent reads.
#[derive(Default)]
struct Blames(AtomicU64);

impl Subscriber for Blames {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().ends_with("reread")
    }

    fn event(&self, _: &Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

#[test]
fn a_view_blames_the_device_for_a_misread_and_not_for_an_edit_of_the_manifest() {
    if ran_in_child() {
        return;
    }
    let blames = Arc::new(Blames::default());
    let _default = tracing::subscriber::set_default(blames.clone());
    let has_blamed = || blames.0.swap(0, Ordering::Relaxed) > 0;
    let mut stage = Stage::new(true);
    (0..40).for_each(|_| stage.append(30_000));
    stage.run(200);
    stage.writer = None;
    let (disk, dir) = (&stage.disk, Path::new("shard-0"));
    let (reactor, identity) =
        (Reactor::new(disk.backend()).erased(), new_contents(disk).0.superblock.directory);
    let load = || reactor.block_on(load_live(&reactor, dir, ShardId(0), identity)).unwrap();
    let loaded = load();
    assert!(loaded.last_edit > 0 && !has_blamed());
    // Some reads come before the last edit is written.
    let mut earlier = disk.contents(dir.join(manifest_name(loaded.generation))).unwrap();
    earlier[loaded.last_edit as usize..].fill(0);
    disk.put("earlier", &earlier);
    let early = |reads| {
        disk.plan(
            FaultRule::new(OpKind::Read, Effect::MisdirectTo("earlier".into())).on("MANIFEST").times(reads),
        );
    };
    for reads in [1, 2] {
        early(reads);
        assert_eq!((load().last_crc, has_blamed()), (loaded.last_crc, false));
    }
    // Under the lock, only the device can explain the same reads.
    early(1);
    reactor.block_on(load_stored(&reactor, dir, ShardId(0), identity, OpenMode::Read)).unwrap();
    assert!(has_blamed());
    for skip in [1, 2] {
        disk.plan(FaultRule::new(OpKind::Read, Effect::FlipBit).on("MANIFEST").skip(skip));
        assert_eq!((load().last_crc, has_blamed()), (loaded.last_crc, true));
    }
}
