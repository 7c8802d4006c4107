//! The rows. The comment of the parent module describes each.

use std::process::Command;

use super::c::{self, C};
use super::case::{Case, Layout};
use super::commands::Outcome::{self, Copies, Prints, PrintsJson, Stores, Succeeds, Trims};
use super::follow::{self, Writer};
use super::python::{self, Work};
use super::rust::{self, RUST};
use super::small::{self, Metric, Paced};
use super::store::{Api, Append, Read};
use super::{calls, commands, plain};
use crate::Result;
use crate::result::Unit;

/// The names of Thalweg's interfaces in the rows.
pub const INTERFACES: [&str; 5] = ["rust", "c", "python", "cli", "broker"];

/// What each trial writes for itself.
const OWN: Layout = Layout {
    name: None,
    partitions: 1,
    batch: 1,
    is_sealed: false,
    is_keyed: false,
    is_compressed: false,
    value_bytes: None,
};
pub(super) const PLAIN: Layout = Layout { name: Some("plain"), ..OWN };
pub(super) const SEALED: Layout = Layout { name: Some("sealed"), is_sealed: true, ..OWN };
pub(super) const BATCHED: Layout = Layout { name: Some("batched"), batch: 1000, ..SEALED };
const SPREAD: Layout = Layout { name: Some("spread"), partitions: 1000, ..OWN };
const SPREAD_SEALED: Layout = Layout { name: Some("spread-sealed"), is_sealed: true, ..SPREAD };
const SHORT: Layout = Layout { name: Some("short"), value_bytes: Some(16), ..OWN };

/// A way to do what a row measures: an interface of Thalweg, or a peer.
pub(super) struct Way {
    pub name: &'static str,
    pub trial: Box<Trial>,
}

type Trial = dyn Fn(&Case<'_>) -> Result<f64>;

/// Interfaces, and the peer that they are compared with.
pub(super) type Group = (Vec<Way>, Option<Way>);

pub(super) struct Row {
    pub id: &'static str,
    /// What a figure is the cost of. It should not depend on the input's size.
    pub per: &'static str,
    pub unit: Unit,
    pub layout: Layout,
    /// The one size of its input, in place of the run's two.
    pub records: Option<u64>,
    pub groups: Vec<Group>,
}

fn way(name: &'static str, trial: impl Fn(&Case<'_>) -> Result<f64> + 'static) -> Way {
    Way { name, trial: Box::new(trial) }
}

fn per_call(id: &'static str, layout: Layout) -> Row {
    Row { id, per: "call", unit: Unit::Ns, layout, records: None, groups: Vec::new() }
}

fn per_record(id: &'static str, layout: Layout) -> Row {
    Row { per: "record", ..per_call(id, layout) }
}

trait Call: Fn(Api, &Case<'_>) -> Result<f64> + Copy + 'static {}
impl<T: Fn(Api, &Case<'_>) -> Result<f64> + Copy + 'static> Call for T {}

fn in_rust(call: impl Call) -> Way {
    way("rust", move |case| call(RUST, case))
}

fn in_c(call: impl Call) -> Way {
    way("c", move |case| call(C, case))
}

#[cfg(feature = "peers")]
fn in_sqlite(call: impl Call) -> Way {
    way("SQLite", move |case| call(super::sqlite::SQLITE, case))
}

#[cfg(not(feature = "peers"))]
fn in_sqlite(_: impl Call) -> Way {
    way("SQLite", |_| Err(super::case::Missing("this build lacks the feature `peers`".into()).into()))
}

fn in_python(module: &'static str, work: Work) -> Way {
    way(if module == "thalweg" { "python" } else { module }, move |case| python::run(case, module, work))
}

impl Row {
    fn with(mut self, ours: impl Into<Vec<Way>>, peer: impl Into<Option<Way>>) -> Row {
        self.groups.push((ours.into(), peer.into()));
        self
    }

    /// Adds Rust and C, beside SQLite.
    fn native(self, call: impl Fn(Api, &Case<'_>) -> Result<f64> + Copy + 'static) -> Row {
        self.with([in_rust(call), in_c(call)], in_sqlite(call))
    }

    /// Adds Python, beside its `sqlite3`.
    fn python(self, work: Work) -> Row {
        self.with([in_python("thalweg", work)], in_python("sqlite3", work))
    }

    /// A command of Thalweg, or of the tool that the line begins with.
    fn command(&self, line: &'static str, outcome: Outcome) -> Way {
        let name = line.split(' ').next().filter(|name| *name != "{thalweg}").unwrap_or("cli");
        let is_per_record = self.per == "record";
        way(name, move |case| {
            Ok(commands::run(case, line, outcome)? / if is_per_record { case.records as f64 } else { 1.0 })
        })
    }

    /// Adds a command, beside a plain tool.
    fn cli(self, ours: (&'static str, Outcome), tool: Option<(&'static str, Outcome)>) -> Row {
        let (ours, tool) = (self.command(ours.0, ours.1), tool.map(|it| self.command(it.0, it.1)));
        self.with([ours], tool)
    }
}

const CAT: Option<(&str, Outcome)> = Some(("cat {text}", Prints(Read::Scan)));
/// Unlike `cp`, it can sync the copy.
const COPY: Option<(&str, Outcome)> = Some(("dd if={text} of={out} bs=1M conv=fsync", Copies));

pub(super) fn rows() -> Vec<Row> {
    let all = [appends(), lookups(), scans(), formats(), followers(), upkeep(), small_logs()];
    all.into_iter().flatten().collect()
}

fn appends() -> Vec<Row> {
    let call = |kind| move |api: Api, case: &Case<'_>| calls::append(api, case, kind);
    let everywhere = |id, layout, kind| per_record(id, layout).native(call(kind)).python(Work::Append(kind));
    let rust = |id, layout, kind| per_record(id, layout).with([in_rust(call(kind))], in_sqlite(call(kind)));
    vec![
        everywhere("append.one", OWN, Append::One),
        everywhere("append.conditional", OWN, Append::Conditional),
        everywhere("append.atomic", Layout { partitions: 2, ..OWN }, Append::Atomic),
        everywhere("append.batch", OWN, Append::Batch),
        everywhere("append.in-flight", OWN, Append::InFlight),
        everywhere("append.appender", OWN, Append::Appender),
        rust("append.accepted", OWN, Append::Accepted),
        rust("append.deadline", OWN, Append::Deadline),
        rust("append.many", Layout { name: None, ..SPREAD }, Append::Many),
    ]
}

fn lookups() -> Vec<Row> {
    let call = |kind| move |api: Api, case: &Case<'_>| calls::lookup(api, case, kind);
    let cached = |id, kind| per_call(id, PLAIN).native(call(kind)).python(Work::Lookup(kind));
    let sealed = |id, layout| {
        let ours =
            [in_rust(call(Read::Get)), in_c(call(Read::Get)), in_python("thalweg", Work::Lookup(Read::Get))];
        per_call(id, layout).with(ours, way("direct read", plain::direct_get))
    };
    let bytes = |id, layout| {
        Row { unit: Unit::Count, ..per_call(id, layout) }.with([in_rust(calls::bytes_read)], None)
    };
    let (one, ten) = (Prints(Read::Get), Prints(Read::Last));
    vec![
        cached("get.cached", Read::Get),
        sealed("get.sealed", SEALED),
        bytes("get.sealed.bytes", SEALED),
        sealed("get.batched", BATCHED),
        bytes("get.batched.bytes", BATCHED),
        cached("first.offset", Read::FirstByOffset)
            .cli(("{thalweg} log read p0 --from={at} --max=1 --data-dir={log}", one), None),
        cached("first.time", Read::FirstByTime)
            .cli(("{thalweg} log read p0 --from-timestamp={time} --max=1 --data-dir={log}", one), None),
        cached("last", Read::Last)
            .cli(("{thalweg} log tail p0 --data-dir={log}", ten), Some(("tail {text}", ten))),
        cached("bounded", Read::Bounded).cli(
            ("{thalweg} log export p0 - --from={at} --to={end} --data-dir={log}", Prints(Read::Bounded)),
            None,
        ),
        cached("backward", Read::Backward),
    ]
}

fn scans() -> Vec<Row> {
    let scan = |api: Api, case: &Case<'_>| calls::scan(api, case, Read::Scan);
    let batches = |api: Api, case: &Case<'_>| calls::scan(api, case, Read::Batches);
    let read = ("{thalweg} log read p0 --data-dir={log}", Prints(Read::Scan));
    let replay = |id, many, one: Layout| {
        let in_one = |way: Way| {
            self::way("1 partition", move |case| {
                (way.trial)(&Case::new(case.bench, one, case.records, case.value_bytes))
            })
        };
        let python = || in_python("thalweg", Work::Other("scan"));
        per_record(id, many)
            .with([in_rust(scan), in_c(scan)], in_one(in_rust(scan)))
            .with([python()], in_one(python()))
    };
    let named = [way("rust", rust::named), way("c", c::named), in_python("thalweg", Work::Other("named"))];
    let subscription = [way("rust", rust::subscription), in_python("thalweg", Work::Other("subscription"))];
    vec![
        per_record("scan.cached", PLAIN).native(scan).python(Work::Other("scan")).cli(read, CAT),
        per_record("scan.sealed", SEALED).native(scan).cli(read, CAT),
        per_record("scan.batches", SEALED).with([in_rust(batches)], way("direct read", plain::direct_scan)),
        replay("replay.cached", SPREAD, PLAIN),
        replay("replay.sealed", SPREAD_SEALED, SEALED),
        per_record("named", PLAIN).with(named, None),
        per_record("prefix", SPREAD).with([way("rust", rust::prefix)], None),
        per_record("subscription", OWN)
            .with(subscription, None)
            .cli(("{thalweg} log read p0 --subscription=bench --data-dir={log}", Prints(Read::Scan)), None),
    ]
}

fn formats() -> Vec<Row> {
    let json = |id, line, outcome, work| {
        let row = per_record(id, PLAIN);
        let ours = row.command(line, outcome);
        row.with([ours], in_python("json", Work::Other(work)))
    };
    let arrow = |name, module| {
        way(name, move |case| {
            python::require(case, "pyarrow")?;
            python::run(case, module, Work::Other("arrow"))
        })
    };
    vec![
        per_record("export.lines", PLAIN)
            .cli(("{thalweg} log export p0 - --data-dir={log}", Prints(Read::Scan)), CAT),
        per_record("import.lines", PLAIN)
            .cli(("{thalweg} log import p0 {text} --data-dir={out}", Stores), COPY),
        json("export.jsonl", "{thalweg} log export p0 - --format=jsonl --data-dir={log}", PrintsJson, "dump"),
        json(
            "import.jsonl",
            "{thalweg} log import p0 {json} --format=jsonl --data-dir={out}",
            Stores,
            "load",
        ),
        per_record("export.arrow", SHORT).with([arrow("python", "thalweg")], arrow("IPC file", "pyarrow")),
    ]
}

fn followers() -> Vec<Row> {
    type Measure = fn(&Case<'_>, &Writer, Command) -> Result<f64>;
    type Open = fn(&Case<'_>) -> Result<Writer>;
    let command = |name, measure: Measure, open: Open, line: &'static str| {
        way(name, move |case| {
            let writer = open(case)?;
            measure(case, &writer, commands::command(case, line, case.records - 1)?)
        })
    };
    let row = |id, measure: Measure, open: Open| {
        let python = way("python", move |case| {
            python::require(case, "thalweg")?;
            let writer = open(case)?;
            measure(case, &writer, python::command(case, "thalweg", Work::Other("follow"))?)
        });
        let ours = [
            command("rust", measure, open, "{thalweg} bench follow {log} {at}"),
            command("c", measure, open, "{thalweg} bench follow {log} {at} --c"),
            python,
            command("cli", measure, open, "{thalweg} log tail p0 -f -n 1 --data-dir={log}"),
        ];
        per_call(id, OWN).with(ours, command("tail -f", measure, Writer::file, "tail -f -n 1 {text}"))
    };
    let shared = command("rust", follow::latency, Writer::shared_log, "{thalweg} bench follow {log} {at}");
    let p99 = |id, ours| per_call(id, OWN).with([ours], way("alone", |case| follow::writer_p99(case, 0)));
    vec![
        row("follow.p50", follow::latency, Writer::log),
        per_call("follow.shared-tail", OWN).with([shared], None),
        Row { per: "core", unit: Unit::Count, ..row("follow.idle.percent", follow::idle, Writer::log) },
        p99("p99.followers", way("rust", |case| follow::writer_p99(case, 8))),
        p99("p99.backup", way("rust", follow::writer_p99_during_backups)),
    ]
}

fn upkeep() -> Vec<Row> {
    let start = |name, module| way(name, move |case| python::start(case, module));
    let keyed = Layout { is_keyed: true, is_sealed: true, ..OWN };
    vec![
        per_call("start", OWN).with([start("python", "thalweg")], start("sqlite3", "sqlite3")),
        per_call("open.log", PLAIN)
            .native(|api, case| calls::open(api, case, false))
            .python(Work::Other("open_log")),
        per_call("open.view", PLAIN)
            .native(|api, case| calls::open(api, case, true))
            .python(Work::Other("open_view")),
        per_call("trim", OWN)
            .native(calls::trim)
            .python(Work::Other("trim"))
            .cli(("{thalweg} log trim p0 --before={half} --data-dir={log}", Trims), None),
        per_record("compact", keyed).with([way("rust", rust::compact)], way("HashMap", plain::hash_map)),
        per_record("backup", PLAIN)
            .native(|api, case| Ok(calls::backup(api, case)?[0]))
            .python(Work::Other("backup")),
        per_record("restore", PLAIN)
            .native(|api, case| Ok(calls::backup(api, case)?[1]))
            .python(Work::Other("restore"))
            .cli(("{thalweg} restore {backup} --data-dir={out}", Stores), COPY),
        per_record("verify", SEALED)
            .with([way("rust", rust::verify)], way("direct read", plain::direct_scan))
            .cli(("{thalweg} verify --data-dir={log}", Succeeds), Some(("cksum {text}", Succeeds))),
    ]
}

fn small_logs() -> Vec<Row> {
    let sized = |id, records, value_bytes, is_bytes| Row {
        unit: if is_bytes { Unit::Bytes } else { Unit::Ns },
        records: Some(records),
        ..per_call(id, Layout { value_bytes: Some(value_bytes), ..OWN })
    };
    let row = |id, records, metric| {
        let call =
            |is_command| move |api: Api, case: &Case<'_>| small::measure(api, case, metric, is_command);
        let row = sized(id, records, 200, matches!(metric, Metric::Written | Metric::Disk));
        let row =
            if metric == Metric::Tail { row } else { row.native(call(false)).python(Work::Small(metric)) };
        let (cli, shell) = (Way { name: "cli", ..in_rust(call(true)) }, in_sqlite(call(true)));
        match (metric, records) {
            // A command appends one record, and its close cannot be timed separately.
            (Metric::Close, _) | (Metric::P99 | Metric::Disk, 2..) => row,
            _ => row.with([cli], Way { name: "SQLite's shell", ..shell }),
        }
    };
    let paced = |id, linger_us, times_flush| {
        let it = Paced { linger_us, times_flush };
        let (rust, c) = (way("rust", move |case| it.in_rust(case)), way("c", move |case| it.in_c(case)));
        let file = way("plain file", move |case| it.in_file(case));
        sized(id, 2000, 100, !times_flush).with([rust, c, in_python("thalweg", Work::Paced(it))], file)
    };
    vec![
        row("small.create", 1, Metric::Create),
        row("small.written", 1, Metric::Written),
        row("small.disk.one", 1, Metric::Disk),
        row("small.disk.some", 1000, Metric::Disk),
        row("small.disk.many", 10_000, Metric::Disk),
        row("small.close.one", 1, Metric::Close),
        row("small.close.some", 1000, Metric::Close),
        row("small.reopen.one", 1, Metric::Reopen),
        row("small.reopen.some", 1000, Metric::Reopen),
        row("small.reopen.many", 10_000, Metric::Reopen),
        row("small.restart", 1, Metric::Restart),
        row("small.recover", 1, Metric::Recover),
        row("small.tail", 1000, Metric::Tail),
        row("small.p99", 1000, Metric::P99),
        paced("small.paced", 0, false),
        paced("small.linger.written", 1_000_000, false),
        paced("small.linger.flush", 1_000_000, true),
    ]
}
