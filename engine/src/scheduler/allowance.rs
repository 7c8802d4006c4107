//! What may be read to be kept elsewhere, however much slower that makes commits: half as much again as came
//! in. At the pace of other readers an upload could fall behind for good.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use thalweg_io::{BLOCK, Backend, Nanos, Reactor};

use crate::scheduler::share::Share;

/// Bytes that are saved up between two requests: some fetches.
const SAVED_BYTES_MAX: i64 = 1 << 20;
/// Bytes that are held against those who read more while they were free to.
const OWED_BYTES_MAX: i64 = 4 << 20;
/// Where more bytes than these are left the device is too slow for small requests.
const LEFT_BYTES_MAX: usize = 64 << 10;
/// After so long without a request what was saved says nothing about the device, and is forgotten, ns: each
/// upload would begin with large requests in front of commits.
const RESTED_NS: u64 = 100_000_000;
/// Longest sleep before it is looked whether more came in, µs.
const LOOK_AGAIN_US: u64 = 1000;

/// The allowance of one device. Every value may be a moment old.
#[derive(Debug, Default)]
pub(crate) struct Allowance {
    /// Bytes that may be read at once; less than 0 if more were read already.
    bytes: AtomicI64,
    /// When a request may start without any, ns.
    next: AtomicU64,
    /// When one was last wanted, or has ended, ns.
    last_busy: AtomicU64,
    /// Of the device's time, for requests without any.
    pub share: Share,
}

impl Allowance {
    /// So many bytes came in that will be kept elsewhere.
    pub(crate) fn appended(&self, bytes: u64) {
        self.share.appended(bytes);
        if bytes > 0 && self.bytes.load(Ordering::Relaxed) < SAVED_BYTES_MAX {
            self.bytes.fetch_add((bytes + bytes / 2) as i64, Ordering::Relaxed);
        }
    }

    /// So many of them were read.
    pub(crate) fn used(&self, bytes: u64) {
        let less = |left: i64| Some(left.saturating_sub_unsigned(bytes).max(-OWED_BYTES_MAX));
        let _ = self.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }

    /// A request has ended.
    pub(crate) fn ended(&self, now: Nanos) {
        self.last_busy.store(now.0, Ordering::Relaxed);
    }

    /// Whether more has come in than small requests take.
    pub(crate) fn is_behind(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > LEFT_BYTES_MAX as i64
    }

    /// Whether a request was waiting for its time.
    pub(crate) fn had_next(&self, start: Nanos) -> bool {
        self.next.load(Ordering::Relaxed) > start.0
    }

    /// Waits until there may be a request, and returns its bytes: up to `want`, and no more than `small` if
    /// the device is fast enough with those. With nothing left requests go at `rate`, bytes a second, and
    /// within their [`Share`].
    pub(crate) async fn wait<B: Backend>(
        &self,
        reactor: &Reactor<B>,
        (want, small): (usize, usize),
        rate: impl Fn() -> f64,
    ) -> usize {
        let (small, now) = (small.min(want), reactor.now());
        let rested_ns = now.since(Nanos(self.last_busy.swap(now.0, Ordering::Relaxed)));
        if rested_ns > RESTED_NS {
            self.bytes.fetch_min(0, Ordering::Relaxed);
        }
        loop {
            let left = usize::try_from(self.bytes.load(Ordering::Relaxed)).unwrap_or(0);
            if left > 0 {
                let large = left.saturating_sub(LEFT_BYTES_MAX) / BLOCK * BLOCK;
                return small.max(large.min(want));
            }
            let (now, next) =
                (reactor.now(), Nanos(self.next.load(Ordering::Relaxed)).max(self.share.next()));
            if next <= now {
                let cost = (small as f64 / rate() * 1e9) as u64;
                self.next.store(now.0 + cost, Ordering::Relaxed);
                return small;
            }
            reactor.sleep_us((next.since(now) / 1000).clamp(1, LOOK_AGAIN_US)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_lite::future::zip;
    use thalweg_io::sim::{OpKind, SimDisk, SimOptions};
    use thalweg_io::{AlignedBuf, OpenMode};

    use super::*;
    use crate::scheduler::governor::{Governor, Pace, Work};

    /// Appends ten thousand blocks, each held up by every read that begins beside it, on a disk that takes
    /// `latency_us` for a request. Returns how many times as much is read meanwhile.
    fn read_beside_appends(work: Work, latency_us: u64) -> f64 {
        const APPENDED: u64 = 10_000 * BLOCK as u64;
        let latency_ns = latency_us * 1000;
        let options =
            SimOptions { latency_ns_min: latency_ns, latency_ns_max: latency_ns, ..SimOptions::random() };
        let disk = SimDisk::with_options(1, options);
        disk.put("segment", &AlignedBuf::zeroed(256 << 10));
        let reactor = Reactor::new(disk.backend());
        let governor = Governor::new(reactor.clone(), Pace::new(), u64::MAX);
        let (appended, read) = (Cell::new(0), Cell::new(0));
        let appends = async {
            while appended.get() < APPENDED {
                let (start, reads) = (reactor.now(), disk.count(OpKind::Read));
                governor.committing(start);
                reactor.sleep_us(100).await;
                if disk.count(OpKind::Read) > reads {
                    reactor.sleep_us(400).await;
                }
                governor.committed(start, reactor.now(), BLOCK as u64);
                governor.allowance().appended(BLOCK as u64);
                appended.set(appended.get() + BLOCK as u64);
            }
        };
        let reads = async {
            let (file, len) = reactor.open("segment", OpenMode::Read).await.unwrap();
            while appended.get() < APPENDED {
                drop(governor.read(work, file, 0, AlignedBuf::zeroed(len as usize)).await.unwrap());
                governor.allowance().used(len);
                read.set(read.get() + len);
            }
        };
        reactor.block_on(zip(appends, reads));
        read.get() as f64 / APPENDED as f64
    }

    #[test]
    fn an_upload_begins_with_small_requests_and_makes_larger_ones_if_it_falls_behind() {
        let reactor = Reactor::new(SimDisk::with_options(1, SimOptions::kind()).backend());
        let governor = Governor::new(reactor.clone(), Pace::new(), u64::MAX);
        let append_for_a_second = async || {
            reactor.sleep_us(1_000_000).await;
            governor.committed(reactor.now(), reactor.now(), 1 << 20);
            governor.allowance().appended(1 << 20);
        };
        reactor.block_on(async {
            append_for_a_second().await;
            let first = governor.permit(Work::History, 256 << 10).await;
            assert_eq!(first.bytes(), 64 << 10);
            append_for_a_second().await;
            drop(first);
            assert_eq!(governor.permit(Work::History, 256 << 10).await.bytes(), 256 << 10);
        });
    }

    #[test]
    fn commits_that_stall_by_themselves_do_not_slow_what_is_kept_elsewhere() {
        let options = SimOptions { latency_ns_min: 50_000, latency_ns_max: 50_000, ..SimOptions::random() };
        let disk = SimDisk::with_options(1, options);
        disk.put("segment", &AlignedBuf::zeroed(256 << 10));
        let reactor = Reactor::new(disk.backend());
        let governor = Governor::new(reactor.clone(), Pace::new(), 32 << 20);
        let (commits, read) = (Cell::new(0), Cell::new(0));
        // Ten seconds: one in each millisecond, and of a hundred one takes five.
        let appends = async {
            while commits.replace(commits.get() + 1) < 10_000 {
                let start = reactor.now();
                governor.committing(start);
                reactor.sleep_us(if commits.get() % 100 == 0 { 5000 } else { 200 }).await;
                governor.committed(start, reactor.now(), BLOCK as u64);
                reactor.sleep_us(750).await;
            }
        };
        let reads = async {
            let (file, len) = reactor.open("segment", OpenMode::Read).await.unwrap();
            while commits.get() < 10_000 {
                drop(governor.read(Work::History, file, 0, AlignedBuf::zeroed(len as usize)).await.unwrap());
                read.set(read.get() + len);
            }
        };
        reactor.block_on(zip(appends, reads));
        assert!(read.get() > 270 << 20, "{} of the 320 MiB that may be read", read.get() >> 20);
    }

    #[test]
    fn an_upload_has_little_of_a_device_where_it_makes_commits_longer_and_gains_on_another() {
        const READ_US: u64 = 200;
        let part_of_time = |longer_us: u64| {
            let (latency_ns_min, latency_ns_max) = (READ_US * 1000, READ_US * 1000);
            let disk = SimDisk::with_options(
                1,
                SimOptions { latency_ns_min, latency_ns_max, ..SimOptions::random() },
            );
            disk.put("segment", &AlignedBuf::zeroed(64 << 10));
            let reactor = Reactor::new(disk.backend());
            let governor = Governor::new(reactor.clone(), Pace::new(), u64::MAX);
            let (commits, last_read) = (Cell::new(0), Cell::new(Nanos(0)));
            // One in fifty takes long by itself: no read makes a commit slower than 99 % are.
            let appends = async {
                while commits.replace(commits.get() + 1) < 80_000 {
                    let start = reactor.now();
                    governor.committing(start);
                    let is_beside = start.since(last_read.get()) < 2_000_000;
                    let own_us = if commits.get() % 50 == 0 { 600 } else { 100 };
                    reactor.sleep_us(own_us + if is_beside { longer_us } else { 0 }).await;
                    governor.committed(start, reactor.now(), BLOCK as u64);
                    reactor.sleep_us(650).await;
                }
            };
            let reads = async {
                let (file, len) = reactor.open("segment", OpenMode::Read).await.unwrap();
                while commits.get() < 80_000 {
                    drop(
                        governor
                            .read(Work::History, file, 0, AlignedBuf::zeroed(len as usize))
                            .await
                            .unwrap(),
                    );
                    last_read.set(reactor.now());
                }
            };
            let begin = reactor.now();
            reactor.block_on(zip(appends, reads));
            (disk.count(OpKind::Read) * READ_US * 1000) as f64 / reactor.now().since(begin) as f64
        };
        let (serial, parallel) = (part_of_time(50), part_of_time(0));
        assert!((0.03..=0.06).contains(&serial) && parallel > 1.5 * serial, "{serial} and {parallel}");
    }

    #[test]
    fn what_is_kept_elsewhere_is_read_faster_than_it_comes_in_however_slow_commits_get() {
        for latency_us in [50, 2000] {
            let times = read_beside_appends(Work::History, latency_us);
            assert!(times > 1.2, "{times} times as much at {latency_us} µs");
            let times = read_beside_appends(Work::Read, latency_us);
            assert!(times < 0.5, "other readers are held back: {times} at {latency_us} µs");
        }
    }
}
