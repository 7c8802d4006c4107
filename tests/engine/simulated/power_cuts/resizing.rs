//! A power cut at every operation of short runs, in which the WAL grows and each close gives space back.

use thalweg::{Config, PartitionConfig};
use thalweg_io::sim::SimDisk;
use thalweg_tests::files::{Resizes, newest};
use thalweg_tests::simulated;

use crate::afterwards::sample_keeps_working;
use crate::sampling::sample;
use crate::simulated::power_cuts::world::{Life, Model, SURVIVALS, check, config};

/// The number and the size of a run's appends.
type Run = (u64, usize);

/// WAL files that are long enough to grow in several steps.
pub(crate) fn with_long_files() -> Config {
    let mut config = config();
    (config.wal.file_bytes, config.limits.batch_bytes_max) = (8 << 20, 1 << 20);
    config.segment.check_interval_ms = 200;
    config
}

/// Ends early where the power goes off.
fn run_each(runs: &[Run], disk: &SimDisk, model: &mut Model, resizes: &mut Resizes) -> Option<()> {
    let mut next_id = 1 + model.get("a").map_or(0, |it| it.truth.known.len() as u64);
    for &(count, len) in runs {
        let mut life = Life::open(disk, &with_long_files(), model, &mut next_id).ok()?;
        life.create("a", PartitionConfig::default());
        life.pump().then_some(())?;
        for _ in 0..count {
            life.append("a", 1, len);
            life.pump().then_some(())?;
            resizes.observe(disk);
        }
        life.close();
        resizes.observe(disk);
    }
    Some(())
}

/// A cut may leave a file longer than the manifest says. The records that go there must be protected too.
fn later_records_are_protected(disk: &SimDisk, model: &mut Model, what: &str) {
    let (config, mut next_id) = (with_long_files(), 1_000_000);
    let opened = Life::open(disk, &config, model, &mut next_id);
    let mut life = opened.unwrap_or_else(|error| panic!("{what}: {error}"));
    check(&mut life.shard, life.model).unwrap_or_else(|error| panic!("{what}: {error}"));
    life.create("b", PartitionConfig::default());
    for len in [200_000, 100] {
        assert!(life.pump());
        life.append("b", 1, len);
    }
    assert!(life.pump());
    assert_eq!(life.acked_end("b"), 2, "{what}");
    disk.crash();
    drop(life);

    let (truncated, (path, groups)) = (disk.snapshot(), newest(disk).expect("a WAL file"));
    truncated.truncate(&path, *groups.last().expect("a group"));
    assert!(simulated::open(&truncated, &config).is_err(), "{what}: a truncated file is accepted");

    let mut shard = simulated::open(disk, &config).unwrap_or_else(|error| panic!("{what}, later: {error}"));
    check(&mut shard, model).unwrap_or_else(|error| panic!("{what}, later: {error}"));
    sample_keeps_working(shard, disk, &config);
}

/// Cuts the power at each operation of `runs`, which start from the disk `base`.
fn sweep(base: &SimDisk, promised: &Model, runs: &[Run]) {
    for (index, options) in SURVIVALS.iter().enumerate() {
        base.set_options(options());
        let whole = base.snapshot();
        run_each(runs, &whole, &mut promised.clone(), &mut Resizes::default()).expect("the power stays on");
        let ops = whole.op_count() - base.op_count();
        // A step in the wrong order shows at a single cut, and only if that keeps the unsynced change.
        let is_sampled = options().keep < 1.0;
        for cut in if is_sampled { Vec::from_iter(sample(ops, index)) } else { Vec::from_iter(0..ops) } {
            let (disk, mut model) = (base.snapshot(), promised.clone());
            disk.crash_after(cut);
            run_each(runs, &disk, &mut model, &mut Resizes::default());
            disk.crash();
            let what = format!("survival {index}, cut after {cut} of {ops}");
            later_records_are_protected(&disk, &mut model, &what);
        }
    }
}

#[test]
pub(crate) fn a_cut_while_the_wal_grows_or_shrinks_loses_nothing() {
    // The first run outgrows its file, and the second has a batch that fits no file.
    let (runs, mut resizes) = ([(7, 50_000), (1, 400_000)], Resizes::default());
    run_each(&runs, &SimDisk::new(1), &mut Model::new(), &mut resizes).expect("the power stays on");
    assert!(resizes.grown >= 2 && resizes.shrunk >= 1, "{resizes:?}");
    sweep(&SimDisk::new(1), &Model::new(), &runs);
}

#[test]
fn a_cut_while_a_close_seals_the_padding_away_loses_nothing() {
    let segments_after = |run: Run, disk: &SimDisk, model: &mut Model| {
        run_each(&[run], disk, model, &mut Resizes::default()).expect("the power stays on");
        simulated::verify(disk).unwrap().segments
    };
    let (base, mut promised) = (SimDisk::new(1), Model::new());
    assert_eq!(segments_after((199, 100), &base, &mut promised), 1);
    assert_eq!(segments_after((3, 100), &base.snapshot(), &mut promised.clone()), 2);
    sweep(&base, &promised, &[(3, 100)]);
}
