//! Counts the heap allocations of appends, on all threads.

#![forbid(unsafe_code)]

use std::time::Duration;

use thalweg::{Config, Engine, PartitionConfig};
use thalweg_bench::bench::{counted, settle};
use thalweg_bench::load::Flying;
use thalweg_bench::result::median;
use thalweg_io::allocations::{self, Counted};

#[global_allocator]
static ALLOCATOR: Counted = Counted;

const IN_FLIGHT: usize = 64;
const WINDOWS: usize = 40;
/// Too short to fill a WAL file, so that most windows have no sealing. The others are ignored.
const WINDOW: Duration = Duration::from_millis(25);

fn main() -> thalweg_bench::Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let engine = Engine::open(Config::new(dir.path()))?;
    let partition = engine.create("log", PartitionConfig::default())?;
    let (mut appends, mut rates) = (Flying::new(IN_FLIGHT), Vec::new());
    // The warm-up grows the queues and fills the cache.
    appends.send(&partition, Duration::from_secs(3))?;
    settle(&engine)?;
    for _ in 0..WINDOWS {
        let sealed = counted(&engine)?.files_sealed;
        let counting = allocations::start().ok_or("the global allocator does not count")?;
        let records = appends.send(&partition, WINDOW)?;
        let count = counting.count();
        if counted(&engine)?.files_sealed == sealed {
            rates.push(count as f64 / records as f64);
        }
    }
    appends.finish()?;
    println!("{:.4} allocations per record, the median of {} windows", median(&rates), rates.len());
    Ok(engine.close()?)
}
