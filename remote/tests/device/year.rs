//! A seeded year: a short run each day, through outages, a slow link and revoked keys, with copies, restores
//! and new disks. The seed decides the events; the threads of the log and its tier are real.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tempfile::TempDir;
use thalweg::internal::block_on;
use thalweg::{AppendError, Config, Engine, Offset, PartitionConfig, ReadFrom};
use thalweg_io::isolation::ran_in_child;
use thalweg_io::sim::system::skip_seconds;
use thalweg_remote::internal::store::Hooked;
use thalweg_remote::internal::tier::read_catalog;
use thalweg_remote::internal::tiered::Attachment;
use thalweg_remote::store::{Memory, ObjectStore};
use thalweg_remote::subscriptions::{Cursors, Subscription};
use thalweg_remote::tier::TierConfig;
use thalweg_remote::{Archive, OpenError, give_up, status, take_over, upload};

use crate::ledger::{Ledger, Writer};
use crate::link::{Link, State, URL};

const DAYS: usize = 365;
const DAY_MS: u64 = 86_400_000;
/// It keeps three days on disk, and has a subscription.
const READINGS: &str = "readings";
const ALARMS: &str = "alarms";
const EMPTY: &str = "empty";
/// A year's uploads are merged and collected, although no run lasts until a pass is due.
const USED_OBJECTS_MAX: usize = DAYS / 2;
const UNUSED_OBJECTS_MAX: usize = 40;

#[derive(Clone, Copy, Debug)]
enum Event {
    Ordinary,
    /// The link has this state for some days.
    Trouble(State),
    Trim,
    Rename,
    Backup,
    /// A copy is opened with the URL, and then gives the store up.
    Trial,
    /// A copy, or a recovery into another directory, takes the store. The device later takes it back.
    Takeover,
    Restore,
    NewDisk,
}

const EVENTS: [(Event, usize); 10] = [
    (Event::Trouble(State::Down), 10),
    (Event::Trouble(State::Revoked), 6),
    (Event::Trouble(State::Slow), 8),
    (Event::Trim, 12),
    (Event::Rename, 4),
    (Event::Backup, 12),
    (Event::Trial, 5),
    (Event::Takeover, 8),
    (Event::Restore, 5),
    (Event::NewDisk, 5),
];

struct Directory {
    path: PathBuf,
    shards: u16,
    writer: Writer,
}

impl Directory {
    fn config(&self) -> Config {
        Config::small(&self.path).with_shards(self.shards)
    }
}

struct World {
    root: TempDir,
    random: Rng,
    bucket: Memory,
    link: Arc<Hooked<Link>>,
    /// The link's state today, and for how many more days.
    trouble: (State, u32),
    ledger: Ledger,
    directories: u32,
    term: u32,
    /// The last backup, and its number of shards.
    backup: Option<(PathBuf, u16)>,
    /// The subscription's position at the last complete upload.
    uploaded_cursor: Option<Offset>,
}

fn subscription(engine: &Engine) -> Subscription {
    Cursors::in_log(engine).unwrap().subscription("billing", &engine.partition(READINGS).unwrap())
}

fn is_owner(engine: &Engine) -> bool {
    status(engine).unwrap().is_owner
}

impl World {
    fn new(seed: u64) -> World {
        let bucket = Memory::default();
        World {
            root: tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap(),
            random: Rng::with_seed(seed),
            link: Hooked::new(Arc::new(bucket.clone()), Link::default()),
            bucket,
            // The device first starts without a network.
            trouble: (State::Down, 2),
            ledger: Ledger::default(),
            directories: 0,
            term: 0,
            backup: None,
            uploaded_cursor: None,
        }
    }

    fn new_directory(&mut self, shards: u16) -> Directory {
        self.directories += 1;
        let writer = Writer { directory: self.directories, term: self.term };
        Directory { path: self.root.path().join(format!("data-{}", self.directories)), shards, writer }
    }

    fn copy(&mut self, original: &Directory) -> Directory {
        let copy = self.new_directory(original.shards);
        assert!(Command::new("cp").arg("-a").args([&original.path, &copy.path]).status().unwrap().success());
        copy
    }

    fn attachment(&self, directory: &Directory) -> Attachment {
        let mut attachment = Attachment::new(&directory.path, URL, TierConfig::default()).unwrap();
        // Without retries, which would take real time.
        attachment.store = self.link.clone();
        attachment
    }

    /// Starts the device's program, which states its partitions each time.
    fn open(&self, directory: &Directory, link: State) -> Engine {
        self.link.set(link);
        let engine = self.attachment(directory).open(|| Engine::open(directory.config())).unwrap();
        let readings =
            PartitionConfig::default().with_tiered(true).with_retention_age_max_ms(Some(3 * DAY_MS));
        engine.open_or_create(READINGS, readings).unwrap();
        engine.open_or_create(ALARMS, PartitionConfig::default()).unwrap();
        engine.open_or_create(EMPTY, PartitionConfig::default()).unwrap();
        engine
    }

    fn recover(&self, directory: &Directory, link: State) -> Result<Engine, OpenError> {
        self.link.set(link);
        self.attachment(directory).open_or_recover(|| Engine::open(directory.config()))
    }

    fn append(&mut self, engine: &Engine, directory: &Directory) {
        for _ in 0..self.random.u32(1..8) {
            let name = if self.random.u32(..4) == 0 { ALARMS } else { READINGS };
            let value = self.ledger.next_value(self.random.usize(20..4000));
            let appended = engine.partition(name).unwrap().append_blocking(value).unwrap();
            self.ledger.acknowledge(directory.writer, name, appended.base_offset);
        }
    }

    fn read_store(&mut self) {
        let Ok(archive) = Archive::with_store(Arc::new(self.bucket.clone())) else {
            return self.ledger.see_store(&BTreeSet::new());
        };
        let partitions =
            archive.partitions().unwrap().into_iter().map(|it| archive.partition(&it.name).unwrap());
        let found = partitions.flat_map(|it| self.ledger.read(&it, ReadFrom::Earliest)).collect();
        self.ledger.see_store(&found);
    }

    /// Checks what a directory reads. Only an owner with a reliable link has to read beyond its disk.
    fn check(&mut self, engine: &Engine, directory: &Directory, link: State) {
        let reads_store = link.is_reliable() && is_owner(engine);
        let mut found = BTreeSet::new();
        for partition in [READINGS, ALARMS].map(|name| engine.partition(name).unwrap()) {
            let on_disk = ReadFrom::Offset(partition.describe().wait().unwrap().local_start);
            found
                .extend(self.ledger.read(&partition, if reads_store { ReadFrom::Earliest } else { on_disk }));
        }
        self.read_store();
        match reads_store {
            true => self.ledger.check_owner(directory.writer.directory, &found),
            false => self.ledger.check_disk(directory.writer.directory, &found),
        }
    }

    /// One run of the owner, which ends in any way.
    fn run(&mut self, directory: &Directory, mut link: State, trims: bool) {
        if link == State::Up && self.random.u32(..8) == 0 {
            link = State::Failing(self.random.u32(..50));
        }
        let engine = self.open(directory, link);
        assert!(is_owner(&engine), "{:?}", status(&engine));
        self.append(&engine, directory);
        let readings = engine.partition(READINGS).unwrap();
        let end = readings.describe().wait().unwrap().log_end;
        if trims {
            let start = Offset(end.0.saturating_sub(self.random.u64(..200)));
            readings.trim(start).wait().unwrap();
            self.ledger.trim(READINGS, start);
            assert!(readings.describe().wait().unwrap().log_start >= start);
        }
        let cursor = subscription(&engine).checkpoint(end).wait().unwrap();
        assert_eq!(cursor, end, "the cursor lies beyond the records");
        if self.random.u32(..10) == 0 {
            self.check(&engine, directory, link);
        }
        if link == State::Revoked && self.random.u32(..4) == 0 {
            let refusal = upload(&engine).unwrap_err().to_string();
            assert!(refusal.contains("injected fault"), "{refusal}");
            // The device gets its new key while it runs.
            (self.trouble, link) = ((State::Up, 0), State::Up);
            self.link.set(link);
        }
        if !link.is_reliable() || self.random.u32(..5) == 0 {
            let timeout = Duration::from_millis(self.random.u64(..15));
            if engine.close_timeout(timeout).is_err() {
                return;
            }
        } else {
            engine.close().unwrap();
        }
        self.uploaded_cursor = Some(cursor);
        if !link.is_reliable() || self.random.u32(..10) == 0 {
            self.read_store();
            self.ledger.check_uploaded(Some(directory.writer.directory));
        }
    }

    /// Opens a directory that is not the owner. Whatever it does then must leave the store alone.
    fn open_as_other(&mut self, directory: &Directory, link: State) -> Engine {
        let writes = self.link.writes();
        let engine = self.open(directory, link);
        assert!(!is_owner(&engine), "{:?}", status(&engine));
        let refused = engine.partition(READINGS).unwrap().append_blocking("refused").unwrap_err();
        assert!(matches!(refused, AppendError::NotOwner(_)), "{refused}");
        assert!(upload(&engine).is_err());
        self.check(&engine, directory, link);
        assert_eq!(self.link.writes(), writes, "a directory that is not the owner wrote to the store");
        engine
    }

    /// Returns whether a loss was named.
    fn take_over(&mut self, directory: &mut Directory) -> bool {
        let engine = self.open_as_other(directory, State::Up);
        if self.random.bool() {
            self.link.set(State::Failing(self.random.u32(..30)));
            // The loss must be named by a call that succeeds.
            take_over(&engine).iter().for_each(|lost| self.ledger.accept(lost));
            self.link.set(State::Up);
        }
        let lost = take_over(&engine).unwrap();
        self.ledger.accept(&lost);
        self.begin_term(engine, directory);
        !lost.is_empty()
    }

    fn begin_term(&mut self, engine: Engine, directory: &mut Directory) {
        self.term += 1;
        directory.writer.term = self.term;
        assert!(is_owner(&engine));
        self.check(&engine, directory, State::Up);
        let end = engine.partition(READINGS).unwrap().describe().wait().unwrap().log_end;
        let cursor = subscription(&engine).position().wait().unwrap();
        assert!(cursor <= Some(end), "the cursor {cursor:?} lies beyond {end}");
        engine.close().unwrap();
        self.uploaded_cursor = None;
    }

    /// Resumes the store's log in a new directory, after attempts that fail.
    fn resume(&mut self) -> Directory {
        let shards = self.random.u16(1..4);
        let mut directory = self.new_directory(shards);
        self.link.set(State::Up);
        let refusal = self.attachment(&directory).open(|| Engine::open(directory.config())).err().unwrap();
        assert!(refusal.to_string().contains("recover"), "{refusal}");
        assert!(self.recover(&directory, State::Down).is_err());
        assert!(!directory.path.exists(), "a refused opening has left files");
        let steps = self.random.u32(..80);
        if let Ok(engine) = self.recover(&directory, State::Failing(steps)) {
            drop(engine.close_timeout(Duration::ZERO));
        }
        let engine = self.recover(&directory, State::Up).unwrap();
        let readings = engine.partition(READINGS).unwrap().describe().wait().unwrap();
        assert_eq!(readings.config.retention.age_max_ms, Some(3 * DAY_MS));
        assert!(engine.partition(EMPTY).is_ok());
        let cursor = subscription(&engine).position().wait().unwrap();
        assert!(cursor >= self.uploaded_cursor, "{cursor:?} is before {:?}", self.uploaded_cursor);
        self.begin_term(engine, &mut directory);
        directory
    }

    fn discard(&mut self, directory: &Directory) {
        self.read_store();
        self.ledger.lose_disk(directory.writer.directory);
        std::fs::remove_dir_all(&directory.path).unwrap();
    }

    fn trial(&mut self, device: &Directory) {
        let copy = self.copy(device);
        let writes = self.link.writes();
        let engine = self.open_as_other(&copy, self.trouble.0);
        let readings = engine.partition(READINGS).unwrap();
        readings.trim(readings.describe().wait().unwrap().log_end).wait().unwrap();
        give_up(&engine).unwrap();
        readings.append_blocking("only in the copy").unwrap();
        engine.close().unwrap();
        assert_eq!(self.link.writes(), writes, "a copy wrote to the store");
        self.discard(&copy);
    }

    fn takeover(&mut self, device: &mut Directory) {
        self.read_store();
        let other = if self.random.bool() {
            self.resume()
        } else {
            let mut copy = self.copy(device);
            self.take_over(&mut copy);
            copy
        };
        let appends = self.random.bool();
        if appends {
            self.run(&other, State::Up, false);
        }
        if self.random.bool() {
            // Without a network, the device cannot know.
            self.run(device, State::Down, false);
        }
        drop(self.open_as_other(device, State::Up));
        drop(self.open_as_other(device, State::Down));
        self.discard(&other);
        let has_lost = self.take_over(device);
        assert!(appends || !has_lost, "records were lost although the other directory appended none");
    }

    fn day(&mut self, device: &mut Directory, event: Event) {
        // The store has a log from the first complete upload on.
        let has_log = self.term > 0 || self.uploaded_cursor.is_some();
        match event {
            Event::Trouble(state) => self.trouble = (state, self.random.u32(1..8)),
            Event::Rename => {
                let path = self.new_directory(device.shards).path;
                std::fs::rename(std::mem::replace(&mut device.path, path), &device.path).unwrap();
            }
            Event::Backup => {
                let path = self.new_directory(device.shards).path;
                let engine = self.open(device, self.trouble.0);
                engine.backup(&path).wait().unwrap();
                drop(engine.close_timeout(Duration::ZERO));
                if let Some((previous, _)) = self.backup.replace((path, device.shards)) {
                    std::fs::remove_dir_all(previous).unwrap();
                }
            }
            Event::Trial if has_log => self.trial(device),
            Event::Takeover if has_log => self.takeover(device),
            Event::Restore if has_log && let Some((backup, shards)) = self.backup.clone() => {
                self.discard(device);
                *device = self.new_directory(shards);
                thalweg::restore(&backup, &device.path).unwrap();
                self.take_over(device);
            }
            Event::NewDisk if has_log => {
                self.discard(device);
                *device = self.resume();
            }
            _ => {}
        }
        self.run(device, self.trouble.0, matches!(event, Event::Trim));
        self.trouble = if self.trouble.1 > 1 { (self.trouble.0, self.trouble.1 - 1) } else { (State::Up, 0) };
    }
}

fn simulate(seed: u64) {
    let mut world = World::new(seed);
    let mut events = Vec::from_iter(EVENTS.iter().flat_map(|&(event, count)| vec![event; count]));
    events.resize(DAYS, Event::Ordinary);
    world.random.shuffle(&mut events);
    let mut device = world.new_directory(1);
    for (day, event) in events.into_iter().enumerate() {
        println!("seed {seed}, day {day}: {event:?}, {:?}", world.trouble.0);
        world.day(&mut device, event);
        skip_seconds((DAY_MS / 1000) as i64);
    }
    let engine = world.open(&device, State::Up);
    upload(&engine).unwrap();
    world.check(&engine, &device, State::Up);
    world.ledger.check_uploaded(None);
    let on_disk = engine.partition(READINGS).unwrap().describe().wait().unwrap();
    assert!(on_disk.log_end.0 - on_disk.local_start.0 < 200, "retention does not free the disk: {on_disk:?}");
    engine.close().unwrap();
    let objects = block_on(world.bucket.list("segment/", "", usize::MAX)).unwrap().len();
    let used = block_on(read_catalog(&world.bucket)).unwrap().objects.len();
    println!("the store has {objects} objects, of which {used} are in use");
    assert!(
        used <= USED_OBJECTS_MAX && objects - used <= UNUSED_OBJECTS_MAX,
        "{used} of {objects} are in use"
    );
}

#[test]
fn a_year_loses_no_record_and_repeats_no_offset_in_silence() {
    if ran_in_child() {
        return;
    }
    let seeds = std::env::var("THALWEG_DEVICE_SEEDS").unwrap_or_else(|_| "0..1".to_owned());
    let (first, end) = seeds.split_once("..").expect("a range of seeds");
    (first.parse().unwrap()..end.parse().unwrap()).for_each(simulate);
}
