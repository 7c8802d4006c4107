//! Commits on a core that sleeps between them: what it does when idle shows in no others.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use thalweg::internal::probe::{PROBE_NAME, Sample, Setup};
use thalweg_bench::floor::{Floor, FloorKind};
use thalweg_bench::load::{histogram, note};
use thalweg_io::{CommitStrategy, pin};

/// Slept before each commit: deep states are for cores that sleep for about a millisecond.
const PAUSE: Duration = Duration::from_millis(2);
/// Commits of a sample, however slow the device is.
const COMMITS_MIN: u64 = 9;

/// A file to commit to, by system calls: the thread sleeps until the device is done.
pub(super) struct Pausing {
    floor: Floor,
    usual: Setup,
    pause: Duration,
}

impl Pausing {
    /// Makes the file in `dir`, without a name: it goes with this process. Commits are made as durable as
    /// `usual`, and on the first core, whatever `threads.pin` says: others may not have the settings.
    ///
    /// # Errors
    /// The host's.
    pub(super) fn open(dir: &Path, mut usual: Setup) -> io::Result<Pausing> {
        usual.core = pin::allowed_cores()?.first().copied();
        let path = dir.join(PROBE_NAME);
        let floor = Floor::at(&path);
        let removed = fs::remove_file(&path);
        let floor = floor?;
        removed.map(|()| Pausing { floor, usual, pause: PAUSE })
    }

    /// Commits for `time`.
    ///
    /// # Errors
    /// The host's.
    pub(super) fn measure(&mut self, time: Duration) -> io::Result<Sample> {
        let measured = thread::scope(|scope| {
            let pinned = scope.spawn(|| {
                self.usual.core.map_or(Ok(()), pin::pin_to)?;
                self.commits(time)
            });
            pinned.join()
        });
        measured.unwrap_or_else(|_| Err(io::Error::other("the measuring thread panicked")))
    }

    fn commits(&mut self, time: Duration) -> io::Result<Sample> {
        let kind = match self.usual.strategy {
            CommitStrategy::Dsync => FloorKind::Dsync,
            CommitStrategy::WriteThenSync => FloorKind::WriteThenSync,
        };
        let (begin, mut latency) = (Instant::now(), histogram());
        while latency.len() < COMMITS_MIN || begin.elapsed() < time {
            thread::sleep(self.pause);
            let asked = Instant::now();
            self.floor.commit(kind, self.usual.load.bytes as usize)?;
            note(&mut latency, asked.elapsed());
        }
        Ok(Sample {
            commits: latency.len(),
            p50_ns: latency.value_at_quantile(0.5),
            p99_ns: latency.value_at_quantile(0.99),
            commits_per_s: latency.len() as f64 / begin.elapsed().as_secs_f64(),
        })
    }
}

#[cfg(test)]
mod tests {
    use thalweg::internal::probe::{Blocks, Load};
    use thalweg_io::boot::BackendKind;

    use super::*;

    #[test]
    fn a_pause_on_the_first_core_comes_before_each_commit_and_not_into_its_time() {
        let dir = tempfile::tempdir().unwrap();
        let (backend, strategy, blocks) =
            (BackendKind::Uring, CommitStrategy::WriteThenSync, Blocks::Written);
        let usual = Setup { backend, strategy, polls: true, core: None, blocks, load: Load::SMALLEST };
        let pausing = Pausing::open(dir.path(), usual).unwrap();
        assert_eq!(pausing.usual.core, Some(pin::allowed_cores().unwrap()[0]));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        let pause = Duration::from_millis(50);
        let sample = Pausing { pause, ..pausing }.measure(Duration::ZERO).unwrap();
        assert_eq!(sample.commits, COMMITS_MIN);
        let turn = Duration::from_secs_f64(1.0 / sample.commits_per_s);
        // Half of the commits take the median at least, so their mean is at least half of it.
        assert!(turn >= pause + Duration::from_nanos(sample.p50_ns) / 2, "{sample:?}");
    }
}
