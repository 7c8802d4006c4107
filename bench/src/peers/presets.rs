//! The named selections of loads, engines and figures.
//!
//! `latency`, with N records a second:
//!
//! - `growing.N`, `retaining.N`: all engines keep the records, or all discard old ones. Thalweg runs with and
//!   without io_uring. The *bare log* only overwrites a file, with all records that have arrived.
//! - `mixed.N`: as `retaining.N`, but one record in 5,000 goes to a partition that is kept. No peers.
//! - `prepared.N`: the first 3 s of a new, prepared log. No peers.
//! - `new.N`, `reopened.N`: each trial is the first load of a log that is not prepared, unless the settings
//!   have `prepare_log`. A reopened log had the same load for a fifth of that time. No peers.
//!
//! `threads` has N callers, at full speed (`full.N`) and at 4,000 records a second together (`paced.N`).
//! Thalweg is called from threads and from tokio tasks, with and without a tailing reader. The peers have
//! only blocking calls, and no reader.
//!
//! `side-by-side`:
//!
//! - `one`, `two`, `many`: 1, 2 and 64 threads that wait for each record.
//! - `batch`, `batches`: 1 and 4 threads that wait for batches of 512. A batch is one latency sample.
//! - `pipelined`: one thread with 1,024 appends in flight. The peers have no such call.
//! - `burst`: 64 records at a time over 1,000 partitions, which retain 256 MiB together.
//! - `partitions`: one thread that waits for each record, over 100 such partitions.
//! - `raft`, `rafts`, `raft-group`: Raft saves by 1 and 64 threads to 100 groups, and by 64 threads to one.
//!   Nothing is compacted, so a trial lasts at most 10 s.
//!
//! `waiting`, and `peers` with more ways to call Thalweg. Their logs start empty and keep all records:
//!
//! - `one`, `many`, `batch`: 1 and 64 threads, and batches of 64.
//! - `paced.N`: one thread at N records a second, with `append_blocking` and with tickets.
//! - `accepted.N`: N records a second of 100 bytes with `Ack::Accepted`, beside an unsynced `write`.
//!
//! A log that discards old records is first filled until it reuses its files. Each load then has `--rounds`
//! trials of `--duration`, or of `--seconds` for `peers`. In the report, `throughput-1.svg` plots the
//! throughput against the threads. For `latency`, it and `throughput-2.svg` plot p50 and p99 against the
//! `growing` loads. `peers.svg` shows Thalweg's throughput relative to the best peer's in the same trial.

use super::Selection;
use super::accepted::Stage;
use super::engines::PeerSet;
use super::figures::Metric::{self, *};
use super::latency::Scenario::{self, *};
use super::load::{BATCH_RECORDS, RECORD_BYTES, Shape, WRITERS};
use super::styles::Style::{self, *};
use crate::floor::FloorKind;
use crate::result::Target::{self, AtLeast, AtMost};
use crate::sustained::IN_FLIGHT;

/// The largest power of two that fits Thalweg's default batch limit.
pub(super) const LARGE_BATCH: usize = 512;
const THREADS: [usize; 7] = [1, 2, 4, 8, 16, 32, 64];
/// One waiting thread can sustain this on most devices.
const SWEEP_PER_S: u32 = 4000;

pub(crate) struct Preset {
    pub(super) name: &'static str,
    pub(super) peers: PeerSet,
    pub(super) metrics: &'static [Metric],
    pub(super) cases: Vec<Case>,
}

/// One load, and what runs it.
pub(super) struct Case {
    pub id: String,
    pub what: String,
    pub shape: Shape,
    pub subjects: Subjects,
    pub targets: &'static [(Metric, Target)],
    /// Whether it is a point in its preset's plots.
    pub is_plotted: bool,
}

pub(super) enum Subjects {
    /// Ways to call Thalweg or the device, and then the peers.
    WithPeers(Vec<Style>),
    /// The peers have no such call.
    Alone(Vec<Style>),
    /// Each engine's Raft storage.
    Raft { groups: usize },
    /// Logs that are opened for this load of random arrivals.
    Arrivals(Scenario),
}

impl Case {
    fn new(id: impl Into<String>, shape: Shape, own: &[Style]) -> Case {
        let subjects = Subjects::WithPeers(own.to_vec());
        Case { id: id.into(), what: shape.to_string(), shape, subjects, targets: &[], is_plotted: false }
    }

    fn alone(id: impl Into<String>, shape: Shape, own: &[Style]) -> Case {
        Case { subjects: Subjects::Alone(own.to_vec()), ..Case::new(id, shape, &[]) }
    }

    fn raft(id: &str, threads: usize, groups: usize) -> Case {
        let shape = Shape::threads(threads);
        let what = format!("{shape}, Raft saves to {groups} group{}", if groups == 1 { "" } else { "s" });
        Case { what, subjects: Subjects::Raft { groups }, ..Case::new(id, shape, &[]) }
    }
}

impl Preset {
    /// Every engine, with the device as the baseline.
    pub(crate) fn peers() -> Preset {
        let case = |id, shape, more: &[Style]| {
            Case::new(
                id,
                shape,
                &[&[Blocking], more, &[Device(FloorKind::Dsync), Device(FloorKind::WriteThenSync)]].concat(),
            )
        };
        let cases = vec![
            case("one", Shape::threads(1), &[Spin, Turn]),
            case("many", Shape::threads(WRITERS), &[Tickets]),
            case("batch", Shape::threads(1).batches(BATCH_RECORDS), &[Turn]),
        ];
        let metrics = &[Rate, TimeOfFloor, TimeOfThalweg, P99OfThalweg, Written, Flushes, Cpu];
        Preset { name: "peers", peers: PeerSet::All, metrics, cases }
    }

    /// The latency and the CPU time of callers that wait for each append.
    pub(crate) fn waiting(is_quick: bool) -> Preset {
        let (one, plain) = (Shape::threads(1), Device(FloorKind::WriteThenSync));
        let paced = |per_s| Case::new(format!("paced.{per_s}"), one.at(per_s), &[Blocking, Ticket]);
        let accepted = |per_s| {
            let shape = Shape { record_bytes: 100, ..one.at(per_s) };
            Case::alone(format!("accepted.{per_s}"), shape, &Stage::ALL.map(Accepted))
        };
        let mut cases = vec![paced(1000), accepted(5000)];
        if !is_quick {
            cases.extend([paced(2000), paced(4000), accepted(100_000)]);
        }
        let case = |id, shape, own: &[Style], targets| Case { targets, ..Case::new(id, shape, own) };
        const LONE: &[(Metric, Target)] = &[
            (RateOfPlain, AtLeast(0.9)),
            (RateOfPeer, AtLeast(1.0)),
            (P99OfPeer, AtMost(1.2)),
            (P999OfPeer, AtMost(2.0)),
            (CpuOfPeer, AtMost(1.3)),
        ];
        const BATCH: &[(Metric, Target)] = &[(RateOfPeer, AtLeast(1.1)), (P99OfPeer, AtMost(2.0))];
        cases.extend([
            case("one", one, &[Blocking, plain], LONE),
            case("many", Shape::threads(WRITERS), &[Blocking, plain], &[(RateOfPeer, AtLeast(2.5))]),
            case("batch", one.batches(BATCH_RECORDS), &[Blocking, Spread, plain], BATCH),
        ]);
        let metrics = &[Rate, P50, P99, P999, P9999, Steal, Cpu, Cores, RateOfPlain];
        Preset { name: "waiting", peers: PeerSet::Logs, metrics, cases }
    }

    /// One load of each kind.
    pub(crate) fn side_by_side() -> Preset {
        let blocking = |id, shape| Case::new(id, shape, &[Blocking]);
        let one = Shape::threads(1);
        let cases = vec![
            blocking("one", one),
            blocking("two", Shape::threads(2)),
            blocking("many", Shape::threads(WRITERS)),
            blocking("batch", one.batches(LARGE_BATCH)),
            blocking("batches", Shape::threads(4).batches(LARGE_BATCH)),
            Case {
                what: format!("1 thread, {IN_FLIGHT} pipelined appends"),
                ..Case::alone("pipelined", Shape::threads(IN_FLIGHT), &[Pipelined])
            },
            Case {
                what: "1 thread, 64 records over 1,000 partitions".into(),
                ..Case::new("burst", one.batches(BATCH_RECORDS), &[Spread])
            },
            Case {
                what: "1 thread over 100 partitions".into(),
                ..Case::new("partitions", one, &[SpreadOver100])
            },
            Case::raft("raft", 1, 100),
            Case::raft("rafts", WRITERS, 100),
            Case::raft("raft-group", WRITERS, 1),
        ];
        let metrics = &[Rate, P50, P99, Steal, Written, Cpu];
        Preset { name: "side-by-side", peers: PeerSet::Fastest, metrics, cases }
    }

    /// Latency against the offered load, with and without io_uring.
    pub(crate) fn latency() -> Preset {
        let case = |scenario: Scenario, per_s: u32| {
            let ((name, words), shape) = (scenario.words(), Shape::random(per_s));
            Case {
                what: format!("{shape}, {words}"),
                subjects: Subjects::Arrivals(scenario),
                is_plotted: scenario == Growing,
                ..Case::new(format!("{name}.{per_s}"), shape, &[])
            }
        };
        let growing = [1000, 5000, 20_000, 30_000].map(|per_s| case(Growing, per_s));
        let retaining = [20_000, 50_000].map(|per_s| case(Retaining, per_s));
        let own = [case(Mixed, 50_000), case(Prepared, 30_000), case(New, 50_000), case(Reopened, 50_000)];
        let cases = growing.into_iter().chain(retaining).chain(own).collect();
        let metrics = &[Rate, P50, P99, P999, Longest, Steal];
        Preset { name: "latency", peers: PeerSet::Fastest, metrics, cases }
    }

    /// Each number of threads or tokio tasks, with and without a tailing reader, at full speed and paced.
    pub(crate) fn threads(selection: &Selection) -> Preset {
        let mut counts =
            if selection.threads.is_empty() { &THREADS } else { &selection.threads[..] }.to_vec();
        counts.sort_unstable();
        counts.dedup();
        let own = [Blocking, BlockingTailed, Tokio, TokioTailed];
        let record_bytes = selection.record_bytes.unwrap_or(RECORD_BYTES);
        let shape = |count: &usize| Shape { record_bytes, ..Shape::threads(*count) };
        let full =
            |count| Case { is_plotted: true, ..Case::new(format!("full.{count}"), shape(count), &own) };
        let paced = |count| Case::new(format!("paced.{count}"), shape(count).at(SWEEP_PER_S), &own);
        let cases = counts.iter().map(full).chain(counts.iter().map(paced)).collect();
        Preset { name: "threads", peers: PeerSet::Fastest, metrics: &[Rate, P50, P99, Steal, Cores], cases }
    }
}
