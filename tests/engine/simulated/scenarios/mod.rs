//! Each test sets up one situation on the simulated disk, such as an I/O error, a full disk, a race or a slow
//! volume, and checks how the running log responds. `random_faults` draws its situations from a seed instead.

mod aging;
mod appenders;
mod atomics;
mod background;
pub(crate) mod clocks;
mod compacting;
mod compressing;
mod creating;
mod damage;
mod erasing;
mod errors;
mod eviction;
mod growing;
mod kept;
mod leaks;
mod lifetimes;
mod lingering;
mod links;
mod misplaced;
mod misreads;
mod paging;
mod quarantine;
mod races;
mod ranges;
pub(crate) mod reads;
pub(crate) mod regressions;
mod regrouping;
mod repacking;
mod replaying;
pub(crate) mod resizing;
mod scheduling;
mod scrub;
mod settings;
mod space;
mod times;
mod upkeep;
mod volumes;

use thalweg::{AppendResult, Partition, Record, Ticket};
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

use crate::sampling::sample;

pub(crate) const EIO: i32 = 5;

/// Tries a story on several disks.
fn on_disks<F: Future<Output = ()>>(story: impl Fn(Sim) -> F) {
    for seed in sample(8, 0) {
        println!("seed {seed}");
        let mut config = small();
        config.segment.seal_age_max_ms = 50;
        block_on(story(Sim::new(config, seed)));
    }
}

/// Continues with a recovered log on a disk that works again.
fn keeps_working(host: &mut Sim) {
    host.disk.clear_faults();
    host.disk.set_capacity(1 << 40);
    let (shard, config) = (host.take().expect("the log is open"), host.config().clone());
    crate::afterwards::keeps_working(shard, &host.disk, &config);
}

fn value(offset: u64) -> String {
    format!("{}{offset:020}", "0".repeat(980))
}

/// Appends one record at a time until one is refused. Returns the offset it would have had.
async fn append_until_refused(host: &mut Sim, p: &Partition, from: u64) -> (u64, thalweg::AppendError) {
    for offset in from..from + 100_000 {
        match host.try_append(p, value(offset)).await {
            Ok(at) => assert_eq!(at.base_offset.0, offset),
            Err(error) => return (offset, error),
        }
    }
    panic!("nothing is ever refused");
}

/// Appends `count` batches of four records, and waits for them.
async fn fill(host: &mut Sim, p: &Partition, from: u64, count: u64) -> u64 {
    let tickets: Vec<Ticket<AppendResult>> = (0..count)
        .map(|batch| {
            let base = from + batch * 4;
            p.append((base..base + 4).map(|at| Record::new(value(at))).collect::<Vec<_>>())
        })
        .collect();
    for ticket in tickets {
        host.drive(ticket).await.unwrap();
    }
    from + count * 4
}

/// The log holds exactly the records `start..end`.
async fn check(host: &mut Sim, start: u64, end: u64) {
    let p = host.partition("p");
    let (first, values) = host.values(&p).await;
    assert_eq!((if values.is_empty() { start } else { first }, values.len() as u64), (start, end - start));
    assert!((start..).zip(values).all(|(offset, found)| found == value(offset)));
}
