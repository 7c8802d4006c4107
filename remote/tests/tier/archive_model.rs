//! A seeded model of readers in other processes, beside uploads, local deletion, trims, rewrites and garbage
//! collection. With a healthy store, each read is complete, or has met a trim.
//!
//! In each round the writer tells the readers what they can rely on, and then changes the log while they
//! read. The readers are this program, once more: one has a view, and one has only the store.

use std::any::Any;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fastrand::Rng;
use thalweg::{AttachError, FetchError, LogView, Offset, Partition, ReadFrom, Record, SharedReader};
use thalweg_remote::Archive;
use thalweg_remote::internal::archive::{Source, open_view_of};
use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::store::{Folder, ObjectInfo, StoreError, StoreFuture};

use crate::tier::archive::world_in;
use crate::tier::world::{new_folder, value, wait};

const READER: &str = "THALWEG_TEST_ARCHIVE_READER";
const ROUNDS: u64 = 30;
const READS_PER_ROUND: u32 = 4;

/// Lists the manifest only once, so that the reader behaves as if it never reloaded it.
#[derive(Default)]
struct NoReloads(AtomicBool);

impl Hook for NoReloads {
    async fn handle<T: Any + Send>(
        &self,
        request: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        let mut response = send.await?;
        if let Some(listed) = (&mut response as &mut dyn Any).downcast_mut::<Vec<ObjectInfo>>()
            && request.name == "catalog/"
            && self.0.swap(true, Ordering::Relaxed)
        {
            listed.clear();
        }
        Ok(response)
    }
}

/// What a reader can rely on during a round.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    /// The trims up to here are complete.
    start_min: u64,
    /// No trim goes further.
    start_max: u64,
    /// The reader's source has the records before this offset.
    end_min: u64,
}

enum Access {
    View(LogView),
    Store(Archive),
}

type Read = Box<dyn Iterator<Item = Result<(Offset, Record), FetchError>>>;

fn shared_read(data_dir: &Path, from: ReadFrom) -> Read {
    let records = |batch: Result<thalweg::BatchView, AttachError>| match batch {
        Ok(batch) => {
            Vec::from_iter(batch.records().map(Result::unwrap).map(|it| Ok((it.offset, it.to_owned()))))
        }
        Err(AttachError::Fetch(error)) => vec![Err(error.source)],
        Err(error) => panic!("{error}"),
    };
    Box::new(SharedReader::open(data_dir, "p", from).unwrap().to_end().flat_map(records))
}

/// Takes up to `count` records, of which the first has an offset in `first`. Returns the next offset, and
/// whether the read has ended. None if it has met a trim.
fn take(read: &mut Read, first: (u64, u64), count: usize, bounds: Bounds) -> Option<(u64, bool)> {
    let (mut least, mut most) = first;
    for _ in 0..count {
        match read.next() {
            None => return Some((most, true)),
            Some(Ok((Offset(offset), record))) => {
                assert!((least..=most).contains(&offset), "got {offset}, not {least}..={most}; {bounds:?}");
                assert_eq!(record.value.as_deref(), Some(value("p", offset).as_bytes()));
                (least, most) = (offset + 1, offset + 1);
            }
            Some(Err(FetchError::BelowLogStart { log_start, .. })) => {
                assert!(least < log_start.0 && log_start.0 <= bounds.start_max, "{log_start}; {bounds:?}");
                return None;
            }
            Some(Err(error)) => panic!("a read at {least} has failed: {error}; {bounds:?}"),
        }
    }
    Some((most, false))
}

/// Makes a new read. Only one that follows a refresh has to see all earlier trims and records.
fn read_once(access: &Access, root: &Path, p: &Partition, bounds: Bounds, random: &mut Rng) {
    let is_fresh = random.u8(..4) == 0;
    match access {
        Access::View(view) if is_fresh => view.refresh().unwrap(),
        Access::Store(archive) if is_fresh => archive.refresh().unwrap(),
        _ => {}
    }
    let known_end = p.describe().wait().unwrap().flushed.0;
    let (start_min, end_min) = if is_fresh { (bounds.start_min, bounds.end_min) } else { (0, known_end) };
    assert!(known_end >= end_min, "it ends at {known_end}; {bounds:?}");
    let wanted = random.u64(bounds.start_min.saturating_sub(20).min(known_end)..=known_end);
    let (from, first) = match random.u8(..5) {
        0 => (ReadFrom::Earliest, (start_min, bounds.start_max)),
        1 => {
            (ReadFrom::Timestamp(1000 + wanted as i64), (wanted.max(start_min), wanted.max(bounds.start_max)))
        }
        2 => {
            let backward = p.read_backward(ReadFrom::Offset(Offset(wanted))).take(50);
            let offsets = Vec::from_iter(backward.map(|record| record.unwrap().0.0));
            let oldest = wanted - offsets.len() as u64;
            assert!(offsets.len() == 50 || oldest <= bounds.start_max, "it ends at {oldest}; {bounds:?}");
            return assert!(offsets.into_iter().eq((oldest..wanted).rev()));
        }
        _ => (ReadFrom::Offset(Offset(wanted)), (wanted, wanted)),
    };
    let mut read = match access {
        Access::View(_) if is_fresh && random.bool() => shared_read(&root.join("data"), from),
        _ => Box::new(p.read(from).to_end().records()),
    };
    if let Some((next, has_ended)) = take(&mut read, first, random.usize(1..300), bounds) {
        assert!(!has_ended || next >= end_min, "{from:?} has ended at {next}; {bounds:?}");
        assert!(next >= start_min, "{from:?} has returned trimmed records; {bounds:?}");
    }
}

/// The main function of a reader's process.
#[test]
fn reader() {
    let Ok(task) = std::env::var(READER) else { return };
    let [kind, seed, reloads, root] = task.splitn(4, ' ').collect::<Vec<_>>()[..] else { panic!("{task}") };
    let (root, mut random) = (Path::new(root), Rng::with_seed(seed.parse().unwrap()));
    let url = format!("{}/store", root.display());
    let stale = || Hooked::new(Arc::new(Folder::open(&root.join("store")).unwrap()), NoReloads::default());
    let access = match (kind, reloads) {
        ("view", "true") => Access::View(thalweg_remote::open_view_with(root.join("data"), &url).unwrap()),
        ("view", _) => Access::View(open_view_of(&root.join("data"), Source::Store(stale())).unwrap()),
        (_, "true") => Access::Store(Archive::open(&url).unwrap()),
        _ => Access::Store(Archive::with_store(stale()).unwrap()),
    };
    let p = match &access {
        Access::View(view) => view.partition("p").unwrap(),
        Access::Store(archive) => archive.partition("p").unwrap(),
    };
    // A slow reader, which the writer's changes overtake.
    let mut scan: Option<(Read, (u64, u64))> = None;
    for line in std::io::stdin().lines() {
        let numbers = Vec::from_iter(line.unwrap().split(' ').map(|it| it.parse().unwrap()));
        let bounds = Bounds { start_min: numbers[0], start_max: numbers[1], end_min: numbers[2] };
        for _ in 0..READS_PER_ROUND {
            read_once(&access, root, &p, bounds, &mut random);
            let (mut read, first) = scan.take().unwrap_or_else(|| {
                (Box::new(p.read(ReadFrom::Earliest).to_end().records()), (0, bounds.start_max))
            });
            if let Some((next, false)) = take(&mut read, first, random.usize(1..30), bounds) {
                scan = Some((read, (next, next)));
            }
        }
        println!("round done");
    }
}

struct Process(Child, BufReader<ChildStdout>);

impl Process {
    fn start(kind: &str, seed: u64, reloads: bool, root: &Path) -> Process {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "tier::archive_model::reader", "--nocapture"]);
        command.env(READER, format!("{kind} {seed} {reloads} {}", root.display()));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.env("RUST_BACKTRACE", "0").spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Process(child, output)
    }

    fn begin_round(&mut self, start_min: u64, start_max: u64, end_min: u64) {
        // `end_round` reports a reader that has ended.
        let _ = writeln!(self.0.stdin.as_mut().unwrap(), "{start_min} {start_max} {end_min}");
    }

    fn end_round(&mut self) -> bool {
        (&mut self.1).lines().any(|line| line.unwrap().ends_with("round done"))
    }

    /// The reader's message if it has failed.
    fn failure(self) -> Option<String> {
        let output = self.0.wait_with_output().unwrap();
        (!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

/// The failures of the view and of the store's reader.
fn run(seed: u64, reloads: bool) -> [Option<String>; 2] {
    let (dir, mut random) = (new_folder(), Rng::with_seed(seed));
    let mut world = world_in(dir.path(), Arc::new(Folder::open(&dir.path().join("store")).unwrap()));
    let (mut start, mut uploaded, mut end) = (0, 20, 20);
    world.fill("p", 0, end);
    world.flush();
    let mut readers = ["view", "store"].map(|kind| Process::start(kind, random.u64(..), reloads, dir.path()));
    for _ in 0..ROUNDS {
        let trim = if random.u8(..5) == 0 { random.u64(start..=start + (end - start) / 2) } else { start };
        readers[0].begin_round(start, trim, end);
        readers[1].begin_round(start, trim, uploaded);
        let added = 10 * random.u64(1..8);
        world.fill("p", end, end + added);
        end += added;
        if random.u8(..5) > 0 {
            world.flush();
            uploaded = end;
        }
        let p = world.partition("p");
        p.trim_local(Offset(uploaded.saturating_sub(random.u64(..30)))).wait().unwrap();
        p.trim(Offset(trim)).wait().unwrap();
        start = trim;
        match random.u8(..12) {
            0..4 => wait(world.tier().compact_objects()).unwrap(),
            4 => wait(world.tier().make_single_objects()).unwrap(),
            5 => world.reopen(),
            _ => {}
        }
        world.run_maintenance();
        if readers.each_mut().map(Process::end_round) == [false; 2] {
            break;
        }
    }
    readers.map(Process::failure)
}

#[test]
fn reads_in_other_processes_are_complete_beside_all_changes() {
    let seeds = std::env::var("THALWEG_ARCHIVE_SEEDS").unwrap_or_else(|_| "0..1".to_owned());
    let (first, end) = seeds.split_once("..").expect("a range of seeds");
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let failures = Vec::from_iter(run(seed, true).into_iter().flatten());
        assert!(failures.is_empty(), "seed {seed}: {}", failures.join("\n"));
    }
}

#[test]
fn the_model_catches_readers_that_do_not_reload_the_manifest() {
    for failure in run(0, false) {
        // A read has either missed records, or failed in the store.
        let message = failure.expect("the reader fails");
        assert!(message.contains("Bounds {") || message.contains("History {"), "{message}");
    }
}
