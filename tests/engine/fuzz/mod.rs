//! Fuzzes every decoder with valid files that are mutated at random. Half of the inputs get correct checksums
//! again, so that they reach the code behind that check. No decoder may panic or exceed the process's memory
//! limit.
//!
//! `THALWEG_FUZZ_SECONDS` is the time for each target (default 0: one input). A run goes on where
//! `THALWEG_FUZZ_SEED` says (default 0), and names the seed at which it fails.

mod mutate;
mod targets;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use mutate::Dice;
use rustix::process::{Resource, Rlimit, setrlimit};
use thalweg_io::isolation::ran_in_child;

/// What a target's process may have, in bytes of address space: some hundred times the largest input.
const MEMORY_BYTES: u64 = 768 << 20;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Runs a target in a process of its own, with bounded memory.
#[track_caller]
pub(crate) fn fuzz(name: &str, target: fn(&mut Dice)) {
    if ran_in_child() {
        return;
    }
    let limit = Some(MEMORY_BYTES);
    setrlimit(Resource::As, Rlimit { current: limit, maximum: limit }).unwrap();
    let time = Duration::from_secs(number("THALWEG_FUZZ_SECONDS").unwrap_or(0));
    let first = number("THALWEG_FUZZ_SEED").unwrap_or(0);
    let start = Instant::now();
    let mut seed = first;
    while start.elapsed() < time || seed == first {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| target(&mut Dice::new(seed)))) {
            eprintln!("{name}: THALWEG_FUZZ_SEED={seed}");
            resume_unwind(panic);
        }
        seed += 1;
    }
}
