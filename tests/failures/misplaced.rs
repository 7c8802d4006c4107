//! A write that the disk has put at the wrong place has a valid checksum.

use thalweg::{FetchError, ReadFrom};
use thalweg_tests::files::{groups, logs};
use thalweg_tests::{HostExt, Sim, block_on, small};

/// Reads a promoted segment in which one group has replaced the next. Returns the number of records.
fn read_after_a_misplaced_write() -> Result<usize, FetchError> {
    block_on(async {
        let mut host = Sim::new(small(), 1);
        host.open().await;
        let p = host.create("p").await;
        for _ in 0..40 {
            host.append(&p, vec![7; 30_000]).await;
        }
        host.until("promoted", |stats| stats.files_promoted >= 2).await;
        host.end_and_open(true).await;
        let path = logs(&host.disk).swap_remove(0);
        let bytes = host.disk.contents(&path).unwrap();
        let full = Vec::from_iter(groups(&bytes).into_iter().filter(|group| group.len() > 30_000));
        host.disk.patch(&path, full[3].start as u64, &bytes[full[2].clone()]);
        Ok(host.try_read(&host.partition("p"), ReadFrom::Earliest).await?.len())
    })
}

#[test]
fn a_group_at_the_place_of_another_is_reported() {
    let error = read_after_a_misplaced_write().unwrap_err();
    assert!(error.to_string().contains("does not hold the expected batches"), "{error}");
    #[cfg(feature = "planted")]
    {
        thalweg::planted::plant(Some(thalweg::planted::Planted::PlaceUnchecked));
        let read = read_after_a_misplaced_write();
        thalweg::planted::plant(None);
        assert!(read.is_ok_and(|count| count < 40), "without the check, a record is skipped");
    }
}
