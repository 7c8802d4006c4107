//! Compression at rest: what seals, rewrites and repairs do with plain batches and with units.

use std::path::PathBuf;

use thalweg::detail::EraseOptions;
use thalweg::internal::record::{BatchHeader, BatchKind, Codec, check_batch};
use thalweg::internal::segment::{TRAILER_BYTES, Trailer, decode_footer};
use thalweg::{Offset, Partition, PartitionConfig, ReadFrom, Record};
use thalweg_io::sim::SimRandom;
use thalweg_tests::files::logs;
use thalweg_tests::{Host, HostExt, Sim, block_on, simulated, small};

fn compressed() -> PartitionConfig {
    PartitionConfig::default().with_compress(true)
}

/// About 1 KB that shrink ten times.
fn event(offset: u64) -> String {
    let ids = (0..8).map(|nth| format!("{:016x}", (8 * offset + nth + 1).wrapping_pow(23) ^ offset));
    format!("{offset}: {}", Vec::from_iter(ids).join(&"all is well, ".repeat(9)))
}

/// A log that sorts every WAL file, and merges nothing.
async fn sorting() -> Sim {
    let mut config = small();
    (config.segment.promote_partitions_max, config.segment.run_bytes_min) = (0, 0);
    let mut host = Sim::new(config, 1);
    host.open().await;
    host
}

async fn append(host: &mut Sim, p: &Partition, batches: u64, records: u64) -> u64 {
    let mut end = host.describe(p).await.log_end.0;
    for _ in 0..batches {
        host.append(p, Vec::from_iter((end..end + records).map(|at| Record::new(event(at))))).await;
        end += records;
    }
    end
}

/// Seals the WAL, and purges what was removed.
async fn purge(host: &mut Sim) {
    let log = host.log();
    host.drive(log.erase_async(EraseOptions::default())).await.unwrap();
}

/// The batches and units that segments have of a partition, in order, each with its file and position.
fn sealed(host: &Sim, p: &Partition) -> Vec<(BatchHeader, PathBuf, u64)> {
    let mut found = Vec::new();
    for path in logs(&host.disk) {
        let bytes = host.disk.contents(&path).unwrap();
        let Ok(trailer) = Trailer::read(&bytes[bytes.len() - TRAILER_BYTES..]) else { continue };
        for entry in decode_footer(&bytes[trailer.footer_position as usize..], &trailer).unwrap().entries {
            let mut at = entry.position;
            for _ in 0..entry.batches {
                let header = check_batch(&bytes[at as usize..]).unwrap();
                found.extend((header.partition == p.id()).then(|| (header, path.clone(), at)));
                at += header.stride() as u64;
            }
        }
    }
    found.sort_by_key(|(header, ..)| header.base_offset);
    found
}

fn headers(host: &Sim, p: &Partition) -> Vec<BatchHeader> {
    sealed(host, p).into_iter().map(|(header, ..)| header).collect()
}

fn codec(header: &BatchHeader) -> Option<Codec> {
    if let BatchKind::Unit(packing) = header.kind { Some(packing.codec) } else { None }
}

async fn check(host: &mut Sim, name: &str, offsets: impl Iterator<Item = u64>) {
    let rows = host.read(&host.partition(name), ReadFrom::Earliest).await;
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row.offset)), Vec::from_iter(offsets));
    assert!(rows.iter().all(|row| row.record.value.as_deref() == Some(event(row.offset).as_bytes())));
}

#[test]
fn sorting_packs_single_appends_and_lz4_units_with_zstd_and_sizes_show_both_figures() {
    block_on(async {
        let mut host = sorting().await;
        let (p, plain) = (host.create_with("p", compressed()).await.unwrap(), host.create("plain").await);
        for partition in [&p, &plain] {
            append(&mut host, partition, 100, 1).await;
            append(&mut host, partition, 30, 10).await;
        }
        purge(&mut host).await;
        assert!(headers(&host, &p).iter().all(|it| codec(it) == Some(Codec::Zstd)));
        assert!(headers(&host, &plain).iter().all(|it| codec(it).is_none()));
        for index_bytes_max in [16 << 20, 0, 0] {
            host.maintenance.index_bytes_max = index_bytes_max;
            host.reopen().await;
            host.settled().await;
            let plain = host.describe(&host.partition("plain")).await;
            let packed = host.describe(&host.partition("p")).await;
            assert_eq!(plain.unpacked_bytes, plain.bytes);
            assert!(packed.bytes < plain.bytes / 6, "{packed:?}");
            assert!(packed.unpacked_bytes.abs_diff(plain.bytes) < plain.bytes / 100, "{packed:?}");
        }
        check(&mut host, "p", 0..400).await;
    });
}

#[test]
fn a_promotion_packs_only_its_copies_and_nothing_is_rewritten_to_compress_it() {
    block_on(async {
        let mut host = Sim::new(small(), 2);
        host.open().await;
        let bulk =
            host.create_with("bulk", compressed().with_retention_age_max_ms(Some(1 << 40))).await.unwrap();
        let survivor = host.create_with("survivor", compressed()).await.unwrap();
        let mut random = SimRandom::new(2, "bulk");
        while host.stats().await.files_promoted == 0 {
            let end = host.describe(&survivor).await.log_end.0;
            // It joins a commit of the bulk, so that it adds no padding.
            let ticket = survivor.append(event(end));
            for _ in 0..3 {
                let byte = |at| if at % 300 < 200 { random.below(256) as u8 } else { 0 };
                host.append(&bulk, Record::new(Vec::from_iter((0..30_000).map(byte)))).await;
            }
            host.drive(ticket).await.unwrap();
            assert!(end < 1000, "no file is promoted");
        }
        host.settled().await;
        assert_eq!(host.stats().await.rewritten_bytes, 0);
        assert!(headers(&host, &bulk).iter().any(|it| codec(it) == Some(Codec::Lz4)));
        assert_eq!(codec(&headers(&host, &survivor)[0]), Some(Codec::Zstd));
        host.reopen().await;
        let end = host.describe(&host.partition("survivor")).await.log_end.0;
        check(&mut host, "survivor", 0..end).await;
    });
}

#[test]
fn a_rewrite_keeps_units_after_the_setting_is_turned_off_and_packs_plain_batches_once_it_is_on() {
    block_on(async {
        let mut host = sorting().await;
        let p = host.create_with("p", compressed()).await.unwrap();
        append(&mut host, &p, 20, 10).await;
        purge(&mut host).await;
        let before = headers(&host, &p);
        host.drive(p.configure(compressed().with_compress(false))).await.unwrap();
        host.drive(p.trim(Offset(15))).await.unwrap();
        append(&mut host, &p, 5, 10).await;
        purge(&mut host).await;
        let after = headers(&host, &p);
        assert_eq!((after[0].base_offset, codec(&after[0])), (Offset(15), Some(Codec::Zstd)));
        assert!(after[0].len < before[0].len && after[1..before.len()] == before[1..]);
        assert_eq!(Vec::from_iter(after[before.len()..].iter().map(codec)), [None; 5]);
        check(&mut host, "p", 15..250).await;

        host.drive(p.configure(compressed())).await.unwrap();
        host.drive(p.trim(Offset(211))).await.unwrap();
        purge(&mut host).await;
        let after = headers(&host, &p);
        assert!(after.iter().all(|it| codec(it) == Some(Codec::Zstd)), "{after:?}");
        check(&mut host, "p", 211..250).await;
    });
}

#[test]
fn a_full_disk_is_freed_without_unpacking_and_a_large_index_is_no_waste() {
    block_on(async {
        let mut host = sorting().await;
        let p = host.create_with("p", compressed()).await.unwrap();
        // These shrink over a hundred times, so that the index is a fifth of a segment.
        for _ in 0..700 {
            host.append(&p, vec![Record::new(vec![0; 10_000]); 3]).await;
        }
        purge(&mut host).await;
        host.drive(p.configure(compressed().with_compress(false))).await.unwrap();
        let before = host.describe(&p).await;
        assert!(before.bytes < before.unpacked_bytes / 100, "{before:?}");
        host.disk.set_capacity((1 << 40) - host.disk.free_bytes() + (128 << 10));
        host.drive(p.trim(Offset(200))).await.unwrap();
        host.pause(3000).await;
        let (after, stats) = (host.describe(&p).await, host.stats().await);
        assert!(after.bytes < before.bytes && stats.unpurged_segments == 0, "{stats:?}");
        host.pause(3000).await;
        assert_eq!(host.stats().await.rewritten_bytes, stats.rewritten_bytes, "the rewrites end");
    });
}

#[test]
fn retention_counts_stored_bytes() {
    block_on(async {
        let mut host = sorting().await;
        let p = host.create_with("p", compressed().with_retention_bytes_max(Some(100_000))).await.unwrap();
        let end = append(&mut host, &p, 300, 10).await;
        purge(&mut host).await;
        host.pause(6000).await;
        let info = host.describe(&p).await;
        assert!(info.log_start.0 > 0 && info.bytes >= 100_000 && info.unpacked_bytes > 600_000, "{info:?}");
        check(&mut host, "p", info.log_start.0..end).await;
    });
}

#[test]
fn a_corrupt_unit_loses_only_its_own_records_and_the_repair_copies_the_others() {
    // Its length, and its body.
    for byte in [5, 200] {
        block_on(async {
            let mut host = sorting().await;
            let p = host.create_with("p", compressed()).await.unwrap();
            let end = append(&mut host, &p, 30, 10).await;
            purge(&mut host).await;
            host.close().await;
            let mut before = sealed(&host, &p);
            let (lost, path, position) = before.remove(2);
            host.disk.flip_bit(&path, 8 * (position + byte));
            assert_eq!(simulated::verify(&host.disk).unwrap().damage.len(), 1);
            simulated::repair(&host.disk, true).unwrap();
            assert_eq!(headers(&host, &p), Vec::from_iter(before.iter().map(|(header, ..)| *header)));
            host.open().await;
            check(&mut host, "p", (0..lost.base_offset.0).chain(lost.end_offset().0..end)).await;
        });
    }
}
