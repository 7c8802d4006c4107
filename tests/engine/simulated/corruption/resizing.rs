//! Corruption of a log whose WAL file is shorter than `wal.file_bytes`, so that only the manifest knows how
//! long it must be.

use thalweg::PartitionConfig;
use thalweg::internal::manifest::decode_edit;
use thalweg_io::BLOCK;
use thalweg_io::sim::{SimDisk, SimOptions};
use thalweg_tests::files::Resizes;
use thalweg_tests::simulated;

use crate::afterwards::sample_keeps_working;
use crate::sampling::sample;
use crate::simulated::corruption::damage::{Image, Outcome};
use crate::simulated::power_cuts::resizing::with_long_files;
use crate::simulated::power_cuts::world::{Life, Model, read_all};

const RECORDS: usize = 20;

/// A log that was killed after its file had grown, and the same log after a close has shrunk that file.
fn images() -> [Image; 2] {
    let (config, disk) = (with_long_files(), SimDisk::with_options(3, SimOptions::kind()));
    let (mut model, mut next_id, mut resizes) = (Model::new(), 1, Resizes::default());
    let mut life = Life::open(&disk, &config, &mut model, &mut next_id).unwrap();
    life.create("a", PartitionConfig::default());
    assert!(life.pump());
    for _ in 0..RECORDS {
        resizes.observe(&disk);
        life.append("a", 1, 20_000);
        assert!(life.pump() && life.settle(500_000));
    }
    let killed = disk.snapshot();
    killed.kill();
    life.close();
    resizes.observe(&disk);
    assert!(resizes.grown > 0 && resizes.shrunk > 0, "{resizes:?}");
    [killed, disk].map(|disk| {
        let image = Image { disk, model: model.clone(), config: config.clone() };
        assert!(image.disk.files().iter().all(|(_, len)| *len < config.wal.file_bytes));
        assert_eq!(image.after(|_| ()), Outcome::Whole);
        image
    })
}

/// Repairs a copy of the image after `corrupt`. If `is_whole`, the repair must keep every record.
fn repair(image: &Image, corrupt: impl FnOnce(&SimDisk), is_whole: bool, what: &str) {
    let disk = image.disk.snapshot();
    corrupt(&disk);
    simulated::repair(&disk, true).unwrap_or_else(|error| panic!("{what}: {error}"));
    let mut shard = simulated::open(&disk, &image.config).unwrap_or_else(|error| panic!("{what}: {error}"));
    let found = read_all(&mut shard).unwrap_or_else(|error| panic!("{what}, repaired: {error}"));
    // The partition's name may have been lost with the manifest's edits.
    let kept: usize = found.values().map(Vec::len).sum();
    assert!(!is_whole || kept == RECORDS, "{what}, repaired: {found:?}");
    sample_keeps_working(shard, &disk, &image.config);
}

#[test]
pub(crate) fn a_truncated_or_missing_short_file_is_refused() {
    for (turn, image) in images().iter().enumerate() {
        let (path, groups) = image.wal().pop().unwrap();
        let (len, last) = (image.bytes(&path).len() as u64, groups[groups.len() - 1]);
        let end = last.position + u64::from(last.len).next_multiple_of(BLOCK as u64);
        let starts = sample(groups.len() as u64, turn).map(|nth| groups[nth as usize].position);
        for to in starts.chain([0, last.position, end, len - BLOCK as u64, len - 1]) {
            let what = format!("image {turn}, truncated to {to} of {len}");
            let truncate = |disk: &SimDisk| disk.truncate(&path, to);
            let outcome = image.after(|disk| {
                truncate(disk);
                assert!(!simulated::verify(disk).unwrap().is_clean(), "{what}: verify finds nothing");
            });
            assert!(matches!(outcome, Outcome::Refused(_)), "{what}: {outcome:?}");
            repair(image, truncate, to >= end, &what);
        }
        let remove = |disk: &SimDisk| assert!(disk.remove(&path));
        assert!(matches!(image.after(remove), Outcome::Refused(_)));
        repair(image, remove, false, "removed");
    }
}

#[test]
fn a_lost_group_of_a_short_file_is_not_taken_for_a_torn_write() {
    for image in images() {
        let (path, groups) = image.wal().pop().unwrap();
        for group in groups.iter().filter(|group| !group.is_marker()) {
            let outcome = image.after(|disk| disk.patch(&path, group.position, &[0; BLOCK]));
            assert!(matches!(outcome, Outcome::Refused(_)), "{group:?}: {outcome:?}");
        }
    }
}

/// The manifest then has an older length, which is no reason to drop the records beyond it.
#[test]
fn a_lost_change_of_length_loses_no_record() {
    for image in images() {
        let path = image.paths("MANIFEST-").pop().unwrap();
        let bytes = image.bytes(&path);
        for at in (BLOCK..bytes.len()).step_by(BLOCK).filter(|at| decode_edit(&bytes[*at..]).is_ok()) {
            let what = format!("the edits from byte {at} on are lost");
            let lose = |disk: &SimDisk| disk.patch(&path, at as u64, &vec![0; bytes.len() - at]);
            match image.after(lose) {
                Outcome::Whole => {}
                Outcome::Refused(_) => repair(&image, lose, true, &what),
                outcome => panic!("{what}: {outcome:?}"),
            }
        }
    }
}
