//! What the validation of records costs on one core, beside the checksum that every batch needs anyway.

use std::hint::black_box;
use std::time::{Duration, Instant};

use bytes::Bytes;
use thalweg_broker::batch::{BatchLimits, Compression, check_produced, validate_produced};

use crate::Result;
use crate::bench::Bench;
use crate::kafka::frames;
use crate::load::RECORD_BYTES;
use crate::result::Unit;

/// Bytes of values in a batch.
const BATCH_BYTES: usize = 100 * RECORD_BYTES;

const LIMITS: BatchLimits =
    BatchLimits { batch_bytes_max: u32::MAX, before_ms_max: i64::MAX, after_ms_max: i64::MAX };

pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    let (large, small) = (text_batch(RECORD_BYTES)?, text_batch(100)?);
    let mut cases = vec![("none", "1 KiB records", large.clone()), ("small", "100 B records", small)];
    for (name, what, codec) in [
        ("lz4", "1 KiB records in lz4", Compression::Lz4),
        ("snappy", "1 KiB records in snappy", Compression::Snappy),
        ("zstd", "1 KiB records in zstd", Compression::Zstd),
        ("gzip", "1 KiB records in gzip", Compression::Gzip),
    ] {
        cases.push((name, what, validate_produced(&large, Some(codec), 0)?));
    }
    let time = bench.time() / 10;
    let (mut checksum, mut validated) = (Vec::new(), vec![Vec::new(); cases.len()]);
    for _ in bench.rounds("validating batches") {
        checksum.push(us_each(time, || Ok(check_produced(black_box(&large), &LIMITS, 0)?))?);
        for ((_, _, batch), times) in cases.iter().zip(&mut validated) {
            times.push(us_each(time, || Ok(validate_produced(black_box(batch), None, 0)?))?);
        }
    }
    let mut report = bench.report.borrow_mut();
    report.figure(
        "kafka.validate.checksum",
        "a batch of 100 KiB: checksum and header alone",
        Unit::Us,
        &checksum,
    );
    for ((name, what, _), times) in cases.iter().zip(&validated) {
        let what = format!("a batch of 100 KiB, {what}: checksum and validation");
        report.figure(&format!("kafka.validate.{name}"), &what, Unit::Us, times);
    }
    Ok(())
}

/// A batch of JSON-like text with random numbers, which compresses about as well as events do.
fn text_batch(record_bytes: usize) -> Result<Bytes> {
    let event = |nth: u64| {
        let random = nth.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        format!(
            r#"{{"id":{nth},"user":"{:08x}","status":"accepted","cents":{}}}"#,
            random >> 32,
            random % 9973
        )
    };
    let text: Vec<u8> = (0..).flat_map(|nth| event(nth).into_bytes()).take(BATCH_BYTES).collect();
    frames::batch_of(text.chunks(record_bytes).map(Bytes::copy_from_slice).collect())
}

/// The mean time of `work` over about `time`, µs.
fn us_each<T>(time: Duration, mut work: impl FnMut() -> Result<T>) -> Result<f64> {
    let (start, mut count) = (Instant::now(), 0_u32);
    while count == 0 || start.elapsed() < time {
        black_box(work()?);
        count += 1;
    }
    Ok(start.elapsed().as_secs_f64() * 1e6 / f64::from(count))
}
