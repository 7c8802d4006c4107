//! A write that the disk has put at the wrong place has a valid checksum.

use thalweg::internal::segment::{ENTRY_BYTES, TRAILER_BYTES, Trailer};
use thalweg::internal::with_format_version;
use thalweg::{Config, FetchError, ReadFrom};
use thalweg_io::sim::SimDisk;
use thalweg_tests::files::{groups, logs};
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

const SCRUB_PERIOD_MS: u64 = 10_000;

/// One group of the first segment replaces the next.
fn misplace_group(disk: &SimDisk) {
    let path = logs(disk).swap_remove(0);
    let bytes = disk.contents(&path).unwrap();
    let full = Vec::from_iter(groups(&bytes).into_iter().filter(|group| group.len() > 30_000));
    disk.patch(&path, full[3].start as u64, &bytes[full[2].clone()]);
}

/// The second segment's index entries replace those of the first, from the entry `FROM` on.
fn misplace_index<const FROM: usize>(disk: &SimDisk) {
    let mut segments = logs(disk).into_iter().filter_map(|path| {
        let bytes = disk.contents(&path)?;
        Some((Trailer::read(&bytes[bytes.len() - TRAILER_BYTES..]).ok()?, bytes, path))
    });
    let ((to, _, path), (from, bytes, _)) = (segments.next().unwrap(), segments.next().unwrap());
    let len = from.entry_count.min(to.entry_count) as usize * ENTRY_BYTES;
    let start = FROM * ENTRY_BYTES;
    disk.patch(&path, to.footer_position + start as u64, &bytes[from.footer_position as usize..][start..len]);
}

/// Reads promoted segments `after_ms` after a misplaced write. Returns the number of records.
fn read_after(misplace: fn(&SimDisk), after_ms: u64) -> Result<usize, FetchError> {
    read_in(small(), misplace, after_ms)
}

/// Before format version 4, misplaced entries leave the footer's checksum as it is.
#[track_caller]
fn check_index_is_reported(misplace: fn(&SimDisk), after_ms: u64) {
    for (version, reason) in [(3, "run entries"), (4, "segment footer: checksum")] {
        let error = read_in(with_format_version(small(), version), misplace, after_ms).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}

fn read_in(config: Config, misplace: fn(&SimDisk), after_ms: u64) -> Result<usize, FetchError> {
    block_on(async {
        let mut host = Sim::new(config, 1);
        host.maintenance.scrub_period_ms = SCRUB_PERIOD_MS;
        host.open().await;
        let p = host.create("p").await;
        for _ in 0..40 {
            host.append(&p, vec![7; 30_000]).await;
        }
        host.until("promoted", |stats| stats.files_promoted >= 2).await;
        host.end_and_open(true).await;
        misplace(&host.disk);
        host.pause(after_ms).await;
        Ok(host.try_read(&host.partition("p"), ReadFrom::Earliest).await?.len())
    })
}

#[test]
fn a_group_at_the_place_of_another_is_reported() {
    let error = read_after(misplace_group, 0).unwrap_err();
    assert!(error.to_string().contains("does not hold the expected batches"), "{error}");
    #[cfg(feature = "planted")]
    {
        thalweg::internal::planted::plant(Some(thalweg::internal::planted::Planted::PlaceUnchecked));
        let read = read_after(misplace_group, 0);
        thalweg::internal::planted::plant(None);
        assert!(read.is_ok_and(|count| count < 40), "without the check, a record is skipped");
    }
}

#[test]
fn the_index_of_another_segment_is_reported() {
    check_index_is_reported(misplace_index::<0>, 0);
}

#[test]
fn the_rewrite_after_a_scrub_does_not_hide_a_misplaced_write() {
    let group = read_after(misplace_group, 3 * SCRUB_PERIOD_MS).unwrap_err();
    assert!(group.to_string().contains("does not hold the expected batches"), "{group}");
    check_index_is_reported(misplace_index::<5>, 3 * SCRUB_PERIOD_MS);
}
