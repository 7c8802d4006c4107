use super::*;

const MS: u64 = 1_000_000;
const MB: f64 = 1e6;

/// A device that has no burst credit, with a latency of 1 ms.
struct Device {
    estimator: Estimator,
    now: u64,
}

impl Device {
    /// Its bandwidth was measured as 500 MB/s, and it has seen a few lone commits.
    fn new() -> Device {
        let mut device = Device { estimator: Estimator::default(), now: 0 };
        device.estimator.assume(500_000_000);
        device.commit(100, 10 * MS, MS, 4096);
        device
    }

    /// For `ms` milliseconds, completes a commit every `gap_ns`, each of which has taken `took_ns`.
    fn commit(&mut self, ms: u64, gap_ns: u64, took_ns: u64, bytes: u64) {
        for _ in 0..ms * MS / gap_ns {
            self.now += gap_ns;
            let (start, end) = (Nanos(self.now.saturating_sub(took_ns)), Nanos(self.now));
            self.estimator.record(&Completed { origin: Origin::Commit, start, end, bytes }, [0; 2]);
        }
    }

    /// For `ms` milliseconds, completes 100 fast commits a second, while requests wait for a limit.
    fn wait_for(&mut self, resource: Resource, ms: u64) {
        for _ in 0..ms / 10 {
            self.estimator.waited(Origin::Background, resource, 9 * MS);
            self.commit(10, 10 * MS, MS, 4096);
        }
    }

    fn limits(&self) -> (f64, f64) {
        let [operations, bytes] = self.estimator.learned.limits;
        (operations.round(), (bytes / MB).round())
    }
}

#[test]
fn small_requests_show_the_limit_on_operations_and_large_ones_that_on_bytes() {
    let mut device = Device::new();
    device.commit(500, MS / 2, 4 * MS, 4096);
    assert_eq!(device.limits(), (2000.0, 500.0));
    assert!(device.estimator.learned.limited_ns[0] > 400 * MS && device.estimator.learned.limited_ns[1] == 0);
    device.commit(200, 10 * MS, MS, 4096);
    device.commit(2000, 10 * MS, 20 * MS, 1_000_000);
    assert_eq!(device.limits(), (2000.0, 100.0));
    assert!(device.estimator.learned.limited_ns[1] > 1000 * MS);
}

#[test]
fn a_stall_and_a_slower_device_are_no_limits() {
    let mut device = Device::new();
    device.commit(200, MS, MS, 4096);
    device.commit(50, 50 * MS, 50 * MS, 4096);
    device.commit(200, MS, MS, 4096);
    device.commit(5000, 20 * MS, 3 * MS, 4096);
    assert_eq!(device.limits(), (f64::INFINITY, 500.0));
    let estimate = device.estimator.estimate([0; 2]);
    assert!(estimate.latency_ns == 3 * MS && estimate.latency_min_ns < 2 * MS, "{estimate:?}");
}

#[test]
fn a_queue_does_not_become_the_usual_latency() {
    let mut device = Device::new();
    for step in 0..100 {
        device.commit(50, MS / 2, MS + step * MS / 50, 4096);
    }
    assert_eq!(device.estimator.estimate([0; 2]).latency_ns, MS);
}

#[test]
fn the_latency_follows_the_device_in_both_directions_within_a_minute() {
    let mut device = Device::new();
    for took_ns in [20 * MS, MS / 2] {
        device.commit(60_000, 100 * MS, took_ns, 4096);
        let estimate = device.estimator.estimate([0; 2]);
        assert_eq!((estimate.latency_ns, estimate.latency_min_ns), (took_ns, took_ns));
    }
}

#[test]
fn a_limit_that_requests_wait_for_is_raised_ever_more_rarely_while_it_returns() {
    let (mut device, mut raised_at_s) = (Device::new(), Vec::new());
    for _ in 0..4 {
        device.commit(200, MS / 2, 4 * MS, 4096);
        let start = device.now;
        while device.limits().0 < 2100.0 {
            device.wait_for(Resource::Operations, 50);
        }
        raised_at_s.push((device.now - start) / SECOND_NS);
    }
    assert_eq!(raised_at_s, [1, 8, 40, 40]);
}

#[test]
fn a_bandwidth_that_is_far_too_low_is_corrected_while_requests_wait_for_it() {
    let mut device = Device::new();
    device.estimator.learned.limits[Resource::Bytes as usize] = 25.0 * MB;
    device.wait_for(Resource::Bytes, 20_000);
    assert!(device.limits().1 > 1000.0, "{:?}", device.limits());
}

#[test]
fn short_waits_raise_a_bandwidth_only_if_it_was_never_met() {
    for is_met in [false, true] {
        let mut device = Device::new();
        if is_met {
            device.commit(2000, 10 * MS, 20 * MS, 1_000_000);
            device.commit(FORGET_NS / MS + 1000, 10 * MS, MS, 4096);
        }
        let before = device.limits().1;
        for _ in 0..100 {
            device.wait_for(Resource::Bytes, 10);
            device.commit(40, 10 * MS, MS, 4096);
        }
        assert_eq!(device.limits().1 > before, !is_met, "{:?}", device.limits());
    }
}

#[test]
fn a_limit_is_established_only_when_it_has_held_for_a_second() {
    let mut device = Device::new();
    let is_established = |device: &Device| device.estimator.estimate([0; 2]).is_established;
    device.commit(500, MS / 2, 4 * MS, 4096);
    assert!(!is_established(&device));
    device.commit(1000, MS / 2, 4 * MS, 4096);
    assert!(is_established(&device));
    device.commit(500, 4 * MS, 8 * MS, 4096);
    assert!(device.limits().0 == 250.0 && !is_established(&device), "a lower limit starts over");
}

#[test]
fn a_limit_that_is_not_met_again_is_forgotten() {
    let mut device = Device::new();
    device.commit(200, MS / 2, 4 * MS, 4096);
    device.commit(50_000, 10 * MS, MS, 4096);
    assert_eq!(device.limits().0, 2000.0);
    device.commit(10_000, 10 * MS, MS, 4096);
    assert_eq!(device.limits(), (f64::INFINITY, 500.0));
}

#[test]
fn a_bandwidth_that_fast_commits_nearly_fill_is_raised() {
    let mut device = Device::new();
    device.estimator.learned.limits[Resource::Bytes as usize] = 40.0 * MB;
    device.commit(3000, 2 * MS, MS, 60_000);
    assert!(device.limits().1 > 46.0, "{:?}", device.limits());
}

#[test]
fn one_fast_commit_does_not_become_the_usual_latency() {
    let mut device = Device::new();
    device.commit(1, MS, MS / 10, 4096);
    device.commit(500, MS / 2, MS, 4096);
    assert_eq!(device.limits().0, f64::INFINITY);
    assert!(device.estimator.estimate([0; 2]).latency_ns > MS * 9 / 10);
}
