//! Latency percentiles of one caller at fixed arrival rates, free of coordinated omission.

use super::load::{Load, Workload};
use super::run::workload_on_all;
use super::{Result, Subject};
use crate::bench::Bench;
use crate::result::{Loop, Unit};

/// Records a second. A quick run takes only the first.
const RATES: [u32; 2] = [1000, 4000];
const PERCENTILES: [(&str, f64); 4] = [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999), ("p99.99", 0.9999)];

/// Each percentile is of all trials together: one trial has too few calls for the highest.
pub(super) fn run(
    bench: &Bench<'_>,
    subjects: &mut [Box<dyn Subject>],
    time: std::time::Duration,
) -> Result<()> {
    for per_s in RATES.into_iter().take(bench.if_quick(1, RATES.len())) {
        let group = format!("1 thread at {per_s} records/s");
        for row in workload_on_all(bench, subjects, Workload::One, &Load::paced(time, per_s))? {
            let id = format!("waiting.paced.{per_s}.{}", row.about.name.replace(' ', "_"));
            for (name, quantile) in PERCENTILES {
                let (id, what) = (
                    format!("{id}.{}", name.replace('.', "")),
                    format!("{group}, {}: {name}", row.about.name),
                );
                let micros = row.latency.value_at_quantile(quantile) as f64 / 1000.0;
                bench.report.borrow_mut().figure(&id, &what, Unit::Us, &[micros]);
            }
            bench.curve(&id, row.about.name, &group, Loop::Open, row.latency);
        }
    }
    Ok(())
}
