//! The benchmark `compression`. Each trial measures each way with compression and without it, and then the
//! peer. The rows with an object store switch `tier.compress`, and the others the partition's `compress`.
//!
//! Every record begins with its number in 8 bytes. The rows measure:
//!
//! - `append.appender`, `append.batch`, `append.in-flight`: Appends to a new log for `--seconds`: through an
//!   appender, in batches of up to 1,000 records and 512 KiB that one caller waits for, and with four such
//!   batches in flight.
//! - `scan.disk`, `scan.store`: Reading 128 MiB, from segments after a restart, and from a store whose GETs
//!   take 30 ms and share a link of 1 Gbit/s.
//! - `get.*`: 2,000 lookups. `promoted` segments keep the WAL's LZ4, `copied` ones have zstd, and `batched`
//!   ones were written in batches as above. `cached` records are in the tail cache.
//! - `size.disk`, `size.batches`, `size.singles`: Stored bytes for each byte of values: on disk, and in the
//!   bucket after appends of 100 records and of one. The bucket's bytes include its manifest, and are also
//!   compared with one file of the same batches at zstd's level 1.
//! - `p99.sealing`: 2,000 appends a second of up to 3 KB, to 100 partitions, which sealing copies four times
//!   in a trial.
//! - `p99.upload`: 2,000 appends a second to a local partition, during the upload of another partition's 128
//!   MiB.
//!
//! raft-engine gets the same batches from one thread or from four, and beside the appender batches that are
//! ten times as large.

use std::fs::{self, File};
use std::io::Read as _;

use thalweg::{Batch, Engine, Record};

use super::c::C;
use super::case::{Case, Layout, TAG_BYTES};
use super::events::{self, generate};
use super::python::{self, Work};
use super::run::{attempt, is_wanted};
use super::rust::RUST;
use super::store::{Api, Append, Read};
use super::table::{BATCHED, PLAIN, SEALED};
use super::{background, calls};
use crate::Result;
use crate::bench::Bench;
use crate::load::{self, Waiting};
use crate::partitions::partition_name;
use crate::peers::Selection;
use crate::result::{Unit, over};

const JSON_BYTES: usize = 430;
/// A shorter file would repeat within a codec's window.
const FILE_BYTES_MIN: usize = 1 << 20;
/// The largest input.
const MIB_MAX: u64 = 128;
const BLOCK_BYTES: usize = 16 << 10;
const IN_FLIGHT: usize = 4;

/// The figures of one measurement: what each is, its unit and its value. A peer is compared by the first.
pub(super) type Found = Vec<(&'static str, Unit, f64)>;
type Way = (&'static str, Box<dyn Fn(&Case<'_>) -> Result<Found>>);

struct Data {
    name: &'static str,
    value_bytes: usize,
    stream: Vec<u8>,
}

struct Row<'a> {
    id: String,
    data: &'a Data,
    input_mib: u64,
    layout: Layout,
    ways: Vec<Way>,
    peer: Option<Way>,
}

fn way(name: &'static str, trial: impl Fn(&Case<'_>) -> Result<Found> + 'static) -> Way {
    (name, Box::new(trial))
}

pub(super) fn rate(case: &Case<'_>, ns_per_record: f64) -> Found {
    vec![("rate", Unit::BytesPerS, case.value_bytes as f64 * 1e9 / ns_per_record)]
}

/// Rust, C and Python.
fn everywhere(
    call: impl Fn(Api, &Case<'_>) -> Result<f64> + Copy + 'static,
    work: Work,
    found: fn(&Case<'_>, f64) -> Found,
) -> Vec<Way> {
    let native = |name, api| way(name, move |case| Ok(found(case, call(api, case)?)));
    let python = way("python", move |case| Ok(found(case, python::run(case, "thalweg", work)?)));
    vec![native("rust", RUST), native("c", C), python]
}

/// At its defaults. Each thread waits for batches of `times` as many records as ours have.
#[cfg(feature = "peers")]
fn raft_engine(threads: usize, times: u64) -> Option<Way> {
    Some(way("raft-engine", move |case| {
        let values = Vec::from_iter((0..case.records).map(|nth| case.value(nth)));
        let count = case.records.min(times * Append::Batch.counts(case).0) as usize;
        let per_s =
            crate::peers::raft_engine_rate(&case.scratch(""), &values, count, threads, case.bench.time())?;
        Ok(rate(case, 1e9 / per_s))
    }))
}

#[cfg(not(feature = "peers"))]
fn raft_engine(_: usize, _: u64) -> Option<Way> {
    Some(way("raft-engine", |_| {
        Err(super::case::Missing("this build lacks the feature `peers`".into()).into())
    }))
}

fn rows(data: &Data) -> Vec<Row<'_>> {
    let row = |id: &str, input_mib, layout, ways| Row {
        id: format!("{id}.{}", data.name),
        data,
        input_mib,
        layout,
        ways,
        peer: None,
    };
    let append = |id, peer, kind| {
        let ways =
            everywhere(move |api, case| calls::repeat_append(api, case, kind), Work::Repeat(kind), rate);
        Row { peer, ..row(id, 64, PLAIN, ways) }
    };
    let get = |id, input_mib, layout| {
        let (call, time) = (Read::Get, |_: &Case<'_>, ns| vec![("time", Unit::Ns, ns)]);
        let ways = everywhere(move |api, case| calls::lookup(api, case, call), Work::Lookup(call), time);
        row(id, input_mib, layout, ways)
    };
    let scan = everywhere(|api, case| calls::scan(api, case, Read::Scan), Work::Other("scan"), rate);
    let stored = |id, input_mib, batch, is_scanned| {
        let rust = way("rust", move |case| background::upload(case, is_scanned));
        let broker = way("broker", move |case| background::upload_by_broker(case, is_scanned));
        row(id, input_mib, Layout { batch, ..PLAIN }, vec![rust, broker])
    };
    vec![
        append("append.appender", raft_engine(1, 10), Append::Appender),
        append("append.batch", raft_engine(1, 1), Append::Batch),
        Row {
            peer: raft_engine(IN_FLIGHT, 1),
            ..row("append.in-flight", 64, PLAIN, vec![way("rust", in_flight)])
        },
        row("scan.disk", MIB_MAX, SEALED, scan),
        stored("scan.store", MIB_MAX, 100, true),
        get("get.promoted", MIB_MAX, SEALED),
        get("get.copied", 8, SEALED),
        get("get.batched", MIB_MAX, BATCHED),
        get("get.cached", 8, PLAIN),
        row("size.disk", MIB_MAX, SEALED, vec![way("rust", size_on_disk)]),
        stored("size.batches", 32, 100, false),
        stored("size.singles", (data.value_bytes as u64 / 128).clamp(1, 4), 1, false),
        row("p99.sealing", 32, PLAIN, vec![way("rust", background::p99_beside_sealing)]),
        row(
            "p99.upload",
            MIB_MAX,
            Layout { batch: 100, ..PLAIN },
            vec![way("rust", background::p99_beside_upload)],
        ),
    ]
}

fn in_flight(case: &Case<'_>) -> Result<Found> {
    let engine = Engine::open(case.config(&case.empty_log()?))?;
    let (log, count) =
        (engine.partition(&partition_name(0))?, case.records.min(Append::Batch.counts(case).0));
    let records = Vec::from_iter((0..case.records).map(|nth| Record::new(case.shared_value(nth))));
    let batches = Vec::from_iter(records.chunks_exact(count as usize).map(|it| Batch::Many(it.to_vec())));
    let append = |nth: usize| log.append(batches[nth % batches.len()].clone());
    let loaded = load::pipeline_for(case.bench.time(), IN_FLIGHT, Waiting::Park, append)?;
    engine.close()?;
    Ok(rate(case, 1e9 / (loaded.per_s() * count as f64)))
}

fn size_on_disk(case: &Case<'_>) -> Result<Found> {
    let engine = Engine::open(case.config(&case.log()?))?;
    let bytes = engine.partition(&partition_name(0))?.info().wait()?.bytes;
    engine.close()?;
    Ok(vec![("stored / values", Unit::Ratio, bytes as f64 / case.bytes())])
}

fn data(selection: &Selection) -> Result<Vec<Data>> {
    let Some(path) = &selection.input else {
        let new = |name, value_bytes, event| Data { name, value_bytes, stream: generate(event) };
        let json = new("json", JSON_BYTES, events::json as fn(u64, u64) -> Vec<u8>);
        return Ok(vec![json, new("ticks", 40, events::tick), new("noise", 1024, events::noise)]);
    };
    let (value_bytes, mut stream) = (selection.record_bytes.unwrap_or(JSON_BYTES), Vec::new());
    if value_bytes <= TAG_BYTES {
        return Err(format!("--record-bytes={value_bytes}: must be more than {TAG_BYTES}").into());
    }
    match File::open(path).and_then(|file| file.take(MIB_MAX << 20).read_to_end(&mut stream)) {
        Ok(FILE_BYTES_MIN..) => Ok(vec![Data { name: "input", value_bytes, stream }]),
        Ok(len) => Err(format!("--input={}: has {len} B; it needs at least 1 MiB", path.display()).into()),
        Err(error) => Err(format!("--input={}: {error}", path.display()).into()),
    }
}

pub(crate) fn run(bench: &Bench<'_>, selection: &Selection) -> Result<()> {
    let data = data(selection)?;
    let rows = Vec::from_iter(data.iter().flat_map(rows));
    for rows in selection.choose(&rows, |row| &row.id)?.chunk_by(|a, b| a.data.name == b.data.name) {
        report_ratios(bench, rows[0].data)?;
        rows.iter().try_for_each(|row| compare(bench, row, selection))?;
    }
    Ok(())
}

fn case<'a>(bench: &'a Bench<'a>, data: &Data, layout: Layout, mib: u64) -> Case<'a> {
    let records = (mib << bench.if_quick(14, 20)).div_ceil(data.value_bytes as u64);
    Case::of_stream(bench, layout, records, data.value_bytes, &data.stream)
}

/// What the codecs alone achieve.
fn report_ratios(bench: &Bench<'_>, data: &Data) -> Result<()> {
    let case = case(bench, data, PLAIN, 8);
    let (bytes, mut lz4, mut zstd) = (case.lines(0..case.records), 0, 0);
    for block in bytes.chunks(BLOCK_BYTES) {
        lz4 += lz4_flex::block::compress(block).len();
        zstd += zstd::bulk::compress(block, 1)?.len();
    }
    for (codec, packed) in [("lz4", lz4), ("zstd-1", zstd)] {
        let what =
            format!("{} of {} bytes: ratio of {codec} in blocks of 16 KiB", data.name, data.value_bytes);
        let (id, ratio) = (format!("compression.{}.{codec}", data.name), bytes.len() as f64 / packed as f64);
        bench.report.borrow_mut().figure(&id, &what, Unit::RateRatio, &[ratio]);
    }
    Ok(())
}

fn compare(bench: &Bench<'_>, row: &Row<'_>, selection: &Selection) -> Result<()> {
    let ways = Vec::from_iter(row.ways.iter().filter(|way| is_wanted(selection, way.0)));
    if ways.is_empty() {
        return Ok(());
    }
    let mut cases = [(); 2].map(|()| case(bench, row.data, row.layout, row.input_mib));
    (cases[0].layout.name, cases[0].layout.is_compressed) = (Some("compressed"), true);
    let (mut ours, mut theirs) = (vec![[Vec::new(), Vec::new()]; ways.len()], Vec::new());
    let measure = |case, way: &Way| attempt(case, &row.id, way.0, || way.1(case));
    for round in bench.rounds(&row.id) {
        for (way, found) in ways.iter().zip(&mut ours) {
            for at in [round % 2, 1 - round % 2] {
                found[at].extend(measure(&cases[at], way)?);
            }
        }
        if let Some(peer) = &row.peer {
            theirs.extend(measure(&cases[1], peer)?);
        }
    }
    let column = |found: &[Found], at: usize| Vec::from_iter(found.iter().map(|it| it[at].2));
    let figure = |what: String, unit, values: &[f64]| {
        let words = what.split([' ', ',', ':', '/']).filter(|word| !word.is_empty());
        let id = format!("compression.{}.{}", row.id, Vec::from_iter(words).join("."));
        bench.report.borrow_mut().figure(&id, &format!("{} {what}", row.id), unit, values);
    };
    let peer = row.peer.as_ref().zip(theirs.first()).map(|(peer, _)| (peer.0, column(&theirs, 0)));
    for ((name, _), [on, off]) in ways.iter().zip(&ours) {
        for (at, &(what, unit, _)) in on.first().into_iter().flatten().enumerate() {
            let (on, off) = (column(on, at), column(off, at));
            let ratio = if unit == Unit::BytesPerS { Unit::RateRatio } else { Unit::Ratio };
            figure(format!("{name}, {what}: on"), unit, &on);
            figure(format!("{name}, {what}: off"), unit, &off);
            figure(format!("{name}, {what}: on / off"), ratio, &over(&on, &off));
            if let Some((peer, rates)) = &peer {
                figure(format!("{name}, {what}: on / {peer}"), ratio, &over(&on, rates));
            }
        }
    }
    if let Some((peer, rates)) = peer {
        figure(format!("{peer}, rate"), Unit::BytesPerS, &rates);
    }
    for case in cases {
        // A row writes only the inputs that it needs.
        let _ = (fs::remove_dir_all(case.path("log")), fs::remove_file(case.path("txt")));
    }
    Ok(())
}
