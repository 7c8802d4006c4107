//! What a log of 100 records costs: resident memory, and bytes read when it is opened again.

use std::io::Read;
use std::path::Path;

use serde::{Deserialize, Serialize};
use thalweg::{Config, Engine, PartitionConfig};

use super::{Result, child};
use crate::bench::Bench;
use crate::load::record;
use crate::meter::{Traffic, resident_bytes};
use crate::result::{Target, Unit};

const NAME: &str = "small-log";
const RECORDS: usize = 100;
const MIB: f64 = (1 << 20) as f64;

#[derive(Serialize, Deserialize)]
struct Footprint {
    /// How much the resident memory of the process grew.
    resident_bytes: u64,
    read_bytes: Option<u64>,
}

pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    let config = bench.config.clone().with_data_dir("");
    let found: Footprint = child::ask(NAME, &bench.dir.join(NAME), &config)?;
    let mut report = bench.report.borrow_mut();
    let mut goal = |id: &str, what: &str, mib_max, bytes: Option<u64>| {
        let (id, what) = (format!("waiting.small.{id}"), format!("a log of {RECORDS} records: {what}"));
        let mib = bytes.map(|bytes| bytes as f64 / MIB);
        report.row(&id, &what, Unit::Count, Target::AtMost(mib_max), mib.as_slice());
    };
    goal("memory", "resident MiB", 16.0, Some(found.resident_bytes));
    goal("read", "MiB read when it is reopened after a clean close", 2.0, found.read_bytes);
    bench.clear(NAME)
}

/// The child process of the `waiting` benchmark, which runs as `bench small-log DIR`. It makes a small log in
/// `dir` with the settings in `input`, and prints its cost as JSON.
///
/// # Errors
/// `input` is invalid, or the engine fails.
pub fn measure_small_log(dir: &Path, input: impl Read) -> Result<()> {
    child::respond(input, |config: Config| {
        let (config, before) = (config.with_data_dir(dir), resident_bytes());
        let engine = Engine::open(config.clone())?;
        let partition = engine.create(NAME, PartitionConfig::default())?;
        (0..RECORDS).try_for_each(|_| partition.append_blocking(record()).map(drop))?;
        let resident_bytes = resident_bytes().saturating_sub(before);
        engine.close()?;
        let traffic = Traffic::total();
        Engine::open(config)?.close()?;
        Ok(Footprint { resident_bytes, read_bytes: traffic.and_then(Traffic::since).map(|it| it.read_bytes) })
    })
}
