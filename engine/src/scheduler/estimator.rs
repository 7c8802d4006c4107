//! Learns a device's limits from the requests that complete on it.
//!
//! A probe would be misled by burst credit, so the estimator watches the real load. When most commits on a
//! busy device are slow, the device is *congested*: it has no credit left, and the rate that it delivers is
//! its limit. Large requests show the limit on bytes, and small ones the limit on operations. Just above a
//! limit on operations, only the commits behind another request are slow, so those are also judged alone.
//!
//! A limit that makes requests wait while commits are fast is raised. If the same limit then returns, the
//! next attempt waits longer, so that probing stays out of the commits' tail latency. So a limit that is too
//! low holds nothing back for longer than a minute.

use thalweg_io::Nanos;

use super::latency::Latency;

const SECOND_NS: u64 = 1_000_000_000;
/// A sample has at least this many commits, and lasts at least this long, ns.
const SAMPLE_MIN: (u32, u64) = (24, 20_000_000);
/// A share needs this many commits. A sample is extended until as many have been behind another request.
const QUEUE_COMMITS_MIN: u32 = 16;
const SAMPLE_COMMITS_MAX: u32 = 128;
/// Above this rate one more operation in the queue does not make a commit slow, and spacing the commits would
/// cost more than it saves.
pub(super) const SCARCE_OPERATIONS: f64 = 4000.0;
/// A commit into unwritten blocks also waits for the file system's journal, and takes up to this many writes.
const UNWRITTEN_WRITES: u64 = 4;
/// Requests above this size show the device's bandwidth, and smaller ones its latency and operations.
const LARGE_BYTES: u64 = 128 << 10;
/// Above this fraction a limit counts as reached.
const REACHED: f64 = 0.95;
/// A limit holds if the rate at the last congestion, and the mean since then, are at most this many times as
/// high. Burst credit cannot raise that mean, because the congestion has used it up.
const HOLDS: f64 = 1.15;
/// Commits above this fraction of the bandwidth stop prewriting, so no request waits for that limit.
const COMMITS_FILL: f64 = 0.65;
/// No limit is learned below these, by [`Resource`]. A lower rate shows a stall.
const LIMITS_MIN: [f64; 2] = [50.0, (1 << 20) as f64];
/// Limits are raised at most once in this time, ns.
const PERIOD_NS: u64 = SECOND_NS / 4;
/// A limit is raised if requests waited for it in this share of a period.
const WAITED_MIN: f64 = 0.125;
/// The same for a bandwidth at which the device has been congested, and probably would be again.
const WAITED_MIN_MET: f64 = 0.33;
/// The first raise after congestion. Each further one is twice as large.
const RAISE_MIN: f64 = 0.125;
/// The largest raise, by [`Resource`]. Commits wait for operations, so that limit must recover quickly. A
/// bandwidth that is too high even for a moment starts copies that the device has no room for.
const RAISE_MAX: [f64; 2] = [1.0, 0.0625];
/// The time from congestion until a limit is raised, by the number of times that it has returned, ns.
const HOLD_NS: [u64; 3] = [SECOND_NS, 8 * SECOND_NS, 40 * SECOND_NS];
/// A limit is forgotten after this long without congestion, ns: another program may have caused it.
const FORGET_NS: u64 = 55 * SECOND_NS;
/// The same for a bandwidth that has returned after a raise. Forgetting it starts copies that may not fit.
const FORGET_BANDWIDTH_NS: u64 = 300 * SECOND_NS;

/// What a device limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Operations,
    Bytes,
}

impl Resource {
    const ALL: [Resource; 2] = [Resource::Operations, Resource::Bytes];
}

/// The kind of work that made a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Commit,
    /// A commit into blocks that were reserved but never written.
    UnwrittenCommit,
    Background,
}

/// A request that has completed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Completed {
    pub origin: Origin,
    pub start: Nanos,
    pub end: Nanos,
    pub bytes: u64,
}

/// The limits that an operator has configured, per second and by [`Resource`]. With 0, a limit is estimated.
pub(crate) type Stated = [u64; 2];

/// A device's estimated limits and latency.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Estimate {
    limits: [f64; 2],
    /// The usual duration of a small commit that meets no queue, ns. 0 before the first.
    pub latency_ns: u64,
    /// The same before any recent rise, which a queue may have caused.
    pub latency_min_ns: u64,
    /// Whether the limit on operations is stated, or has held for a second. A device that is slow for a
    /// moment looks limited too, and commits must not wait for such a limit afterwards.
    pub is_established: bool,
    /// How long each limit has delayed commits, ns.
    pub limited_ns: [u64; 2],
}

impl Default for Estimate {
    fn default() -> Estimate {
        let limits = [f64::INFINITY; 2];
        Estimate { limits, latency_ns: 0, latency_min_ns: 0, is_established: false, limited_ns: [0; 2] }
    }
}

impl Estimate {
    /// Per second. Infinite if none is known.
    pub(crate) fn limit(&self, resource: Resource) -> f64 {
        self.limits[resource as usize]
    }

    /// The bytes that the device transfers in the time of one small commit. 0 if that is not known.
    pub(crate) fn bytes_per_latency(&self) -> u64 {
        let bytes = self.limit(Resource::Bytes) * self.latency_min_ns as f64 / 1e9;
        if bytes.is_finite() { bytes as u64 } else { 0 }
    }
}

/// Whether enough commits were slow to show a queue. Noise alone cannot make more than half of them slower
/// than their median.
fn shows_queue(slow: u32, commits: u32) -> bool {
    commits >= QUEUE_COMMITS_MIN && 4 * slow >= 3 * commits
}

/// Totals over the requests that have completed since `since`.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    since: Nanos,
    amounts: [u64; 2],
    /// The time in which any of them was in flight.
    busy_ns: u64,
    commits: u32,
    commit_bytes: u64,
    slow_commits: u32,
    /// The commits that are slow even after allowing for their size.
    delayed_commits: u32,
    /// The commits that were behind another request, and the slow ones among them.
    behind: u32,
    slow_behind: u32,
    /// The commits that waited for their turn before they started.
    spaced_commits: u32,
    /// How long requests have waited for each limit before they started.
    waited_ns: [u64; 2],
}

impl Tally {
    fn since(since: Nanos) -> Tally {
        Tally { since, ..Tally::default() }
    }

    fn add(&mut self, bytes: u64, busy_ns: u64) {
        self.amounts[Resource::Operations as usize] += 1;
        self.amounts[Resource::Bytes as usize] += bytes;
        self.busy_ns += busy_ns;
    }

    fn rates(&self, now: Nanos) -> [f64; 2] {
        self.amounts.map(|amount| amount as f64 * 1e9 / now.since(self.since).max(1) as f64)
    }

    fn is_full_sample(&self, now: Nanos) -> bool {
        let is_telling = shows_queue(self.delayed_commits, self.commits)
            || self.behind >= QUEUE_COMMITS_MIN
            || self.commits >= SAMPLE_COMMITS_MAX;
        is_telling && self.commits >= SAMPLE_MIN.0 && now.since(self.since) >= SAMPLE_MIN.1
    }

    /// Whether the commits behind another request were slow. Enough others must have run alone, because only
    /// those keep the usual latency up to date with the commits' size.
    fn shows_queue_behind(&self) -> bool {
        let (lone, slow_lone) = (self.commits - self.behind, self.slow_commits - self.slow_behind);
        // A contrast with the lone commits rules out noise at a smaller share.
        let has_contrast = 3 * slow_lone <= lone && 3 * self.slow_behind >= 2 * self.behind;
        let is_comparable = self.behind >= QUEUE_COMMITS_MIN && 4 * lone >= self.commits;
        is_comparable && (has_contrast || shows_queue(self.slow_behind, self.behind))
    }

    /// Whether the device was hardly ever idle.
    fn is_busy(&self, now: Nanos) -> bool {
        self.busy_ns >= now.since(self.since) / 10 * 9
    }
}

/// What is known of a learned limit.
#[derive(Clone, Copy, Debug, Default)]
struct Evidence {
    /// Since when the limit has held. None if it has not been met.
    holds_since: Option<Nanos>,
    /// When the device was last congested at this limit, its rate then, and how much it has delivered since.
    congested_at: Nanos,
    rate: f64,
    delivered: u64,
    /// How often the limit has been raised since.
    raises: u32,
    /// How often the limit has returned after it was raised.
    returns: usize,
}

impl Evidence {
    /// Records that the device is congested while it delivers `rate`.
    fn congested(&mut self, rate: f64, now: Nanos) {
        let mean = self.delivered as f64 * 1e9 / now.since(self.congested_at).max(1) as f64;
        let holds = mean.max(self.rate) <= HOLDS * rate;
        let (since, returns) = match self.holds_since {
            Some(since) if holds => (since, self.returns + usize::from(self.raises > 0)),
            _ => (now, 0),
        };
        *self =
            Evidence { holds_since: Some(since), congested_at: now, rate, returns, ..Evidence::default() };
    }

    fn allows_raise(&self, now: Nanos) -> bool {
        now.since(self.congested_at) >= HOLD_NS[self.returns.min(HOLD_NS.len() - 1)]
    }
}

/// The state behind an [`Estimate`].
#[derive(Debug, Default)]
pub(super) struct Estimator {
    learned: Estimate,
    latency: Latency,
    /// The bandwidth that was measured when the data directory was created.
    initial_bytes_per_s: Option<f64>,
    last_end: Nanos,
    sample: Tally,
    period: Tally,
    was_congested: bool,
    /// Whether the device was ever congested at its bandwidth. Unlike the evidence, this is not forgotten.
    has_met_bandwidth: bool,
    evidence: [Evidence; 2],
}

impl Estimator {
    /// Starts from a rough bandwidth, unless an earlier shard has given one.
    pub(super) fn assume(&mut self, bytes_per_s: u64) {
        if self.initial_bytes_per_s.is_none() {
            let initial = (bytes_per_s as f64).max(LIMITS_MIN[Resource::Bytes as usize]);
            self.initial_bytes_per_s = Some(initial);
            self.learned.limits[Resource::Bytes as usize] = initial;
        }
    }

    pub(super) fn estimate(&self, stated: Stated) -> Estimate {
        let limit = |at: usize| if stated[at] > 0 { stated[at] as f64 } else { self.learned.limits[at] };
        let at = Resource::Operations as usize;
        let Evidence { holds_since, congested_at, .. } = self.evidence[at];
        let has_held = holds_since.is_some_and(|since| congested_at.since(since) >= SECOND_NS);
        Estimate {
            limits: std::array::from_fn(limit),
            is_established: stated[at] > 0 || has_held,
            ..self.learned
        }
    }

    /// Records that a request has waited `waited_ns` for its turn under a limit.
    pub(super) fn waited(&mut self, origin: Origin, resource: Resource, waited_ns: u64) {
        self.sample.spaced_commits += u32::from(origin != Origin::Background && waited_ns > 0);
        self.period.waited_ns[resource as usize] += waited_ns;
    }

    pub(super) fn record(&mut self, done: &Completed, stated: Stated) {
        let is_alone = done.start >= self.last_end;
        let busy_ns = done.end.since(done.start.max(self.last_end));
        let (now, took_ns) = (self.last_end.max(done.end), done.end.since(done.start));
        self.last_end = now;
        self.sample.add(done.bytes, busy_ns);
        self.period.add(done.bytes, busy_ns);
        self.evidence[Resource::Operations as usize].delivered += 1;
        self.evidence[Resource::Bytes as usize].delivered += done.bytes;
        if done.origin != Origin::Background && self.learned.latency_ns > 0 {
            self.judge_commit(done, is_alone, stated);
        }
        if done.origin == Origin::Commit && done.bytes <= LARGE_BYTES {
            self.latency.record(took_ns, is_alone, now);
            self.learned.latency_ns = self.latency.usual_ns();
            self.learned.latency_min_ns = self.latency.baseline_ns();
        }
        if self.sample.is_full_sample(now) {
            self.end_sample(now, stated);
        }
        if now.since(self.period.since) >= PERIOD_NS {
            self.end_period(now, stated);
        }
    }

    fn judge_commit(&mut self, done: &Completed, is_alone: bool, stated: Stated) {
        let writes = if done.origin == Origin::UnwrittenCommit { UNWRITTEN_WRITES } else { 1 };
        let delay_ns = done.end.since(done.start).saturating_sub(self.latency.slow_ns(writes));
        // A large commit may wait for the one before it.
        let transfer_ns = 2e9 * done.bytes as f64 / self.estimate(stated).limit(Resource::Bytes);
        for tally in [&mut self.sample, &mut self.period] {
            tally.commits += 1;
            tally.commit_bytes += done.bytes;
            tally.slow_commits += u32::from(delay_ns > 0);
            tally.delayed_commits += u32::from(delay_ns as f64 > transfer_ns);
            tally.behind += u32::from(!is_alone);
            tally.slow_behind += u32::from(!is_alone && delay_ns > 0);
        }
    }

    fn end_sample(&mut self, now: Nanos, stated: Stated) {
        let sample = std::mem::replace(&mut self.sample, Tally::since(now));
        let (rates, [operations, bytes]) = (sample.rates(now), sample.amounts);
        let is_reached = |it: &Estimator, resource| {
            rates[resource as usize] >= REACHED * it.estimate(stated).limit(resource)
        };
        let is_bandwidth = bytes >= operations * LARGE_BYTES || is_reached(self, Resource::Bytes);
        let resource = if is_bandwidth { Resource::Bytes } else { Resource::Operations };
        let at = resource as usize;
        let is_scarce = resource == Resource::Operations && rates[at] <= SCARCE_OPERATIONS;
        let is_queued =
            shows_queue(sample.delayed_commits, sample.commits) || (is_scarce && sample.shows_queue_behind());
        let is_congested = sample.is_busy(now) && is_queued;
        // The first congested sample may still include burst credit.
        if std::mem::replace(&mut self.was_congested, is_congested) && is_congested {
            self.learned.limits[at] = rates[at].max(LIMITS_MIN[at]);
            self.evidence[at].congested(rates[at], now);
            self.has_met_bandwidth |= is_bandwidth;
        }
        let has_slow_commits = 4 * sample.slow_commits >= sample.commits;
        if sample.is_busy(now) && has_slow_commits && is_reached(self, resource) {
            self.learned.limited_ns[at] += now.since(sample.since);
        } else if self.spaces_commits(&sample, now, stated) {
            self.learned.limited_ns[Resource::Operations as usize] += now.since(sample.since);
        }
    }

    /// Whether most commits of a sample waited for a limit on operations that is stated or confirmed.
    fn spaces_commits(&self, sample: &Tally, now: Nanos, stated: Stated) -> bool {
        let at = Resource::Operations as usize;
        // A sample can span an idle time.
        let is_loaded = 2.0 * sample.rates(now)[at] >= self.estimate(stated).limits[at];
        is_loaded
            && 2 * sample.spaced_commits >= sample.commits
            && (stated[at] > 0 || self.evidence[at].returns > 0)
    }

    fn end_period(&mut self, now: Nanos, stated: Stated) {
        let period = std::mem::replace(&mut self.period, Tally::since(now));
        let period_ns = now.since(period.since) as f64;
        let commit_rate = period.commit_bytes as f64 * 1e9 / period_ns;
        let is_minority = |commits: u32| 2 * commits <= period.commits;
        for (resource, rate) in Resource::ALL.into_iter().zip(period.rates(now)) {
            let at = resource as usize;
            let (limit, evidence) = (&mut self.learned.limits[at], &mut self.evidence[at]);
            let is_filled = resource == Resource::Bytes && commit_rate >= COMMITS_FILL * *limit;
            let is_met = resource == Resource::Bytes && self.has_met_bandwidth;
            let waited_min = if is_met { WAITED_MIN_MET } else { WAITED_MIN };
            let has_waits = period.waited_ns[at] as f64 >= waited_min * period_ns;
            let is_too_low = (is_filled && is_minority(period.slow_commits))
                || (has_waits && is_minority(period.delayed_commits));
            if is_too_low && evidence.allows_raise(now) && stated[at] == 0 {
                *limit *= 1.0 + (RAISE_MIN * f64::from(1 << evidence.raises.min(3))).min(RAISE_MAX[at]);
                evidence.raises += 1;
            }
            // Trust the rate only in a period without congestion: a congested one began with burst credit.
            if evidence.congested_at < period.since {
                *limit = limit.max(rate);
            }
            let is_confirmed = resource == Resource::Bytes && evidence.returns > 0;
            let forget_ns = if is_confirmed { FORGET_BANDWIDTH_NS } else { FORGET_NS };
            if evidence.holds_since.is_some() && now.since(evidence.congested_at) >= forget_ns {
                let initial = self.initial_bytes_per_s.filter(|_| resource == Resource::Bytes);
                (*limit, *evidence) = (limit.max(initial.unwrap_or(f64::INFINITY)), Evidence::default());
            }
        }
    }
}

#[cfg(test)]
mod tests;
