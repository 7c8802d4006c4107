//! Corruption between two backups, and restores that crash. Both happen on copies of the world's disks.

use std::path::{Path, PathBuf};
use std::task::Poll;

use thalweg::internal::{simulate_backup, simulate_restore};
use thalweg::{BackupError, OwnedShard, RestoreError};
use thalweg_io::sim::{Effect, FaultRule, OpKind, SimBackend, SimDisk, SimOptions};
use thalweg_io::{BLOCK, Reactor};
use thalweg_tests::simulated;

use super::model::{self, Bounds};
use super::{NAME, PREVIOUS, Pending, STAGING, TURNS_MAX, World, poll};
use crate::simulated::random_faults::copy::{copy, look};

/// The files below a directory, with their contents.
fn files(disk: &SimDisk, dir: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = disk.files().into_iter().map(|(path, _)| path).filter(|path| path.starts_with(dir));
    paths.map(|path| (path.clone(), disk.contents(path).expect("it is listed"))).collect()
}

/// The files of the last backup. After a crash between two renames it has another name, until the next
/// backup moves it back.
fn last_backup(disk: &SimDisk) -> Vec<(PathBuf, Vec<u8>)> {
    let dir = if files(disk, NAME).is_empty() { PREVIOUS } else { NAME };
    let renamed = |path: PathBuf| Path::new(NAME).join(path.strip_prefix(dir).expect("it is below"));
    files(disk, dir).into_iter().map(|(path, bytes)| (renamed(path), bytes)).collect()
}

/// Runs a backup or a restore for at most so many steps.
fn drive<T>(
    disks: [&SimDisk; 2],
    mut shard: Option<&mut OwnedShard>,
    steps: u64,
    start: impl FnOnce([Reactor<SimBackend>; 2]) -> Pending<T>,
) -> Option<T> {
    let reactors = disks.map(|disk| Reactor::new(disk.backend()));
    let mut running = start(reactors.clone());
    for _ in 0..steps {
        shard.iter_mut().for_each(|shard| _ = shard.turn());
        disks.iter().for_each(|disk| disk.advance_us(200));
        reactors.iter().for_each(|reactor| _ = reactor.poll_io());
        if let Poll::Ready(result) = poll(&mut running) {
            return Some(result);
        }
    }
    None
}

fn restore(backup: &SimDisk, target: &SimDisk, steps: u64) -> Option<Result<(), RestoreError>> {
    let restored = drive([backup, target], None, steps, |it| Box::pin(simulate_restore(it)));
    restored.map(|result| result.map(drop))
}

impl World<'_> {
    /// Corrupts one of the files whose paths pass `filter`, and returns its path.
    fn corrupt(&mut self, disk: &SimDisk, filter: impl Fn(&Path) -> bool) -> Option<PathBuf> {
        let mut all = disk.files();
        all.retain(|(path, len)| *len > 0 && filter(path));
        let (path, len) = all.get(self.random.below(all.len().max(1) as u64) as usize)?.clone();
        let (kind, at) = (self.random.below(6), self.random.below(len));
        self.events.note(format!("corruption {kind} of {} at {at}", path.display()));
        match kind {
            0 => disk.patch(&path, at, &vec![0; (len - at) as usize]),
            1 => disk.truncate(&path, at),
            2 => _ = disk.remove(&path),
            3 => disk.flip_bit(&path, 8 * (len - 1 - at % BLOCK as u64)),
            _ => disk.flip_bit(&path, 8 * at),
        }
        Some(path)
    }

    /// A backup after corruption is intact, or fails and changes nothing. It fails only if it must.
    pub(super) fn back_up_after_corruption(&mut self, target: usize) {
        let disks = self.disks.each_ref().map(copy);
        disks.iter().for_each(SimDisk::kill);
        let (log, disk) = (&disks[0], &disks[target]);
        let mut shard = simulated::open(log, &self.config).unwrap_or_else(|error| panic!("I16: {error}"));
        let is_numbered = |path: &Path| path.extension().is_some_and(|it| it == "log");
        let (intact, place) = (files(disk, NAME), self.random.below(5));
        let mut has_copy = false;
        if place < 2 {
            let victim = self.corrupt(log, |path| !path.starts_with(NAME) && is_numbered(path));
            let original =
                victim.and_then(|it| Some((Path::new(NAME).join(&it), self.disks[0].contents(it)?)));
            // A WAL file has the length of its kind, and is always taken from the log.
            has_copy = original.is_some_and(|it| {
                target == 1 && it.1.len() as u64 != self.config.wal.file_bytes && intact.contains(&it)
            });
        } else if place < 4 {
            self.corrupt(disk, |path| path.starts_with(NAME) && is_numbered(path));
            has_copy = target == 1;
        } else {
            disk.plan(FaultRule::new(OpKind::Write, Effect::FlipBit).on(STAGING).skip(self.random.below(8)));
        }
        // A large log's backup may overlook corruption that the previous backup has too.
        let before = last_backup(disk);
        let (is_large, handle) = (before == intact && self.random.chance(0.5), shard.log().clone());
        let result = drive([log, disk], Some(&mut shard), TURNS_MAX.into(), |reactors| {
            Box::pin(simulate_backup(handle, reactors, NAME, is_large))
        });
        match result.expect("I17: a backup never ends") {
            Ok(_) => {
                let found = model::restore(disk, NAME, &self.config).expect("I1: the backup does not open");
                let bounds = Bounds { starts: self.trimmed.clone(), ends: self.flushed.clone() };
                model::check(&self.sent, &found, &bounds, "a backup after corruption");
            }
            Err(error) => {
                assert!(!has_copy, "a backup fails although each file has an intact copy: {error}");
                assert!(!matches!(error, BackupError::Target { .. }), "{error}");
                assert!(last_backup(disk) == before, "I1: a failed backup has changed the previous one");
            }
        }
        disks.iter().for_each(SimDisk::kill);
        self.counted.copies += 1;
    }

    /// Whatever opens after a restore is the backup, and a restore that has crashed can be repeated.
    pub(super) fn restore_with_faults(&mut self) {
        let Some(wanted) = model::restore(&self.disks[1], NAME, &self.config) else { return };
        let backup = model::extract(&self.disks[1], NAME, &self.config);
        let target = SimDisk::with_options(self.random.draw(), SimOptions::random());
        let (corrupt, config) = (copy(&backup), self.config.clone());
        self.corrupt(&corrupt, |path| !path.ends_with("BACKUP"));
        let scratch = copy(&target);
        match restore(&corrupt, &scratch, TURNS_MAX.into()).expect("I17: a restore never ends") {
            Ok(()) => {
                assert!(simulated::verify(&scratch).is_ok_and(|report| report.is_clean()));
                let bounds = self.promised[1].as_ref().expect("the backup has completed");
                model::check(&self.sent, &look(&scratch, &config, "a restore").1, bounds, "a restore");
            }
            Err(_) => assert_eq!(scratch.files(), [], "a failed restore leaves files"),
        }
        let mut steps = 1 + self.random.below(30);
        while target.contents("SUPERBLOCK").is_none() {
            let result = restore(&backup, &target, steps);
            target.crash();
            let is_complete = target.contents("SUPERBLOCK").is_some();
            assert!(result.is_none_or(|it| it.is_ok() && is_complete), "a restore fails or is not durable");
            let opens = || simulated::open(&copy(&target), &config).is_ok();
            assert!(is_complete || target.files().is_empty() || !opens(), "half of a restore opens");
            steps += steps / 2 + self.random.below(30);
        }
        let (starts, ends) = wanted.values().map(|it| (it.log_start, it.info.log_end.0)).unzip();
        let (bounds, found) = (Bounds { starts, ends }, look(&copy(&target), &config, "a restore").1);
        assert_eq!(model::check(&self.sent, &found, &bounds, "a restore"), bounds.ends);
        let again = restore(&backup, &target, TURNS_MAX.into());
        assert!(matches!(again, Some(Err(RestoreError::Refused { .. }))), "{again:?}");
    }
}
