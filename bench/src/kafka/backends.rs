//! The same broker with and without io_uring, which the default profiles of containers forbid.

use thalweg::config::BackendSetting;

use crate::Result;
use crate::append::us;
use crate::bench::{Bench, Place, quiet, run_at};
use crate::kafka::sender::Sender;
use crate::kafka::served::Served;
use crate::result::Unit;

/// The producers that measure the throughput, each with one request in flight.
const PRODUCERS: usize = 8;
/// The records in each of their requests.
const BATCH_RECORDS: u32 = 100;

/// Restarts the broker of the folder `name` on each backend: two brokers at once would disturb each other.
pub(super) fn run(bench: &Bench<'_>, name: &str) -> Result<()> {
    let configured = format!("backend {}", bench.report.borrow().machine.backend);
    for (id, what, backend) in [
        ("configured", &configured[..], bench.config.threads.backend),
        ("without_io_uring", "without io_uring", BackendSetting::Blocking),
    ] {
        let served = Served::start_on(bench, name, backend)?;
        let topic = served.topic(id, 1)?;
        let mut one = Sender::connect(served.address, &topic.name, 1, 1)?;
        let mut many = Sender::connect(served.address, &topic.name, BATCH_RECORDS, PRODUCERS)?;
        let [mut p50, mut p99, mut rates] = std::array::from_fn(|_| Vec::new());
        for _ in bench.rounds(&format!("broker, {what}")) {
            quiet(served.log())?;
            run_at(Place::Caller);
            let latency = one.closed(1, bench.time())?.latency;
            p50.push(us(&latency, 0.5));
            p99.push(us(&latency, 0.99));
            rates.push(many.closed(1, bench.time())?.per_s());
        }
        drop((one, many, topic));
        served.close()?;
        let batched = format!("{PRODUCERS} producers of {BATCH_RECORDS} records a batch: throughput");
        for (key, label, unit, values) in [
            ("p50", "1 request in flight: p50", Unit::Us, p50),
            ("p99", "1 request in flight: p99", Unit::Us, p99),
            ("rate", &batched[..], Unit::RecordsPerS, rates),
        ] {
            let (id, what) = (format!("kafka.{id}.{key}"), format!("broker, {what}, {label}"));
            bench.report.borrow_mut().figure(&id, &what, unit, &values);
        }
    }
    Ok(())
}
