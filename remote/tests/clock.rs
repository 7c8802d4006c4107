//! Virtual time for tests that use real sockets.

use std::time::{Duration, Instant};

const TICK: Duration = Duration::from_millis(1);

/// Runs `work` while Tokio's clock advances one tick per turn of the runtime, by `limit` at most. A stall of
/// the machine therefore expires no timer, and work that needs a later timer fails.
pub(crate) async fn within<F: Future>(limit: Duration, work: F) -> F::Output {
    tokio::time::pause();
    let ticking = async {
        let (start, mut left) = (Instant::now(), limit);
        while start.elapsed() < Duration::from_secs(240) {
            std::thread::sleep(TICK);
            tokio::time::advance(left.min(TICK)).await;
            left = left.saturating_sub(TICK);
        }
    };
    let done = tokio::select! {
        done = work => done,
        () = ticking => panic!("not done within {limit:?} of virtual time"),
    };
    tokio::time::resume();
    done
}
