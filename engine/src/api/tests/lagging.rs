//! Views beside a writer that seals files faster than they read them.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;

use thalweg_io::sim::{SimDisk, SimOptions, SimRandom};

use super::atomics::{SHARDS, Threadless};
use super::following::open_log;
use super::viewing::{new_contents, resume, serve};
use crate::api::shared::server::Server;
use crate::recovery::host::{Host, Published};
use crate::{Offset, Partition, PartitionConfig, ReadFrom};

const RECORD_BYTES: u64 = 28_000;
const FILE_BYTES: u64 = 512 << 10;

/// Appends `speed` bytes for each byte that a view reads, between the steps of its updates.
struct FastWriter {
    disk: SimDisk,
    dice: SimRandom,
    log: Threadless,
    /// One on each shard.
    bulk: Vec<Partition>,
    /// How many of them it fills.
    busy: u64,
    /// Partitions of different shards, to which it appends atomically.
    joint: Vec<Partition>,
    has_page: bool,
    speed: u64,
    /// The bytes that the disk had read when the writer last paused.
    read_at_pause: u64,
    read_by_views: u64,
    appended: [u64; SHARDS as usize],
    joint_appended: u64,
}

type Shared = Rc<RefCell<FastWriter>>;

impl FastWriter {
    fn start(seed: u64, busy: u64, joint: usize, has_page: bool) -> (SimDisk, Shared) {
        let disk = SimDisk::with_options(seed, SimOptions::kind());
        let (mut log, bulk) = open_log(&disk);
        let create = |n| {
            let creating = log.log.start_create(&format!("joint{n}"), PartitionConfig::default());
            log.block_on(&disk, creating).unwrap()
        };
        let joint = (0..joint).map(create).collect();
        let mut writer = FastWriter {
            disk: disk.clone(),
            dice: SimRandom::new(seed, "writer"),
            log,
            bulk,
            busy,
            joint,
            has_page,
            speed: 2,
            read_at_pause: 0,
            read_by_views: 0,
            appended: [0; _],
            joint_appended: 0,
        };
        writer.write(2 * FILE_BYTES);
        (disk, Rc::new(RefCell::new(writer)))
    }

    fn write(&mut self, bytes: u64) {
        for _ in 0..bytes.div_ceil(RECORD_BYTES) {
            let shard = self.dice.below(self.busy) as usize;
            let append = self.bulk[shard].append(vec![7; RECORD_BYTES as usize]);
            self.log.block_on(&self.disk, append).unwrap();
            self.appended[shard] += 1;
            if !self.joint.is_empty() && self.dice.chance(0.3) {
                let parts = self.joint.iter().map(|partition| (partition.clone(), "part".into()));
                let append = self.log.log.append_atomic(parts.collect());
                self.log.block_on(&self.disk, append).unwrap();
                self.joint_appended += 1;
            }
            self.work();
        }
        self.read_at_pause = self.disk.bytes_read();
    }

    /// Lets the shards seal, and prove their last groups durable.
    fn work(&mut self) {
        for _ in 0..20 {
            self.log.shards.iter_mut().for_each(|shard| _ = shard.turn());
            self.disk.advance_us(100);
        }
    }

    fn keep_ahead(&mut self) {
        let read = self.disk.bytes_read() - self.read_at_pause;
        self.read_by_views += read;
        self.write(self.speed * read);
    }
}

impl Host for Shared {
    fn published(&self) -> Option<Published> {
        let writer = self.borrow();
        let groups = writer.log.shards.iter().map(|shard| shard.core.state().backup.published).collect();
        writer.has_page.then_some(Published { writer: 1, groups })
    }

    fn has_news(&self) -> bool {
        self.borrow().has_page
    }

    fn followers(&self) -> Option<u64> {
        self.borrow().has_page.then_some(1)
    }

    /// An update asks this after each step.
    fn is_replaced(&self) -> bool {
        self.borrow_mut().keep_ahead();
        false
    }

    fn change_time(&self, _: &Path) -> Option<i64> {
        None
    }
}

fn end_of(view: &Server, name: &str) -> u64 {
    view.find(name, None).unwrap().info.flushed.0
}

#[test]
fn a_view_opens_and_refreshes_beside_a_writer_that_is_faster_than_its_reads() {
    for (has_page, joint) in [(true, 0), (false, 0), (true, 2), (false, 2)] {
        let (disk, writer) = FastWriter::start(1, 1, joint, has_page);
        writer.borrow_mut().speed = 3;
        let mut view = resume(&disk, writer.clone(), new_contents(&disk));
        for _ in 0..3 {
            let acknowledged = writer.borrow().appended[0];
            view.refresh().unwrap();
            view.check_whole().unwrap();
            assert!(end_of(&view, "p0") >= acknowledged);
            let read = std::mem::take(&mut writer.borrow_mut().read_by_views);
            // Without a page, the first update also searches the unused parts of all files.
            let files_max = if has_page { 6 } else { 24 };
            assert!(read <= files_max * FILE_BYTES, "{read} B with a page: {has_page}, {joint} joint");
        }
    }
}

#[test]
fn a_view_that_lags_shows_whole_atomic_appends_although_their_parts_are_sealed_at_different_times() {
    let mut lagged = 0;
    for seed in 0..std::env::var("THALWEG_VIEW_SEEDS").map_or(6, |it| it.parse().unwrap()) {
        println!("seed {seed}");
        let (disk, writer) = FastWriter::start(seed, 1 + seed % 3, SHARDS.into(), seed % 2 == 0);
        let mut view = resume(&disk, writer.clone(), new_contents(&disk));
        let mut acknowledged = 0;
        for round in 0..12 {
            if round % 6 == 0 {
                acknowledged = writer.borrow().joint_appended;
                view.refresh().unwrap();
            } else {
                writer.borrow_mut().write(FILE_BYTES);
                view.poll().unwrap();
            }
            let ends = [0, 1, 2].map(|n| end_of(&view, &format!("joint{n}")));
            assert!(ends == [ends[0]; 3] && ends[0] >= acknowledged, "{ends:?}, {acknowledged} acknowledged");
            lagged += u64::from(ends[0] < writer.borrow().joint_appended);
        }
    }
    assert!(lagged > 0, "the views have kept up");
}

#[test]
fn a_follower_that_lags_reads_each_record_from_the_disk_about_once() {
    let (disk, writer) = FastWriter::start(1, 1, 0, true);
    let mut view = resume(&disk, writer.clone(), new_contents(&disk));
    view.refresh().unwrap();
    let start = Offset(end_of(&view, "p0"));
    let mut reader = view.find("p0", None).unwrap().partition.read(ReadFrom::Offset(start));
    writer.borrow_mut().speed = 1;
    writer.borrow_mut().read_by_views = 0;
    writer.borrow_mut().write(3 * FILE_BYTES);
    let records = 400;
    for offset in start.0..start.0 + records {
        let batch = serve(&mut view, reader.next_batch()).unwrap().unwrap();
        assert_eq!(batch.base_offset(), Offset(offset));
        writer.borrow_mut().keep_ahead();
    }
    let read = writer.borrow().read_by_views;
    assert!(read <= records * RECORD_BYTES * 3 / 2, "{read} B for {} B", records * RECORD_BYTES);
}
