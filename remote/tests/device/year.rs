//! A seeded year: a short run each day, through outages, a slow link and revoked keys, with a store that
//! comes late, erasures, copies, restores, new disks and deploys. The seed decides the events; the threads of
//! the log and its tier are real.

use std::time::Duration;

use thalweg::internal::block_on;
use thalweg::{AppendError, Engine, Offset, PartitionConfig};
use thalweg_io::isolation::ran_in_child;
use thalweg_io::sim::system::skip_seconds;
use thalweg_remote::internal::tier::read_catalog;
use thalweg_remote::store::ObjectStore;
use thalweg_remote::tier::RecoverError;
use thalweg_remote::{OpenError, give_up, status, take_over, take_over_accepting_loss, upload};

use crate::customers::{Customers, PROFILES};
use crate::link::State;
use crate::world::{
    ALARMS, DAY_MS, Directory, EMPTY, READINGS, World, is_owner, state_partitions, subscription,
};

const DAYS: usize = 365;
const DAYS_WITHOUT_STORE: usize = 5;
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
    /// It has a short retention for the alarms, which an operator lifts right afterwards.
    Backup,
    /// A copy is opened with the URL, and then gives the store up.
    Trial,
    /// A copy, or a recovery into another directory, takes the store. The device later takes it back.
    Takeover,
    Restore,
    NewDisk,
    /// A new instance recovers while the device still appends.
    Deploy,
    NewCustomer,
    Erasure,
}

const EVENTS: [(Event, usize); 13] = [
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
    (Event::Deploy, 5),
    (Event::NewCustomer, 14),
    (Event::Erasure, 10),
];

impl World {
    /// Opens a directory that is not the owner. Whatever it does then must leave the store alone.
    fn open_as_other(&mut self, directory: &Directory, link: State) -> Engine {
        let writes = self.link.writes();
        let engine = self.open(directory, link);
        assert!(!is_owner(&engine), "{:?}", status(&engine));
        let refused = engine.partition(READINGS).unwrap().append_blocking("refused").unwrap_err();
        assert!(matches!(refused, AppendError::NotOwner(_)), "{refused}");
        assert!(upload(&engine).is_err() && engine.delete(ALARMS).is_err());
        engine.partition(READINGS).unwrap().trim(Offset(1)).wait().unwrap_err();
        self.check(&engine, directory, link);
        assert_eq!(self.link.writes(), writes, "a directory that is not the owner wrote to the store");
        engine
    }

    /// Returns whether a loss was named.
    fn take_over(&mut self, directory: &mut Directory) -> bool {
        let engine = self.open_as_other(directory, State::Up);
        if self.random.bool() {
            self.link.set(State::Failing(self.random.u32(..30)));
            drop(take_over(&engine));
            self.link.set(State::Up);
        }
        let lost = match take_over(&engine) {
            Err(OpenError::Recover(RecoverError::WouldDrop(dropped))) => {
                self.check(&engine, directory, State::Up);
                let lost = take_over_accepting_loss(&engine).unwrap();
                assert!(dropped.iter().all(|it| lost.contains(it)), "{dropped:?} are not among {lost:?}");
                self.ledger.accept(&lost);
                lost
            }
            // The ledger releases nothing, so this must have kept every record.
            taken => taken.unwrap(),
        };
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
        let alarms = engine.partition(ALARMS).unwrap().describe().wait().unwrap();
        assert_eq!(alarms.config.store_retention.age_max_ms, None, "a retention has returned");
        self.customers.check_erased(&engine.partition(PROFILES).unwrap());
        self.customers.decide(&engine);
        self.close(engine, directory, None);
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
        give_up(&engine).unwrap();
        readings.trim(readings.describe().wait().unwrap().log_end).wait().unwrap();
        take_over(&engine).unwrap_err();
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

    /// The device has run without a store, and first starts with one while the network is down.
    fn add_store(&mut self, device: &Directory) {
        Customers::compact_history(Engine::open(device.config()).unwrap());
        for _ in 0..DAYS_WITHOUT_STORE {
            let engine = Engine::open(device.config()).unwrap();
            state_partitions(&engine);
            self.append(&engine, device);
            engine.close().unwrap();
            skip_seconds((DAY_MS / 1000) as i64);
        }
        self.run(device, State::Down, false);
        let engine = self.open(device, State::Up);
        for name in [ALARMS, EMPTY, PROFILES] {
            let refusal = upload(&engine).unwrap_err().to_string();
            assert!(refusal.contains(name), "{refusal}");
            let archive = self.archive().unwrap();
            assert!(archive.partition(READINGS).is_ok() && archive.partition(name).is_err());
            let tiered = PartitionConfig::default().with_tiered(true);
            engine.partition(name).unwrap().configure(tiered).wait().unwrap();
        }
        self.upload(&engine, device);
        self.close(engine, device, None);
    }

    fn back_up(&mut self, device: &Directory) {
        let path = self.new_directory(device.shards).path;
        // Without a network, so that the store never applies the retention.
        let engine = self.open(device, State::Down);
        let alarms = engine.partition(ALARMS).unwrap();
        let keeping = |age_ms| PartitionConfig::default().with_store_retention_age_max_ms(age_ms);
        alarms.configure(keeping(Some(DAY_MS))).wait().unwrap();
        engine.backup(&path).wait().unwrap();
        alarms.configure(keeping(None)).wait().unwrap();
        self.close(engine, device, Some(Duration::ZERO));
        if let Some((previous, _)) = self.backup.replace((path, device.shards)) {
            std::fs::remove_dir_all(previous).unwrap();
        }
    }

    fn deploy(&mut self, device: &mut Directory) {
        self.link.set(State::Up);
        let mut old = self.attachment(device);
        old.config.upload_age_max_ms = 50;
        let engine = old.open(|| Engine::open(device.config())).unwrap();
        let shards = self.random.u16(1..4);
        let mut next = self.new_directory(shards);
        let mut new = self.attachment(&next);
        new.config.recovery_wait_ms = u64::MAX;
        let config = next.config();
        let recovering = std::thread::spawn(move || new.open_or_recover(|| Engine::open(config)).unwrap());
        let readings = engine.partition(READINGS).unwrap();
        while let Ok(appended) = readings.append_blocking(self.ledger.next_value(20)) {
            self.ledger.acknowledge(device.writer, READINGS, appended.base_offset);
            std::thread::sleep(Duration::from_millis(10));
        }
        let recovered = recovering.join().unwrap();
        self.close(engine, device, None);
        self.discard(device);
        self.begin_term(recovered, &mut next);
        *device = next;
    }

    fn day(&mut self, device: &mut Directory, event: Event) {
        match event {
            Event::Trouble(state) => self.trouble = (state, self.random.u32(1..8)),
            Event::Rename => {
                let path = self.new_directory(device.shards).path;
                std::fs::rename(std::mem::replace(&mut device.path, path), &device.path).unwrap();
            }
            Event::Backup => self.back_up(device),
            Event::Trial => self.trial(device),
            Event::Takeover => self.takeover(device),
            Event::Restore if let Some((backup, shards)) = self.backup.clone() => {
                self.discard(device);
                *device = self.new_directory(shards);
                thalweg::restore(&backup, &device.path).unwrap();
                self.take_over(device);
            }
            Event::NewDisk => {
                self.discard(device);
                *device = self.resume();
            }
            Event::Deploy => self.deploy(device),
            Event::NewCustomer => {
                let engine = self.open(device, self.trouble.0);
                self.customers.add(&engine);
                self.close(engine, device, Some(Duration::ZERO));
            }
            Event::Erasure => {
                let engine = self.open(device, State::Up);
                self.customers.erase_oldest(&engine);
                self.close(engine, device, None);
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
    events.resize(DAYS - DAYS_WITHOUT_STORE, Event::Ordinary);
    world.random.shuffle(&mut events);
    let mut device = world.new_directory(1);
    world.add_store(&device);
    for (day, event) in events.into_iter().enumerate() {
        println!("seed {seed}, day {day}: {event:?}, {:?}", world.trouble.0);
        world.day(&mut device, event);
        skip_seconds((DAY_MS / 1000) as i64);
    }
    let engine = world.open(&device, State::Up);
    world.upload(&engine, &device);
    world.check(&engine, &device, State::Up);
    world.ledger.check_uploaded(None);
    let on_disk = engine.partition(READINGS).unwrap().describe().wait().unwrap();
    assert!(on_disk.log_end.0 - on_disk.local_start.0 < 200, "retention does not free the disk: {on_disk:?}");
    world.close(engine, &device, None);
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
