//! The trials of one load. The subjects take turns, so that the machine's drift affects all alike.

use std::fs::File;
use std::time::Duration;

use hdrhistogram::Histogram;

use super::load::Load;
use super::{About, Result, Subject};
use crate::bench::Bench;
use crate::load;
use crate::machine::stolen_s;
use crate::meter::{Cpu, Device, space_limit, used_bytes};

/// raft-engine fills over a GB of files when it opens. A virtual disk then stalls for seconds after the
/// flush, which would count against whichever engine is measured first.
const SETTLE: Duration = Duration::from_secs(15);
/// The part of a measurement's time that each is run before the first round, unmeasured.
const WARM_UP: f64 = 0.2;

/// One measurement.
pub(super) struct Measured {
    pub records: u64,
    pub records_per_s: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    pub longest_us: f64,
    /// Of the time, taken by the hypervisor.
    pub stolen_percent: f64,
    /// Until the device was quiet, as is the next: bytes written and flushes, where they are counted.
    pub device: Option<(u64, u64)>,
    pub cpu_ns: u64,
}

/// One subject under one load, trial by trial.
pub(super) struct Row {
    pub about: About,
    pub rounds: Vec<Measured>,
    /// Of all rounds, ns.
    pub latency: Histogram<u64>,
}

/// Waits until the device has finished the writes of a set-up.
pub(super) fn settle(bench: &Bench<'_>) -> Result<()> {
    rustix::fs::syncfs(File::open(&bench.dir)?)?;
    std::thread::sleep(bench.if_quick(Duration::ZERO, SETTLE));
    Ok(())
}

/// Measures `load` on each subject. `what` names it in the progress.
pub(super) fn trials(
    bench: &Bench<'_>,
    what: &str,
    subjects: &mut [Box<dyn Subject + '_>],
    load: &Load,
) -> Result<Vec<Row>> {
    let (before, limit) = (used_bytes(&bench.dir), space_limit(&bench.dir)?);
    let warm_up = Load::new(load.shape, load.time.mul_f64(WARM_UP));
    let mut rows = Vec::new();
    for subject in &mut *subjects {
        subject.run(&warm_up)?;
        subject.rest(warm_up.time)?;
        rows.push(Row { about: subject.about(), rounds: Vec::new(), latency: load::histogram() });
    }
    // What was zero-filled ahead of time is not to be written back during a measurement.
    rustix::fs::syncfs(File::open(&bench.dir)?)?;
    let count = subjects.len();
    for round in bench.rounds(what) {
        // Each round begins elsewhere, so that no subject always follows the same one.
        for at in 0..count {
            let at = (at + round * count / bench.effort.rounds) % count;
            measure(bench, subjects[at].as_mut(), load, &mut rows[at])?;
            let grown = used_bytes(&bench.dir).saturating_sub(before);
            if grown > limit {
                let rule = "16 GiB, or half of the free space";
                return Err(
                    format!("the logs grew by {grown} B, over the limit of {limit} B ({rule})").into()
                );
            }
        }
    }
    Ok(rows)
}

fn measure(bench: &Bench<'_>, subject: &mut dyn Subject, load: &Load, row: &mut Row) -> Result<()> {
    // The trials of random arrivals follow each other without a pause.
    let watch_device = || if load.shape.is_random { None } else { Device::start(&bench.dir) };
    if let Some(device) = watch_device() {
        device.wait_until_quiet();
    }
    let (device, cpu) = (watch_device(), Cpu::start());
    let stolen_before = stolen_s();
    let loaded = subject.run(load)?;
    let stolen_percent = 100.0 * (stolen_s() - stolen_before) / loaded.time.as_secs_f64();
    subject.rest(load.time)?;
    let device = device.and_then(|device| {
        // A subject may have work left when its last append is answered.
        device.wait_until_quiet();
        Some((device.written_bytes()?, device.flushes()?))
    });
    let quantile_us = |quantile| loaded.latency.value_at_quantile(quantile) as f64 / 1000.0;
    row.rounds.push(Measured {
        records: loaded.records,
        records_per_s: loaded.per_s(),
        p50_us: quantile_us(0.5),
        p99_us: quantile_us(0.99),
        p999_us: quantile_us(0.999),
        longest_us: quantile_us(1.0),
        stolen_percent,
        device,
        cpu_ns: cpu.own_ns(),
    });
    row.latency.add(&loaded.latency)?;
    Ok(())
}
