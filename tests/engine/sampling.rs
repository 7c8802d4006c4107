//! Sweeps over power cuts, corrupted places and simulated disks try one case in `THALWEG_CUT_EVERY`
//! (default 3).

pub(crate) fn stride() -> u64 {
    std::env::var("THALWEG_CUT_EVERY").map_or(3, |every| every.parse().expect("THALWEG_CUT_EVERY is a count"))
}

/// A sample of `0..count`. Each `turn` starts one later, so that consecutive turns cover all cases.
pub(crate) fn sample(count: u64, turn: usize) -> impl Iterator<Item = u64> {
    let stride = stride() as usize;
    (0..count).skip(turn % stride).step_by(stride)
}
