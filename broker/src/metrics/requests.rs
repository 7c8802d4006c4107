//! Requests by API: how many, how long until their answers, and what errors those carry.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use hdrhistogram::Histogram;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{ApiKey, ResponseKind};
use thalweg::detail::Latency;
use thalweg_io::mutex::lock;

use crate::metrics::{Counter, Metrics, outcomes};
use crate::protocol::APIS;

/// Kafka's codes go from -1 to 133 at present. What is beyond counts as unknown.
const CODES: usize = 256;
/// Upper ends of the intervals that Prometheus gets, ns: from a device with a write cache to a long poll.
pub(crate) const ANSWER_BOUNDS_NS: [u64; 14] = [
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
    5_000_000,
    10_000_000,
    25_000_000,
    50_000_000,
    100_000_000,
    250_000_000,
    500_000_000,
    1_000_000_000,
    5_000_000_000,
];

/// Counts for every API, and every error code.
#[derive(Debug)]
pub(crate) struct Requests {
    /// As in [`APIS`].
    apis: Box<[Answers]>,
    /// By code, from -1 on.
    errors: Box<[Counter]>,
}

/// Answers to one API's requests. The lock is held for some 20 ns.
#[derive(Debug)]
struct Answers {
    begun: Counter,
    taken: Mutex<Taken>,
}

#[derive(Debug)]
struct Taken {
    histogram: Histogram<u64>,
    sum_ns: u64,
}

/// What is known of one API.
#[derive(Clone, Debug)]
pub(crate) struct ApiFigures {
    /// As Kafka's documentation calls it.
    pub name: &'static str,
    /// Requests begun.
    pub begun: u64,
    /// Nanoseconds from a request's begin to its answer, all together.
    pub sum_ns: u64,
    /// Those times one by one. A fetch at the end of a log waits there, and that is in them.
    pub histogram: Histogram<u64>,
}

/// An empty histogram of nanoseconds. Two digits: 1 % of any value, 25 KiB when it has seen minutes.
pub(super) fn histogram() -> Histogram<u64> {
    Histogram::new(2).expect("two digits are a valid precision")
}

/// The percentiles of a histogram of nanoseconds; none if it is empty.
#[must_use]
pub(crate) fn latency(histogram: &Histogram<u64>) -> Option<Latency> {
    (!histogram.is_empty()).then(|| Latency {
        p50_ns: histogram.value_at_quantile(0.5),
        p99_ns: histogram.value_at_quantile(0.99),
        p999_ns: histogram.value_at_quantile(0.999),
        max_ns: histogram.max(),
    })
}

impl Default for Requests {
    fn default() -> Requests {
        let taken = || Mutex::new(Taken { histogram: histogram(), sum_ns: 0 });
        Requests {
            apis: APIS.iter().map(|_| Answers { begun: Counter::default(), taken: taken() }).collect(),
            errors: (0..CODES).map(|_| Counter::default()).collect(),
        }
    }
}

impl Answers {
    fn taken(&self) -> MutexGuard<'_, Taken> {
        lock(&self.taken)
    }
}

impl Requests {
    fn note_error(&self, code: i16) {
        // These two are steps of every rebalance, not failures.
        let routine = [ResponseError::MemberIdRequired, ResponseError::RebalanceInProgress];
        if code != 0 && !routine.iter().any(|error| error.code() == code) {
            let place = usize::try_from(i32::from(code) + 1).ok().filter(|place| *place < CODES);
            self.errors[place.unwrap_or(0)].add(1);
        }
    }

    /// Errors that answers carried, and how often. An answer may carry several.
    pub(crate) fn errors(&self) -> Vec<(ResponseError, u64)> {
        let counts = (-1..).zip(&self.errors).map(|(code, count)| (code, count.get()));
        let seen = counts.filter(|(_, count)| *count > 0);
        seen.filter_map(|(code, count)| Some((ResponseError::try_from_code(code)?, count))).collect()
    }

    /// Every API that was asked for.
    pub(crate) fn figures(&self) -> Vec<ApiFigures> {
        let asked = APIS.iter().zip(&self.apis).filter(|(_, answers)| answers.begun.get() > 0);
        let figures = asked.map(|(api, answers)| {
            let taken = answers.taken();
            let (sum_ns, histogram) = (taken.sum_ns, taken.histogram.clone());
            drop(taken);
            ApiFigures { name: api.name, begun: answers.begun.get(), sum_ns, histogram }
        });
        figures.collect()
    }

    /// How long producers waited so far.
    pub(super) fn appends(&self) -> Histogram<u64> {
        self.apis[place(ApiKey::Produce)].taken().histogram.clone()
    }
}

fn place(key: ApiKey) -> usize {
    // The frequent ones come first there, and nothing else is decoded.
    APIS.iter().position(|api| api.key == key).unwrap_or(0)
}

/// A request being answered. Dropped before its end, it was given up by its client.
#[derive(Debug)]
pub(crate) struct Timed {
    metrics: Arc<Metrics>,
    place: usize,
    begun: Instant,
}

impl Timed {
    pub(crate) fn begin(metrics: &Arc<Metrics>, key: ApiKey) -> Timed {
        let place = place(key);
        metrics.requests.apis[place].begun.add(1);
        Timed { metrics: metrics.clone(), place, begun: Instant::now() }
    }

    /// The answer is there.
    pub(crate) fn end(self, response: &ResponseKind) {
        outcomes::each_code(response, &mut |code| self.metrics.requests.note_error(code));
        self.took();
    }

    /// The answer is there, with these error codes: one that has a type of ours.
    pub(crate) fn end_with(self, errors: impl Iterator<Item = i16>) {
        errors.for_each(|code| self.metrics.requests.note_error(code));
        self.took();
    }

    fn took(&self) {
        let ns = u64::try_from(self.begun.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let mut taken = self.metrics.requests.apis[self.place].taken();
        taken.sum_ns = taken.sum_ns.saturating_add(ns);
        // It grows with its values, so nothing is out of its range.
        let _ = taken.histogram.record(ns);
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::{HeartbeatResponse, MetadataResponse};

    use super::*;

    #[test]
    fn requests_count_when_they_begin_and_times_when_they_are_answered() {
        let metrics = Arc::new(Metrics::default());
        let given_up = Timed::begin(&metrics, ApiKey::Heartbeat);
        drop(given_up);
        Timed::begin(&metrics, ApiKey::Heartbeat).end(&HeartbeatResponse::default().into());
        let figures = metrics.requests.figures();
        assert_eq!(figures.len(), 1);
        assert_eq!((figures[0].name, figures[0].begun, figures[0].histogram.len()), ("Heartbeat", 2, 1));
    }

    #[test]
    fn errors_count_by_their_code_whatever_it_is() {
        let metrics = Arc::new(Metrics::default());
        for code in [0, 25, 25, 27, 79, -1, 9999, -300] {
            let answer = HeartbeatResponse::default().with_error_code(code);
            Timed::begin(&metrics, ApiKey::Heartbeat).end(&answer.into());
        }
        Timed::begin(&metrics, ApiKey::Metadata).end(&MetadataResponse::default().into());
        let errors = metrics.requests.errors();
        let unknown = ResponseError::try_from_code(-1).unwrap();
        assert_eq!(errors, [(unknown, 3), (ResponseError::UnknownMemberId, 2)]);
    }
}
