//! A consumer that reads a topic from its start, alone and while a producer writes to the same topic.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use crate::Result;
use crate::bench::Bench;
use crate::catch_up::Plan;
use crate::kafka::client::{Client, Load};
use crate::kafka::delivery::Consumer;
use crate::kafka::sender::{Producers, Sender};
use crate::kafka::served::Served;
use crate::load::RECORD_BYTES;
use crate::meter::space_limit;
use crate::result::{Target, Unit, over};

const NAME: &str = "catch-up-kafka";
const TOPIC: &str = "backlog";
/// The producer's rate, MB/s.
const INGEST_MB_PER_S: u32 = 20;
/// Records of a batch: 16 KiB, the Java client's default `batch.size`.
const BATCH_RECORDS: u32 = 16;
/// The backlog is written in steps of this length.
const FILL_STEP: Duration = Duration::from_millis(50);

pub(crate) fn catch_up(bench: &Bench<'_>, plan: Plan) -> Result<()> {
    (bench.progress)("a Kafka consumer during appends");
    let backlog = fill(bench, plan)?;
    // After the restart, the tail cache holds only the unsealed end of the backlog.
    let served = Served::start(bench, NAME)?;
    let (mut alone, mut together) = (Vec::new(), Vec::new());
    for _ in 0..plan.trials {
        bench.settle(served.log())?;
        alone.push(consume(served.address, backlog, plan.alone)?);
        let address = served.address;
        together.push(thread::scope(|scope| {
            let consuming = scope.spawn(|| consume(address, backlog, plan.together));
            produce(address, plan.together)?;
            consuming.join().map_err(|_| "the consumer panicked")?
        })?);
    }
    served.close()?;
    let mut report = bench.report.borrow_mut();
    report.figure("catch_up.kafka.alone", "Kafka consumer from the start, alone", Unit::BytesPerS, &alone);
    let what = format!("Kafka consumer from the start, with a {INGEST_MB_PER_S} MB/s producer");
    report.figure("catch_up.kafka.speed", &what, Unit::BytesPerS, &together);
    let what = format!("{what} / alone");
    report.row("catch_up.kafka", &what, Unit::RateRatio, Target::AtLeast(0.6), &over(&together, &alone));
    bench.clear(NAME)
}

/// Writes the backlog and stops the broker. Returns the number of records.
fn fill(bench: &Bench<'_>, plan: Plan) -> Result<u64> {
    let served = Served::start(bench, NAME)?;
    served.topic_retaining(TOPIC, 1, space_limit(&bench.dir)?)?;
    let load = Load { topic: TOPIC, partitions: 1, in_flight: 16, records: BATCH_RECORDS };
    let mut records = 0;
    while records * (RECORD_BYTES as u64) < plan.backlog_bytes {
        records += Producers(served.address).send(&load, FILL_STEP)?.records;
    }
    served.close()?;
    Ok(records)
}

fn produce(address: SocketAddr, time: Duration) -> Result<()> {
    let per_s = f64::from(INGEST_MB_PER_S) * 1e6 / (f64::from(BATCH_RECORDS) * RECORD_BYTES as f64);
    let (mut sender, begin) = (Sender::connect(address, TOPIC, BATCH_RECORDS, 1)?, Instant::now());
    let total = (per_s * time.as_secs_f64()) as u32;
    sender.paced((0..total).map(|nth| begin + Duration::from_secs_f64(f64::from(nth) / per_s)))
}

/// Reads the first `backlog` records repeatedly for `time`. Returns payload bytes per second.
fn consume(address: SocketAddr, backlog: u64, time: Duration) -> Result<f64> {
    let (begin, mut records) = (Instant::now(), 0);
    while begin.elapsed() < time {
        let (mut consumer, end) = (Consumer::connect(address, TOPIC, 0)?, records + backlog);
        while records < end && begin.elapsed() < time {
            records += u64::from(consumer.poll()?);
        }
    }
    Ok((records * RECORD_BYTES as u64) as f64 / begin.elapsed().as_secs_f64())
}
