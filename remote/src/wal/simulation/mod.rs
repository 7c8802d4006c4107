//! Runs several object WALs over real engines and one faulty store, on a simulated clock. Leaders change,
//! die and pause at random, and a deposed one is never told. A last process must then find every acknowledged
//! record at its offset, and no record twice.

mod link;
mod process;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thalweg::{LeaderEpoch, Offset, ReadFrom};
use tokio::time::{sleep, timeout};

use self::link::ms;
use self::process::{Disk, Process, World};
use super::planted::{Planted, plant};
use super::{Ownership, WalPartition, format};
use crate::store::{Memory, ObjectStore};

const PARTITIONS: [&str; 3] = ["a", "b", "c"];
const EVENTS: u32 = 14;

/// Returns the last epoch.
async fn disturb(world: &World) -> LeaderEpoch {
    let is_exclusive = world.ownership == Ownership::Exclusive;
    let mut disks = [Disk::new(), Disk::new(), Disk::new()];
    let mut processes = disks.each_ref().map(|disk| Process::new(world, disk));
    let (count, mut chosen) = (fastrand::usize(2..=disks.len()), 0);
    for epoch in (1..=EVENTS).map(LeaderEpoch) {
        processes[fastrand::usize(..count)].node.link.is_paused.send_replace(false);
        if fastrand::u32(..3) == 0 {
            // The last leader piles up records that it cannot commit.
            processes[chosen].node.link.is_paused.send_replace(true);
            sleep(ms(0..3000)).await;
        }
        chosen = fastrand::usize(..count);
        processes[chosen].node.link.is_paused.send_replace(fastrand::u32(..8) == 0);
        if is_exclusive || fastrand::u32(..4) == 0 {
            if fastrand::bool() {
                disks[chosen] = Disk::new();
            }
            processes[chosen] = Process::new(world, &disks[chosen]);
        }
        let moved = PARTITIONS.into_iter().filter(|_| is_exclusive || epoch.0 == 1 || fastrand::bool());
        moved.for_each(|name| processes[chosen].lead(name, epoch));
        sleep(if fastrand::u32(..4) == 0 { ms(0..300) } else { ms(800..2500) }).await;
    }
    LeaderEpoch(EVENTS)
}

async fn read_all(partition: &WalPartition) -> Result<Vec<String>, String> {
    let (mut values, mut reader) = (Vec::new(), partition.partition().read(ReadFrom::Earliest).to_end());
    while let Some(batch) = reader.next_batch().await {
        for record in batch.map_err(|error| error.to_string())?.records().map(Result::unwrap) {
            if record.offset != Offset(values.len() as u64) {
                return Err(format!("offset {} follows {} records", record.offset, values.len()));
            }
            values.push(String::from_utf8_lossy(record.value().unwrap()).into_owned());
        }
    }
    Ok(values)
}

/// Returns how many records were acknowledged.
async fn check(world: &World, epoch: LeaderEpoch) -> Result<usize, String> {
    let disk = Disk::new();
    let (last, mut open) = (Process::new(world, &disk), Vec::new());
    for name in PARTITIONS {
        let partition = last.node.attach(name, epoch).await.map_err(|error| error.to_string())?;
        let values = read_all(&partition).await?;
        if BTreeSet::from_iter(&values).len() < values.len() {
            return Err(format!("{name} has a record twice"));
        }
        let acknowledged = world.acknowledged.borrow();
        let mut own = acknowledged.iter().filter(|(of, ..)| *of == name);
        if let Some((_, offset, _)) =
            own.find(|(_, offset, value)| values.get(offset.0 as usize) != Some(value))
        {
            return Err(format!("{name} has lost the record at {offset}"));
        }
        open.push(partition);
    }
    sleep(Duration::from_secs(25)).await;
    let claims = world.bucket.list(format::CLAIMS, "", usize::MAX).await.unwrap();
    let streams = BTreeSet::from_iter(claims.iter().filter_map(|it| format::StreamId::of_claim(&it.name)));
    if streams.len() > 1 {
        return Err(format!("earlier streams were not deleted: {streams:?}"));
    }
    Ok(world.acknowledged.borrow().len())
}

fn run(seed: u64, bug: Option<Planted>) -> Result<usize, String> {
    fastrand::seed(seed);
    plant(bug);
    let ownership = if seed % 3 == 2 { Ownership::Exclusive } else { Ownership::Shared };
    let fault_percent = Arc::new([0, 3, 10][fastrand::usize(..3)].into());
    let world =
        World { bucket: Memory::default(), ownership, fault_percent, acknowledged: Default::default() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    tokio::task::LocalSet::new().block_on(&runtime.unwrap(), async {
        let epoch = disturb(&world).await;
        world.fault_percent.store(0, Ordering::Relaxed);
        let checking = timeout(Duration::from_secs(120), check(&world, LeaderEpoch(epoch.0 + 1)));
        checking.await.unwrap_or(Err("the last process hangs".to_owned()))
    })
}

#[test]
fn acknowledged_records_survive_faults_and_takeovers() {
    let seeds = std::env::var("THALWEG_WAL_SEEDS").map_or(12, |count| count.parse().unwrap());
    let runs = (0..seeds).map(|seed| run(seed, None).unwrap_or_else(|why| panic!("seed {seed}: {why}")));
    let acknowledged: usize = runs.sum();
    println!("{seeds} seeds, {acknowledged} acknowledged records");
    assert!(acknowledged > 200 * seeds as usize, "the runs are too idle to show anything");
}

#[test]
fn planted_bugs_lose_records() {
    use Planted::*;
    // Each search starts at a seed that is known to work.
    for (bug, first) in [
        (WriterIgnoresFence, 0),
        (SuccessorDoesNotFence, 0),
        (LaterClaimIgnored, 1),
        (CommitOutOfOrder, 0),
        (DeletesUnmerged, 1),
        (DivergenceKept, 1),
    ] {
        let is_loss = |why: &String| why.contains("has lost") || why.contains("are missing");
        let found = (first..100).find_map(|seed| Some((seed, run(seed, Some(bug)).err().filter(is_loss)?)));
        let (seed, loss) = found.unwrap_or_else(|| panic!("{bug:?} was not found"));
        run(seed, None).unwrap_or_else(|why| panic!("seed {seed} fails without {bug:?} too: {why}"));
        println!("{bug:?} is found by seed {seed}: {loss}");
    }
}
