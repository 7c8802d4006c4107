//! Fits the size of an upload round to the link.
//!
//! An object that is cut off is lost as a whole, and a process may end at any time. So a round takes only
//! seconds at first, and later a small share of the time that uploads have had. On a fast link, the objects
//! reach their full size within a few rounds.
//!
//! The link carries stored bytes, and a plan counts unpacked ones. So a round assumes that its records shrink
//! as those of the last round did, and ends an object early if they do not.
//!
//! A process first uploads 128 KiB, and then as much at a time as the link carries in 2 s. That time grows to
//! an eighth of the time that it has spent uploading, up to 8 s, and shrinks to fit the timeout of a close.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use thalweg::internal::record::Size;
use thalweg_io::mutex::lock;
use tokio::time::Instant;

use super::config::TierConfig;
use crate::store::Progress;

/// The rate that is assumed until one is measured: half of 1 Mbit/s.
const FIRST_BYTES_PER_S: f64 = 65_536.0;
const ROUND_TIME_MIN: Duration = Duration::from_secs(2);
/// A round stays below a request's default timeout, because a proxy may buffer all of it and so hide its
/// progress. Commands also wait for its end.
const ROUND_TIME_MAX: Duration = Duration::from_secs(8);
/// A round that an exit cuts off wastes at most an eighth of the upload time. So do the commits.
const WASTE_ONE_IN: u32 = 8;
/// Below this, the requests of a round would cost more than its records.
const ROUND_BYTES_MIN: u64 = 32 << 10;
/// A round is divided among concurrent uploads only if each gets this much.
const CONCURRENT_BYTES_MIN: u64 = 1 << 20;

/// What the next round may upload.
pub(crate) struct Window {
    /// The unpacked bytes of the round, and of one object.
    pub bytes: u64,
    pub object_bytes: u64,
    /// The stored bytes at which an object ends, because its records shrink far less than assumed.
    pub stop_bytes: u64,
}

struct Measured {
    bytes_per_s: f64,
    /// The unpacked bytes for each stored one in the last round, and at least 1.
    ratio: f64,
    /// The time of all rounds since a transfer last broke off.
    busy: Duration,
    commit_time: Duration,
    lost_bytes: u64,
    /// When the close of the log times out.
    end: Option<Instant>,
}

impl Default for Measured {
    fn default() -> Measured {
        let (busy, commit_time, lost_bytes, end) = Default::default();
        Measured { bytes_per_s: FIRST_BYTES_PER_S, ratio: 1.0, busy, commit_time, lost_bytes, end }
    }
}

impl Measured {
    fn round_time(&self) -> Duration {
        let time = (self.busy / WASTE_ONE_IN).max(self.commit_time * WASTE_ONE_IN);
        let left = self.end.map_or(Duration::MAX, |end| (end - Instant::now()) * 2 / 3);
        time.clamp(ROUND_TIME_MIN, ROUND_TIME_MAX).min(left)
    }
}

/// What a tier knows of the link to its store.
#[derive(Default)]
pub(crate) struct Pace {
    /// The requests of uploads and commits report here.
    pub progress: Progress,
    /// Whether the last round had more to upload than its window.
    pub is_saturated: AtomicBool,
    measured: Mutex<Measured>,
}

impl Pace {
    /// The next round's window.
    pub(crate) fn window(&self, config: &TierConfig) -> Window {
        let (mut it, lost_bytes) = (lock(&self.measured), self.progress.seen().lost_bytes);
        // The link may drop every long transfer, or a proxy may hide their progress.
        if std::mem::replace(&mut it.lost_bytes, lost_bytes) < lost_bytes {
            (it.bytes_per_s, it.busy) = ((it.bytes_per_s / 2.0).min(FIRST_BYTES_PER_S), Duration::ZERO);
        }
        let bytes = ((it.bytes_per_s * it.round_time().as_secs_f64()) as u64).max(ROUND_BYTES_MIN);
        let uploads = (bytes / CONCURRENT_BYTES_MIN).clamp(1, config.uploads_max.into());
        let unpacked = |bytes: u64| (bytes as f64 * it.ratio) as u64;
        Window {
            bytes: unpacked(bytes),
            object_bytes: unpacked(bytes / uploads).min(config.object_bytes_max),
            stop_bytes: if it.ratio > 2.0 { (bytes / uploads).saturating_mul(2) } else { u64::MAX },
        }
    }

    /// Records a round that has uploaded objects of this `size`, and how long it and its last commit took.
    pub(crate) fn record(&self, size: Size, took: Duration, commit_time: Duration) {
        self.progress.moved(0);
        let mut it = lock(&self.measured);
        it.ratio = (size.unpacked_bytes as f64 / size.bytes.max(1) as f64).max(1.0);
        let rate = size.bytes as f64 / took.as_secs_f64().max(1e-6);
        // A short round measures mostly latency, so the link may be faster than it shows.
        it.bytes_per_s = if took > it.round_time() { rate } else { rate.max(it.bytes_per_s) };
        (it.busy, it.commit_time) = (it.busy + took, commit_time);
    }

    /// Makes the next rounds end before this time.
    pub(crate) fn end_by(&self, end: Option<Instant>) {
        lock(&self.measured).end = end;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The windows of `rounds` rounds on a link with this rate, and this latency for each of three requests.
    fn windows(rounds: usize, bytes_per_s: f64, latency_ms: u64, ratio: u64) -> Vec<Window> {
        let config = TierConfig { object_bytes_max: 16 << 20, uploads_max: 4, ..TierConfig::default() };
        let (pace, latency) = (Pace::default(), Duration::from_millis(latency_ms));
        let round = |_| {
            let window = pace.window(&config);
            let size = Size { bytes: window.bytes / ratio, unpacked_bytes: window.bytes };
            let took = Duration::from_secs_f64(size.bytes as f64 / bytes_per_s) + 3 * latency;
            pace.record(size, took, latency);
            window
        };
        (0..rounds).map(round).collect()
    }

    #[test]
    fn a_fast_link_soon_gets_full_objects_even_if_it_is_long() {
        for ratio in [1, 7, 1000] {
            assert_eq!(windows(5, 200e6, 30, ratio)[4].object_bytes, 16 << 20);
            assert_eq!(windows(10, 25e6, 600, ratio)[9].object_bytes, 16 << 20);
        }
    }

    #[test]
    fn records_that_shrink_fill_a_slow_link_and_those_that_stop_shrinking_do_not_overrun_it() {
        let [plain, packed] = [1, 7].map(|ratio| windows(60, 125e3, 50, ratio).remove(59));
        assert_eq!((packed.bytes as f64 / plain.bytes as f64).round() as u64, 7);
        assert!(packed.stop_bytes < plain.object_bytes * 21 / 10);
    }

    #[test]
    fn on_a_slow_link_a_round_stays_a_small_share_of_the_earlier_ones() {
        let sizes = Vec::from_iter(windows(60, 125e3, 50, 1).iter().map(|it| it.bytes));
        for (at, size) in sizes.iter().enumerate() {
            assert!(*size <= (sizes[..at].iter().sum::<u64>() / 7).max(250_000), "{at}: {sizes:?}");
        }
        assert!((950_000..1_000_000).contains(&sizes[59]), "{sizes:?}");
    }
}
