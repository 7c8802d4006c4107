//! The measurements: one request at a time, many in flight, and from a producer to a consumer.
//!
//! The engine's own figures are taken on the broker's log, by the same thread, in the same rounds.

use std::time::Duration;

use thalweg::{Batch, Partition};

use crate::Result;
use crate::append::{LONE_GROUP_BYTES, kept, us, warm_up};
use crate::bench::{Bench, Place, quiet, run_at};
use crate::clock;
use crate::floor::{Floor, FloorKind};
use crate::kafka::bare;
use crate::kafka::client::{Client, Load};
use crate::kafka::delivery::deliver;
use crate::kafka::frames;
use crate::kafka::sender::{Producers, Sender};
use crate::kafka::served::Served;
use crate::kafka::{backends, transactions, validation};
use crate::load::{self, Waiting};
use crate::result::{Line, Loop, Sweep, Target, Unit, median, over};

const NAME: &str = "kafka";
/// Records in flight that are measured.
const IN_FLIGHT: [usize; 4] = [1, 8, 64, 128];
/// Partitions that they go to in turn.
const PARTITIONS: [i32; 3] = [1, 3, 1000];
/// Records of a batch, where clients fill theirs.
const BATCH_RECORDS: u32 = 100;
/// The target for the broker's throughput with full batches, relative to the engine's.
const ENOUGH: Target = Target::AtLeast(0.6);
/// The rate at which latency from producer to consumer is measured, in records/s.
const DELIVERED_PER_S: u32 = 1000;
/// A p99 needs many samples, so its trials last this many times longer than others.
const LONGER: u32 = 4;
/// Measurements whose medians are subtracted alternate at this interval. The device drifts by more than their
/// difference within a second, and the last one would otherwise bear the background work of the others.
const TURN: Duration = Duration::from_millis(23);

/// Runs the benchmark.
///
/// # Errors
/// If the broker or the operating system fails.
pub fn run(bench: &Bench<'_>) -> Result<()> {
    let served = Served::start(bench, NAME)?;
    let engine = served.log().create("beside the topics", kept())?;
    warm_up(bench, &engine)?;
    bench.settle(served.log())?;
    one_in_flight(bench, &served, &engine)?;
    let mut clients: Vec<Box<dyn Client>> = vec![Box::new(Producers(served.address))];
    #[cfg(feature = "librdkafka")]
    clients.push(Box::new(crate::kafka::librdkafka::Librdkafka(served.address)));
    for client in &mut clients {
        many_in_flight(bench, &served, &engine, client.as_mut())?;
        batched(bench, &served, &engine, client.as_mut())?;
    }
    drop(clients);
    delivered(bench, &served, &engine)?;
    transactions::run(bench, &served)?;
    drop(engine);
    served.close()?;
    backends::run(bench, NAME)?;
    validation::run(bench)?;
    bench.clear(NAME)
}

/// Latency of one request at a time, beside the engine's append and the device's write.
fn one_in_flight(bench: &Bench<'_>, served: &Served, engine: &Partition) -> Result<()> {
    let topic = served.topic("one", 1)?;
    let mut producer = Sender::connect(served.address, &topic.name, 1, 1)?;
    let batch = Batch::Opaque { bytes: frames::batch(1)?, count: 1, max_timestamp_ms: 0 };
    let mut bare = Sender::connect(bare::serve(engine.clone(), batch)?, &topic.name, 1, 1)?;
    let mut floor = Floor::open(&bench.dir)?;
    let [mut floors, mut engines, mut bares, mut brokers] = std::array::from_fn(|_| load::histogram());
    let (mut more, mut more_if_bare, mut of_floor) = (Vec::new(), Vec::new(), Vec::new());
    for _ in bench.rounds("one request in flight") {
        let time = bench.time();
        quiet(served.log())?; // the baseline needs an idle device
        run_at(Place::Shard);
        let dsync = floor.measure(FloorKind::Dsync, LONE_GROUP_BYTES, time)?;
        let sync = floor.measure(FloorKind::WriteThenSync, LONE_GROUP_BYTES, time)?;
        let alone = if us(&dsync, 0.5) < us(&sync, 0.5) { dsync } else { sync };
        run_at(Place::Caller);
        let [mut appended, mut answered, mut produced] = std::array::from_fn(|_| load::histogram());
        for _ in 0..time.as_micros().div_ceil(TURN.as_micros()) {
            appended.add(load::one_by_one(engine, Waiting::Park, TURN)?.latency)?;
            answered.add(bare.closed(1, TURN)?.latency)?;
            produced.add(producer.closed(1, TURN)?.latency)?;
        }
        more.push(us(&produced, 0.5) - us(&appended, 0.5));
        more_if_bare.push(us(&answered, 0.5) - us(&appended, 0.5));
        of_floor.push(us(&produced, 0.5) / us(&alone, 0.5));
        floors.add(alone)?;
        engines.add(appended)?;
        bares.add(answered)?;
        brokers.add(produced)?;
    }
    let group = "one produce request in flight";
    bench.curve("kafka.one.floor", "device baseline", group, Loop::Closed, floors);
    bench.curve("kafka.one.engine", "Engine, wait()", group, Loop::Closed, engines);
    bench.curve("kafka.one.bare", "minimal server, client on loopback", group, Loop::Closed, bares);
    bench.curve("kafka.one", "broker, client on loopback", group, Loop::Closed, brokers);
    let mut report = bench.report.borrow_mut();
    let what = "broker, 1 request in flight: p50 latency added to the engine's";
    report.row("kafka.one.over", what, Unit::Us, Target::AtMost(60.0), &more);
    let what = "minimal server, 1 request in flight: p50 latency added to the engine's";
    report.figure("kafka.one.bare.over", what, Unit::Us, &more_if_bare);
    report.figure(
        "kafka.one.p50",
        "broker, 1 request in flight: p50 / device baseline",
        Unit::Ratio,
        &of_floor,
    );
    Ok(())
}

/// Throughput of records on their own, by how many are in flight and by partitions.
fn many_in_flight(
    bench: &Bench<'_>,
    served: &Served,
    engine: &Partition,
    client: &mut dyn Client,
) -> Result<()> {
    let (id, who) = client.name();
    let mut topics = Vec::new();
    for partitions in PARTITIONS {
        (bench.progress)(&format!("creating {partitions} partitions"));
        topics.push((partitions, served.topic(&format!("{id}-{partitions}"), partitions)?));
    }
    let mut rates = vec![vec![Vec::new(); IN_FLIGHT.len()]; PARTITIONS.len() + 1];
    for _ in bench.rounds(&format!("{who}, many in flight")) {
        for (at, in_flight) in IN_FLIGHT.into_iter().enumerate() {
            run_at(Place::Caller);
            for (rates, (partitions, topic)) in rates.iter_mut().zip(&topics) {
                quiet(served.log())?;
                let load = Load { topic: &topic.name, partitions: *partitions, in_flight, records: 1 };
                rates[at].push(client.send(&load, bench.time())?.per_s());
            }
            quiet(served.log())?;
            let partitions = std::slice::from_ref(engine);
            let alone = load::closed(partitions, in_flight, Waiting::Park, bench.time())?;
            rates[PARTITIONS.len()][at].push(alone.per_s());
        }
    }
    let mut report = bench.report.borrow_mut();
    for (at, in_flight) in IN_FLIGHT.iter().enumerate() {
        let what = format!("{who}, {in_flight} in flight: throughput");
        report.figure(&format!("{id}.{in_flight}.rate"), &what, Unit::RecordsPerS, &rates[0][at]);
        let ratios = over(&rates[0][at], &rates[PARTITIONS.len()][at]);
        let what = format!("{what} / engine alone");
        let id = format!("{id}.{in_flight}");
        if client.makes_batches() && *in_flight == IN_FLIGHT[IN_FLIGHT.len() - 1] {
            report.row(&id, &what, Unit::RateRatio, ENOUGH, &ratios);
        } else {
            report.figure(&id, &what, Unit::RateRatio, &ratios);
        }
    }
    let names =
        PARTITIONS.iter().map(|count| format!("{count} partition{}", if *count == 1 { "" } else { "s" }));
    let names = names.chain(["the engine itself, 1 partition".to_owned()]);
    let line = |(name, rates): (String, Vec<Vec<f64>>)| {
        let point = |(n, rates): (&usize, &Vec<f64>)| (*n as f64, median(rates));
        Line { name, points: IN_FLIGHT.iter().zip(&rates).map(point).collect() }
    };
    report.sweeps.push(Sweep {
        id: format!("{id}.in_flight"),
        what: format!("Records per second through the {who}, 1 KiB each, closed loop"),
        x: "records in flight".into(),
        y: "records/s".into(),
        lines: names.zip(rates).map(line).collect(),
    });
    Ok(())
}

/// Throughput of full batches, against the engine with the same batches.
fn batched(bench: &Bench<'_>, served: &Served, engine: &Partition, client: &mut dyn Client) -> Result<()> {
    let in_flight = IN_FLIGHT[IN_FLIGHT.len() - 1];
    let (id, who) = client.name();
    let topic = served.topic(&format!("{id}-batched"), 1)?;
    let load = Load { topic: &topic.name, partitions: 1, in_flight, records: BATCH_RECORDS };
    let bytes = frames::batch(BATCH_RECORDS)?;
    let batch = Batch::Opaque { bytes, count: BATCH_RECORDS, max_timestamp_ms: 0 };
    let (mut through, mut alone) = (Vec::new(), Vec::new());
    for _ in bench.rounds(&format!("{who}, batches of {BATCH_RECORDS} records")) {
        run_at(Place::Caller);
        quiet(served.log())?;
        through.push(client.send(&load, bench.time())?.per_s());
        quiet(served.log())?;
        let partitions = std::slice::from_ref(engine);
        alone.push(load::closed_with(&batch, partitions, in_flight, Waiting::Park, bench.time())?.per_s());
    }
    let mut report = bench.report.borrow_mut();
    let what = format!("{who}, {in_flight} batches of {BATCH_RECORDS} in flight: throughput");
    report.figure(&format!("{id}.batched.rate"), &what, Unit::RecordsPerS, &through);
    let what = format!("{what} / engine alone");
    let (id, ratios) = (format!("{id}.batched"), over(&through, &alone));
    if client.makes_batches() {
        report.figure(&id, &what, Unit::RateRatio, &ratios);
    } else {
        report.row(&id, &what, Unit::RateRatio, ENOUGH, &ratios);
    }
    Ok(())
}

/// Latency from a fixed-rate producer to a waiting consumer. The engine's appends are measured at the same
/// rate, so that a stalling host shows in both.
fn delivered(bench: &Bench<'_>, served: &Served, engine: &Partition) -> Result<()> {
    let topic = served.topic("delivered", 1)?;
    let (mut all, mut p99, mut alone) = (load::histogram(), Vec::new(), Vec::new());
    let what = format!("{DELIVERED_PER_S} records/s, from producer to consumer");
    for _ in bench.rounds(&what) {
        quiet(served.log())?;
        run_at(Place::Caller);
        let appended =
            clock::open(std::slice::from_ref(engine), DELIVERED_PER_S.into(), bench.time() * LONGER)?;
        alone.push(us(&appended.latency, 0.99));
        run_at(Place::Anywhere);
        let latency = deliver(served.address, &topic, DELIVERED_PER_S, bench.time() * LONGER)?;
        p99.push(us(&latency, 0.99));
        all.add(latency)?;
    }
    bench.curve("kafka.delivered", &what, "from producer to consumer", Loop::Open, all);
    let mut report = bench.report.borrow_mut();
    report.row("kafka.delivered.p99", &format!("{what}: p99"), Unit::Us, Target::AtMost(2000.0), &p99);
    let what = format!("engine alone, {DELIVERED_PER_S} appends/s: p99");
    report.figure("kafka.delivered.engine.p99", &what, Unit::Us, &alone);
    Ok(())
}
