//! Stops the timers of a broker on the test's own thread, so that none expires while the machine stalls.

use std::pin::pin;
use std::sync::mpsc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, advance};

/// Tokio's clock, which stands still except during [`step`](Self::step) and
/// [`run_until`](Self::run_until).
pub(crate) struct Clock {
    _held: mpsc::Sender<()>,
}

impl Clock {
    pub(crate) fn stop() -> Clock {
        tokio::time::pause();
        // A paused clock jumps to the next timer unless a blocking task is running.
        let (held, released) = mpsc::channel();
        spawn_blocking(move || released.recv());
        Clock { _held: held }
    }

    /// Lets `time` pass on both clocks, in one step. The timers of the work that this starts never expire.
    pub(crate) async fn step(&self, time: Duration) {
        spawn_blocking(move || std::thread::sleep(time)).await.unwrap();
        advance(time).await;
    }

    /// Follows the real clock until `work` is done. It never gets ahead, because the broker computes its
    /// deadlines from the real one.
    pub(crate) async fn run_until<F: Future>(&self, work: F) -> F::Output {
        let mut work = pin!(work);
        loop {
            let now = Instant::from_std(std::time::Instant::now());
            // Whatever was ready by `now` is handled before the timers see that time.
            let tick = async {
                for _ in 0..10 {
                    spawn_blocking(|| std::thread::sleep(Duration::from_millis(1))).await.unwrap();
                }
            };
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = tick => advance(now - Instant::now()).await,
            }
        }
    }
}
