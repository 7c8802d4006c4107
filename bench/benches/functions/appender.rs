//! An appender's calls, on a real disk. A mean includes the waits for a full buffer.

use std::hint::black_box;

use criterion::{Criterion, Throughput};
use thalweg::appender::BorrowedRecord;
use thalweg::{Config, Engine, PartitionConfig, Retention};

pub(crate) fn calls(criterion: &mut Criterion) {
    let dir = tempfile::tempdir().expect("a folder for the log");
    let engine = Engine::open(Config::new(dir.path())).expect("an engine");
    let retention = Retention { bytes_max: Some(512 << 20), ..Retention::default() };
    let partition = engine.create("p", PartitionConfig::default().with_retention(retention));
    let mut appender = partition.expect("a partition").appender().expect("an appender");
    let (value, headers) = ([b'x'; 40], [(&b"venue"[..], Some(&b"XPAR"[..]))]);
    let mut group = criterion.benchmark_group("appender: 40 bytes");
    group.throughput(Throughput::Elements(1));
    group.bench_function("a value", |bench| bench.iter(|| appender.append(black_box(&value)).expect("room")));
    let full = BorrowedRecord::new(&value).with_key("ACME").with_headers(&headers).at_ms(1_700_000_000_000);
    group.bench_function("with all fields", |bench| {
        bench.iter(|| appender.append(black_box(full)).expect("room"))
    });
    group.bench_function("in place", |bench| {
        bench.iter(|| {
            appender.claim(BorrowedRecord::default(), 64).expect("room")[..40]
                .copy_from_slice(black_box(&value));
            appender.publish(40).expect("a claim")
        });
    });
    group.finish();
    appender.close().expect("all are stored");
    engine.close().expect("nothing was lost");
}
