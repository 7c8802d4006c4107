//! A key-value store in memory, made durable by a write-ahead log and snapshots.
//!
//! `cargo run -p thalweg --example key_value [DIR]` reads a command from each line of its input:
//! `set KEY VALUE`, `delete KEY`, `get KEY` or `status`.

#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::PathBuf;

use thalweg::{Config, Engine, Offset, Partition, PartitionConfig, ReadFrom, Record};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// A snapshot writes the whole state, so a large store takes one far less often.
const CHANGES_PER_SNAPSHOT: u64 = 100;

struct Store {
    directory: PathBuf,
    wal: Partition,
    entries: BTreeMap<String, String>,
    /// `entries` reflects the changes below this offset.
    applied: Offset,
    /// The snapshot reflects the changes below this offset.
    saved: Offset,
}

impl Store {
    /// Loads the snapshot, and replays the changes that followed it.
    fn recover(directory: PathBuf, wal: Partition) -> Outcome<Store> {
        let snapshot = match fs::read_to_string(directory.join("snapshot")) {
            Err(error) if error.kind() == ErrorKind::NotFound => "0\n".to_owned(),
            read => read?,
        };
        let mut lines = snapshot.split_terminator('\n');
        let saved = Offset(lines.next().ok_or("the snapshot is empty")?.parse()?);
        let mut store = Store { directory, wal, entries: BTreeMap::new(), applied: saved, saved };
        for line in lines {
            let (key, value) = line.split_once(' ').ok_or("the snapshot is corrupt")?;
            store.entries.insert(key.to_owned(), value.to_owned());
        }
        // After a lost or outdated snapshot, the replay fails, because the changes that it needs are trimmed.
        for change in store.wal.read(ReadFrom::Offset(saved)).to_end().records() {
            let (offset, change) = change?;
            store.apply(offset, &change)?;
        }
        Ok(store)
    }

    /// Changes are applied in offset order, so that a replay arrives at the same state.
    fn apply(&mut self, offset: Offset, change: &Record) -> Outcome<()> {
        assert_eq!(offset, self.applied);
        let key = str::from_utf8(change.key.as_deref().ok_or("a change has no key")?)?;
        match change.value.as_deref() {
            Some(value) => self.entries.insert(key.to_owned(), str::from_utf8(value)?.to_owned()),
            None => self.entries.remove(key),
        };
        self.applied = offset + 1;
        Ok(())
    }

    /// The log comes first: a change is visible only once it is durable.
    fn commit(&mut self, change: Record) -> Outcome<String> {
        let offset = self.wal.append_blocking(change.clone())?.base_offset;
        self.apply(offset, &change)?;
        Ok(format!("stored {offset}"))
    }

    /// Replaces the snapshot atomically, and then trims the changes that it reflects.
    fn snapshot(&mut self) -> Outcome<()> {
        let draft = self.directory.join("snapshot.new");
        let mut file = BufWriter::new(File::create(&draft)?);
        writeln!(file, "{}", self.applied)?;
        for (key, value) in &self.entries {
            writeln!(file, "{key} {value}")?;
        }
        file.into_inner()?.sync_all()?;
        fs::rename(draft, self.directory.join("snapshot"))?;
        // A trim is permanent, so the rename must be durable before it.
        File::open(&self.directory)?.sync_all()?;
        self.saved = self.applied;
        self.wal.trim(self.saved).wait()?;
        Ok(())
    }

    fn execute(&mut self, command: &str) -> Outcome<String> {
        let words: Vec<&str> = command.splitn(3, ' ').collect();
        match words[..] {
            ["set", key, value] => self.commit(Record::new(value.to_owned()).with_key(key.to_owned())),
            ["delete", key] => self.commit(Record::tombstone(key.to_owned())),
            ["get", key] => Ok(format!("{:?}", self.entries.get(key))),
            ["status"] => {
                let info = self.wal.info().wait()?;
                Ok(format!("the log has the offsets {}..{}", info.log_start, info.log_end))
            }
            _ => Ok(format!("{command:?} is not `set KEY VALUE`, `delete KEY`, `get KEY` or `status`")),
        }
    }
}

fn main() -> Outcome<()> {
    let directory = PathBuf::from(std::env::args_os().nth(1).unwrap_or("key-value-data".into()));
    let engine = Engine::open(Config::new(directory.join("log")))?; // its lock also guards the snapshot
    let mut store = Store::recover(directory, engine.open_or_create("wal", PartitionConfig::default())?)?;
    for command in io::stdin().lines() {
        println!("{}", store.execute(&command?)?);
        if store.applied >= store.saved + CHANGES_PER_SNAPSHOT {
            store.snapshot()?;
        }
    }
    Ok(engine.close()?)
}
