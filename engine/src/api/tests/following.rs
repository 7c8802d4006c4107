//! Views read the WALs of shards that are killed, or lose power, in the middle of cross-shard appends.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use thalweg_io::sim::{OpKind, SimDisk, SimOptions, SimRandom};

use super::atomics::{SHARDS, Threadless};
use super::viewing::{new_contents, resume, serve};
use crate::api::shared::server::{Contents, Server};
use crate::ids::GroupNumber;
use crate::recovery::host::{Host, Published};
use crate::{BatchView, FetchOptions, Offset, Partition, ReadFrom};

/// Opens a log with one partition on each shard.
pub(super) fn open_log(disk: &SimDisk) -> (Threadless, Vec<Partition>) {
    let mut log = Threadless::open(disk);
    for n in log.log.partitions().len()..SHARDS.into() {
        let creating = log.log.start_create(&format!("p{n}"), Default::default());
        log.block_on(disk, creating).unwrap();
    }
    let mut partitions = log.log.partitions();
    partitions.sort_by_key(Partition::shard);
    (log, partitions)
}

type Values = BTreeMap<Offset, Vec<u8>>;

fn values(batch: &BatchView) -> Values {
    batch.records().map(Result::unwrap).map(|it| (it.offset, it.value().unwrap().to_vec())).collect()
}

/// A writer's progress page.
type Page = Rc<RefCell<Published>>;

/// Completes the writer's requests while an update waits or retries. The guarantees exclude a device that
/// shows an unfinished write for 200 ms.
struct WorkingDevice {
    disk: SimDisk,
    change_time: Option<i64>,
    page: Option<Page>,
    seen: RefCell<Vec<GroupNumber>>,
}

impl Host for WorkingDevice {
    fn published(&self) -> Option<Published> {
        let published = self.page.as_ref()?.borrow().clone();
        self.seen.replace(published.groups.clone());
        Some(published)
    }

    fn has_news(&self) -> bool {
        self.page.as_ref().is_some_and(|page| page.borrow().groups != *self.seen.borrow())
    }

    fn followers(&self) -> Option<u64> {
        self.page.as_ref().map(|_| 1)
    }

    fn is_replaced(&self) -> bool {
        self.disk.complete_due();
        false
    }

    fn change_time(&self, _: &Path) -> Option<i64> {
        self.change_time
    }
}

/// Reads the partition of one shard.
struct Observer {
    shard: usize,
    contents: Option<Contents>,
    seen: Values,
}

impl Observer {
    fn new(disk: &SimDisk, shard: usize) -> Observer {
        let mut observer = Observer { shard, contents: Some(new_contents(disk)), seen: Values::new() };
        observer.poll(disk);
        observer
    }

    fn open(&mut self, disk: &SimDisk, page: Option<Page>) -> Server {
        // One observer gets timestamps that never change, which may delay records but must do no other harm.
        let change_time = (self.shard == 1).then_some(0);
        let host = WorkingDevice { disk: disk.clone(), change_time, page, seen: RefCell::default() };
        resume(disk, host, self.contents.take().unwrap())
    }

    fn poll(&mut self, disk: &SimDisk) {
        let mut view = self.open(disk, None);
        self.read(&mut view);
        self.contents = Some(view.close());
    }

    fn read(&mut self, view: &mut Server) {
        view.poll().unwrap();
        let next = self.seen.last_key_value().map_or(Offset(0), |(last, _)| last.plus(1));
        let partition = view.find(&format!("p{}", self.shard), None).unwrap().partition;
        let mut reader = partition.read(ReadFrom::Offset(next)).to_end();
        while let Some(batch) = serve(view, reader.next_batch()) {
            self.seen.append(&mut values(&batch.unwrap()));
        }
    }

    fn check(&self, disk: &SimDisk, log: &mut Threadless, partition: &Partition) {
        for (offset, value) in &self.seen {
            let options = FetchOptions { bytes_max: 1, ..FetchOptions::default() };
            let fetched = log.block_on(disk, partition.fetch(*offset, options)).unwrap();
            let stored = fetched.batches.first().map(values).unwrap_or_default();
            assert!(stored.get(offset) == Some(value), "recovery has dropped {offset} of {}", self.shard);
        }
    }
}

fn new_page(log: &Threadless, writer: u64) -> Page {
    let groups = log.shards.iter().map(|shard| shard.core.state().wal.durable).collect();
    Rc::new(RefCell::new(Published { writer, groups }))
}

fn update_page(page: &Page, log: &Threadless) {
    for (group, shard) in page.borrow_mut().groups.iter_mut().zip(&log.shards) {
        *group = shard.core.state().backup.published.max(*group);
    }
}

fn live(disk: &SimDisk, dice: &mut SimRandom, observers: &mut [Observer]) {
    let (mut log, partitions) = open_log(disk);
    // One follower does not poll during this writer's run, and keeps what it read from the previous writer.
    let (asleep, mut tickets) = (dice.below(SHARDS.into()) as usize, Vec::new());
    // Another one sees the writer's page.
    let (paged, page) = ((asleep + 1) % observers.len(), new_page(&log, dice.below(u64::MAX)));
    let mut view = observers[paged].open(disk, Some(page.clone()));
    for _ in 0..20 + dice.below(200) {
        update_page(&page, &log);
        let n = dice.below(SHARDS.into()) as usize;
        let value = dice.below(u64::MAX).to_le_bytes().repeat(1 + dice.below(1500) as usize);
        match dice.below(12) {
            0 => drop(partitions[n].append(value)),
            1 => {
                let part = |n: usize| (partitions[n % partitions.len()].clone(), value.clone().into());
                tickets.push(log.log.append_atomic(vec![part(n), part(n + 1)]));
            }
            2 if dice.chance(0.2) => {
                // The writer pauses, but the device does not hang: the guarantees exclude that.
                disk.advance_us(250_000);
                disk.complete_due();
            }
            2 => disk.advance_us(50),
            3..=4 if n == paged => observers[n].read(&mut view),
            3..=4 if n != asleep => observers[n].poll(disk),
            _ => drop(log.shards[n].turn()),
        }
    }
    observers[paged].contents = Some(view.close());
    disk.kill();
}

#[test]
fn recovery_keeps_all_that_a_follower_has_returned() {
    let mut returned = 0;
    let seeds = std::env::var("THALWEG_VIEW_SEEDS").map_or(24, |count| count.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        let (disk, mut dice) =
            (SimDisk::with_options(seed, SimOptions::random()), SimRandom::new(seed, "follow"));
        drop(open_log(&disk));
        let mut observers = Vec::from_iter((0..SHARDS.into()).map(|shard| Observer::new(&disk, shard)));
        for _ in 0..5 {
            live(&disk, &mut dice, &mut observers);
            disk.advance_us(dice.below(2) * 250_000);
            observers.iter_mut().for_each(|observer| observer.poll(&disk));
            if dice.chance(0.5) {
                disk.crash();
            }
        }
        let (mut log, partitions) = open_log(&disk);
        for (observer, partition) in observers.iter().zip(&partitions) {
            observer.check(&disk, &mut log, partition);
            returned += observer.seen.len();
        }
    }
    assert!(returned > 300, "the followers have returned only {returned} records");
}

#[test]
fn a_follower_crosses_files_by_itself_and_an_idle_poll_reads_a_few_blocks_of_each_shard() {
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let (mut log, partitions) = open_log(&disk);
    let mut observer = Observer::new(&disk, 0);
    for _ in 0..200 {
        log.block_on(&disk, partitions[0].append(vec![7; 20_000])).unwrap();
        observer.poll(&disk);
    }
    // The last poll may have come too soon after the one before it.
    disk.advance_us(50_000);
    disk.shift_wall_ms(60_000);
    observer.poll(&disk);
    // Nothing proves the last one durable, however old its timestamp is, until the follower syncs it.
    assert_eq!(observer.seen.len(), 199);
    disk.kill();
    disk.advance_us(250_000);
    observer.poll(&disk);
    assert_eq!(observer.seen.len(), 200);
    let count = || [OpKind::Read, OpKind::List, OpKind::Sync].map(|kind| disk.count(kind));
    let before = count();
    observer.poll(&disk);
    assert!(
        count()[0] - before[0] <= 10 * u64::from(SHARDS) && count()[1..] == before[1..],
        "{before:?}, then {:?}",
        count()
    );
}

#[test]
fn a_follower_with_the_page_gets_each_acknowledged_group_with_about_one_read() {
    let disk = SimDisk::with_options(1, SimOptions::kind());
    let (mut log, partitions) = open_log(&disk);
    let (mut observer, page) = (Observer::new(&disk, 0), new_page(&log, 1));
    let mut view = observer.open(&disk, Some(page.clone()));
    let mut reads = Vec::new();
    for count in 1..=100 {
        log.block_on(&disk, partitions[0].append("record")).unwrap();
        update_page(&page, &log);
        // Longer than the pause after a read.
        disk.advance_us(if count < 4 { 100_000 } else { 5000 });
        let before = disk.count(OpKind::Read);
        observer.read(&mut view);
        assert_eq!(observer.seen.len(), count);
        reads.push(disk.count(OpKind::Read) - before);
    }
    assert!(reads.iter().filter(|reads| **reads == 1).count() > 80, "{reads:?}");
}
