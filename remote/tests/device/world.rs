//! A device, its bucket and the link between them, with the device's program and the checks of its runs.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tempfile::TempDir;
use thalweg::{Config, Engine, Offset, PartitionConfig, ReadFrom};
use thalweg_remote::internal::store::Hooked;
use thalweg_remote::internal::tiered::Attachment;
use thalweg_remote::store::Memory;
use thalweg_remote::subscriptions::{Cursors, Subscription};
use thalweg_remote::tier::TierConfig;
use thalweg_remote::{Archive, OpenError, status, upload};

use crate::confirmed::Confirmed;
use crate::customers::{Customers, PROFILES};
use crate::ledger::{Ledger, Writer};
use crate::link::{Link, State, URL};

pub(crate) const DAY_MS: u64 = 86_400_000;
/// It keeps three days on disk, and has a subscription.
pub(crate) const READINGS: &str = "readings";
pub(crate) const ALARMS: &str = "alarms";
pub(crate) const EMPTY: &str = "empty";

pub(crate) struct Directory {
    pub path: PathBuf,
    pub shards: u16,
    pub writer: Writer,
}

impl Directory {
    pub(crate) fn config(&self) -> Config {
        Config::small(&self.path).with_shards(self.shards)
    }
}

pub(crate) struct World {
    pub root: TempDir,
    pub random: Rng,
    pub bucket: Memory,
    pub link: Arc<Hooked<Link>>,
    /// The link's state today, and for how many more days.
    pub trouble: (State, u32),
    pub ledger: Ledger,
    pub customers: Customers,
    pub directories: u32,
    pub term: u32,
    /// The last backup, and its number of shards.
    pub backup: Option<(PathBuf, u16)>,
    /// The subscription's position at the last complete upload.
    pub uploaded_cursor: Option<Offset>,
}

pub(crate) fn subscription(engine: &Engine) -> Subscription {
    Cursors::in_log(engine).unwrap().subscription("billing", &engine.partition(READINGS).unwrap())
}

pub(crate) fn state_partitions(engine: &Engine) {
    let readings = PartitionConfig::default().with_tiered(true).with_retention_age_max_ms(Some(3 * DAY_MS));
    engine.open_or_create(READINGS, readings).unwrap();
    engine.open_or_create(ALARMS, PartitionConfig::default()).unwrap();
    engine.open_or_create(EMPTY, PartitionConfig::default()).unwrap();
    engine.open_or_create(PROFILES, PartitionConfig::default().with_compact(true)).unwrap();
}

pub(crate) fn is_owner(engine: &Engine) -> bool {
    status(engine).unwrap().is_owner
}

impl World {
    pub(crate) fn new(seed: u64) -> World {
        let bucket = Memory::default();
        World {
            root: tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap(),
            random: Rng::with_seed(seed),
            link: Hooked::new(Arc::new(bucket.clone()), Link::default()),
            bucket,
            trouble: (State::Up, 0),
            ledger: Ledger::default(),
            customers: Customers::default(),
            directories: 0,
            term: 0,
            backup: None,
            uploaded_cursor: None,
        }
    }

    pub(crate) fn new_directory(&mut self, shards: u16) -> Directory {
        self.directories += 1;
        let writer = Writer { directory: self.directories, term: self.term };
        Directory { path: self.root.path().join(format!("data-{}", self.directories)), shards, writer }
    }

    pub(crate) fn copy(&mut self, original: &Directory) -> Directory {
        let copy = self.new_directory(original.shards);
        assert!(Command::new("cp").arg("-a").args([&original.path, &copy.path]).status().unwrap().success());
        copy
    }

    pub(crate) fn attachment(&self, directory: &Directory) -> Attachment {
        // An owner that has not closed is gone, except in a deploy.
        let tier = TierConfig { recovery_wait_ms: 1, ..TierConfig::default() };
        let mut attachment = Attachment::new(&directory.path, URL, tier).unwrap();
        // Without retries, which would take real time.
        attachment.store = self.link.clone();
        attachment
    }

    /// Starts the device's program, which states its partitions each time.
    pub(crate) fn open(&self, directory: &Directory, link: State) -> Engine {
        self.link.set(link);
        let engine = self.attachment(directory).open(|| Engine::open(directory.config())).unwrap();
        state_partitions(&engine);
        engine
    }

    pub(crate) fn recover(&self, directory: &Directory, link: State) -> Result<Engine, OpenError> {
        self.link.set(link);
        self.attachment(directory).open_or_recover(|| Engine::open(directory.config()))
    }

    pub(crate) fn append(&mut self, engine: &Engine, directory: &Directory) {
        for _ in 0..self.random.u32(1..8) {
            let name = if self.random.u32(..4) == 0 { ALARMS } else { READINGS };
            let value = self.ledger.next_value(self.random.usize(20..4000));
            let appended = engine.partition(name).unwrap().append_blocking(value).unwrap();
            self.ledger.acknowledge(directory.writer, name, appended.base_offset);
        }
    }

    pub(crate) fn archive(&self) -> Option<Archive> {
        Archive::with_store(Arc::new(self.bucket.clone())).ok()
    }

    pub(crate) fn read_store(&mut self) {
        let mut found = BTreeSet::new();
        if let Some(archive) = self.archive() {
            for partition in [READINGS, ALARMS].iter().filter_map(|name| archive.partition(name).ok()) {
                found.extend(self.ledger.read(&partition, ReadFrom::Earliest));
            }
            self.customers.check_store(&archive);
        }
        self.ledger.see_store(&found);
    }

    pub(crate) fn check_confirmed(&mut self, confirmed: &Confirmed, directory: &Directory) {
        confirmed.check(&self.archive().unwrap());
        self.read_store();
        self.ledger.check_uploaded(Some(directory.writer.directory));
    }

    /// Uploads for the owner, and compares the store with its log.
    pub(crate) fn upload(&mut self, engine: &Engine, directory: &Directory) {
        let confirmed = Confirmed::of(engine);
        upload(engine).unwrap();
        self.check_confirmed(&confirmed, directory);
    }

    /// Closes the owner's log. If that succeeds, it compares the store with that log.
    pub(crate) fn close(&mut self, engine: Engine, directory: &Directory, timeout: Option<Duration>) -> bool {
        let confirmed = Confirmed::of(&engine);
        match timeout {
            Some(timeout) => {
                if engine.close_timeout(timeout).is_err() {
                    return false;
                }
            }
            None => engine.close().unwrap(),
        }
        self.check_confirmed(&confirmed, directory);
        true
    }

    /// Checks what a directory reads. Only an owner with a reliable link has to read beyond its disk.
    pub(crate) fn check(&mut self, engine: &Engine, directory: &Directory, link: State) {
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
    pub(crate) fn run(&mut self, directory: &Directory, mut link: State, trims: bool) {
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
        let is_hurried = !link.is_reliable() || self.random.u32(..5) == 0;
        let timeout = is_hurried.then(|| Duration::from_millis(self.random.u64(..15)));
        if self.close(engine, directory, timeout) {
            self.uploaded_cursor = Some(cursor);
        }
    }
}
