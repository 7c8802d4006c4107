//! Checks the engine with 100,000 partitions on one shard, and with readers far slower than the producer.

mod many;
mod process;
mod slow;

use std::time::Instant;

/// Does something and prints how long it took. Nothing depends on that.
async fn timed<T>(what: &str, work: impl Future<Output = T>) -> T {
    let start = Instant::now();
    let done = work.await;
    println!("{what}: {:.1} s", start.elapsed().as_secs_f64());
    done
}
