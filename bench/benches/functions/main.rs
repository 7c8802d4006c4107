//! Single functions on the way of an append and of a read, with criterion.
//!
//! The engine's feature `stages` exposes its private functions. Use these results for means, not for tails.

#![forbid(unsafe_code)]

mod appender;
mod batches;
mod checksum;
mod hop;
mod lookup;
mod turn;

use criterion::{criterion_group, criterion_main};
use thalweg::Record;

/// A record whose value has 1 KiB.
fn record_of_1_kib() -> Record {
    Record::new(vec![b'x'; 1024]).with_key("key")
}

criterion_group!(
    functions,
    appender::calls,
    batches::records,
    batches::batches,
    batches::varints,
    batches::groups,
    checksum::checksums,
    hop::queue,
    hop::hop,
    lookup::index,
    lookup::tail,
    turn::appends,
    turn::reads,
);
criterion_main!(functions);
