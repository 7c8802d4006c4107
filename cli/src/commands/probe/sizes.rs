//! What groups of each size cost: where latency begins to rise, how much the device takes, and what a block
//! costs that was never written.

use std::time::Duration;

use serde::Serialize;
use thalweg::internal::probe::{Blocks, Load, ProbeError, Sampler, Setup};
use thalweg_bench::result::median;

use crate::ratio::{ROUNDS_MIN, Ratio};
use crate::terminal::output::{Out, table};

/// From the smallest group that there is, a block, to the largest that is written at once.
const SIZES: [u32; 9] =
    [4 << 10, 8 << 10, 16 << 10, 32 << 10, 64 << 10, 128 << 10, 256 << 10, 512 << 10, 1 << 20];
const ROUNDS: u32 = 7;
const _: () = assert!(ROUNDS >= ROUNDS_MIN as u32);
/// Measurements of a round: the sizes, the largest several at once, and fresh blocks.
const TURNS: u32 = SIZES.len() as u32 + 2;
/// Groups at once that keep a device busy.
const MANY: u8 = 4;
/// Times the latency of the smallest group at which it has risen.
const RISEN: f64 = 1.25;

/// Groups of one size, one at a time. Medians over the rounds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Size {
    bytes: u32,
    p50_us: f64,
    p99_us: f64,
}

/// All of it.
#[derive(Debug, Serialize)]
pub(super) struct Sizes {
    sizes: Vec<Size>,
    /// The smallest group that takes longer than the smallest of all; none if none does.
    rises_at_bytes: Option<u32>,
    /// Groups of 1 MiB, several at once.
    bytes_per_s: f64,
    /// A block that was never written over one that was.
    fresh: Ratio,
}

/// Measures for about `time`; `progress` hears what part is done.
///
/// # Errors
/// [`ProbeError`].
pub(super) fn measure(
    sampler: &Sampler<'_>,
    time: Duration,
    progress: &mut dyn FnMut(f64),
) -> Result<Sizes, ProbeError> {
    let (usual, slice) = (sampler.usual(), time / (ROUNDS * TURNS));
    let one = |bytes| Setup { load: Load { bytes, in_flight: 1 }, ..usual };
    let mut setups: Vec<Setup> = SIZES.into_iter().map(one).collect();
    setups.push(Setup { load: Load { bytes: 1 << 20, in_flight: MANY }, ..usual });
    setups.push(Setup { blocks: Blocks::Fresh, ..one(SIZES[0]) });
    let mut rounds = vec![Vec::new(); setups.len()];
    for round in 0..ROUNDS {
        for (at, setup) in setups.iter().enumerate() {
            rounds[at].push(sampler.measure(setup, slice)?);
            progress(f64::from(round * TURNS + at as u32 + 1) / f64::from(ROUNDS * TURNS));
        }
    }
    let over = |at: usize, figure: &dyn Fn(&thalweg::internal::probe::Sample) -> f64| {
        median(&rounds[at].iter().map(figure).collect::<Vec<_>>())
    };
    let p50_us = |at| over(at, &|sample| sample.p50_ns as f64 / 1000.0);
    let size = |(at, bytes)| Size {
        bytes,
        p50_us: p50_us(at),
        p99_us: over(at, &|each| each.p99_ns as f64 / 1000.0),
    };
    let sizes: Vec<Size> = SIZES.into_iter().enumerate().map(size).collect();
    let fresh = rounds[SIZES.len() + 1].iter().zip(&rounds[0]);
    let fresh = fresh.map(|(fresh, written)| fresh.p50_ns as f64 / written.p50_ns.max(1) as f64);
    Ok(Sizes {
        rises_at_bytes: rises_at(&sizes),
        bytes_per_s: over(SIZES.len(), &|sample| sample.commits_per_s) * f64::from(1 << 20),
        fresh: Ratio::of(fresh.collect()),
        sizes,
    })
}

/// From where on all groups take longer than the smallest: one slow figure in between is noise.
fn rises_at(sizes: &[Size]) -> Option<u32> {
    let flat = sizes.first()?.p50_us * RISEN;
    let last_flat = sizes.iter().rposition(|size| size.p50_us <= flat)?;
    sizes.get(last_flat + 1).map(|size| size.bytes)
}

/// A table, and what follows from it.
pub(super) fn print(out: &mut Out, found: &Sizes) -> anyhow::Result<()> {
    let row = |size: &Size| {
        [(size.bytes / 1024).to_string(), format!("{:.1}", size.p50_us), format!("{:.1}", size.p99_us)]
    };
    out.paragraph("one commit group at a time, by size")?;
    table(out, ["KiB", "P50 µs", "P99 µs"], &found.sizes.iter().map(row).collect::<Vec<_>>())?;
    match found.rises_at_bytes {
        Some(bytes) => out.paragraph(format_args!("latency rises from groups of {} KiB on", bytes / 1024))?,
        None => out.paragraph("latency does not rise up to groups of 1 MiB")?,
    }
    out.line(format_args!("the device writes {:.0} MB/s in groups of 1 MiB", found.bytes_per_s / 1e6))?;
    out.line(format_args!("commit latency on newly allocated blocks / zero-filled blocks: {}", found.fresh))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_rises_where_it_does_not_come_down_again() {
        let rises = |p50s: [f64; 5]| {
            let sizes = SIZES.into_iter().zip(p50s);
            rises_at(&sizes.map(|(bytes, p50_us)| Size { bytes, p50_us, p99_us: 0.0 }).collect::<Vec<_>>())
        };
        assert_eq!(rises([40.0, 41.0, 49.0, 60.0, 90.0]), Some(32 << 10));
        assert_eq!(rises([40.0, 90.0, 41.0, 45.0, 80.0]), Some(64 << 10));
        assert_eq!(rises([40.0, 41.0, 41.0, 45.0, 30.0]), None);
    }
}
