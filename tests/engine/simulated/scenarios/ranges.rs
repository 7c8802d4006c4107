//! Lookups, bounded reads and backward reads: what they return, and how much they read for it.

use std::sync::Arc;

use futures_lite::future::poll_once;
use futures_lite::{Stream, StreamExt};
use thalweg::internal::PartitionExt;
use thalweg::{Batch, FetchError, Offset, Partition, PartitionConfig, ReadFrom, Record};
use thalweg_io::sim::{OpKind, SimRandom};
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

use crate::contract::elsewhere::Shelf;
use crate::contract::storing::seal;

/// A record of the model. An opaque batch takes several offsets.
#[derive(Clone, Copy, Debug)]
struct Stored {
    offset: u64,
    end: u64,
    ms: i64,
}

fn at(offset: u64) -> ReadFrom {
    ReadFrom::Offset(Offset(offset))
}

fn value(offset: u64, len: usize) -> Vec<u8> {
    let mut value = offset.to_le_bytes().to_vec();
    value.resize(len, 0);
    value
}

#[track_caller]
fn checked((offset, record): (Offset, Record)) -> u64 {
    assert_eq!(record.value.unwrap()[..8], offset.0.to_le_bytes());
    offset.0
}

/// The offsets that a reader returns, and the error that ends it.
async fn drain(
    host: &mut Sim,
    mut records: impl Stream<Item = Result<(Offset, Record), FetchError>> + Unpin,
) -> (Vec<u64>, Option<FetchError>) {
    let (mut offsets, mut error) = (Vec::new(), None);
    let read = async {
        while let Some(record) = records.next().await {
            assert_eq!(error, None, "an error ends the reader");
            error = record.map(|record| offsets.push(checked(record))).err();
        }
    };
    host.drive(read).await;
    (offsets, error)
}

/// Appends batches of very different densities, with timestamps out of order. Most keys repeat.
async fn write(host: &mut Sim, p: &Partition, random: &mut SimRandom, model: &mut Vec<Stored>) {
    let has_opaque = !host.describe(p).await.config.compact;
    for _ in 0..80 {
        let base = model.last().map_or(0, |last| last.end);
        let (count, len) = [(1, 8), (100, 8), (6, 4000), (1, 20_000)][random.below(4) as usize];
        let mut time = |offset: u64| (1000 + offset + random.below(40)) as i64;
        let batch = if has_opaque && base.is_multiple_of(5) {
            model.push(Stored { offset: base, end: base + count, ms: time(base) });
            let (bytes, max_timestamp_ms) = (value(base, len).into(), model[model.len() - 1].ms);
            Batch::Opaque { bytes, count: count as u32, max_timestamp_ms }
        } else {
            let records = (base..base + count).map(|offset| {
                let (ms, key) = (time(offset), if offset % 211 < 4 { offset } else { offset % 3 });
                model.push(Stored { offset, end: offset + 1, ms });
                Record::new(value(offset, len)).with_key(key.to_string()).at_ms(ms)
            });
            Vec::from_iter(records).into()
        };
        assert_eq!(host.append(p, batch).await, base);
    }
}

/// The index of the first record from `first` on at which a read from `place` would start.
fn index_of(model: &[Stored], first: usize, place: ReadFrom) -> usize {
    let reaches = |it: &Stored| match place {
        ReadFrom::Earliest => true,
        ReadFrom::Latest => false,
        ReadFrom::Offset(offset) => it.offset >= offset.0,
        ReadFrom::Timestamp(ms) => it.ms >= ms,
    };
    model[first..].iter().position(reaches).map_or(model.len(), |found| first + found)
}

/// Compares random reads with the model, which has the records that are kept from `log_start` on.
async fn compare(host: &mut Sim, p: &Partition, random: &mut SimRandom, model: &[Stored], log_start: u64) {
    let end = model[model.len() - 1].end;
    let between =
        |from: usize, to: usize| Vec::from_iter(model[from..to.max(from)].iter().map(|it| it.offset));
    for _ in 0..12 {
        let mut offset = || log_start + 1 + random.below(end - log_start);
        let (low, high, wanted) = (offset(), offset(), offset());
        let mut place = |offset: u64| match random.below(8) {
            0 => ReadFrom::Earliest,
            1 => ReadFrom::Latest,
            2..5 => at(offset),
            _ => ReadFrom::Timestamp(1010 + offset as i64),
        };
        let (from, to) = (place(low.min(high)), place(low.max(high)));
        let first = index_of(model, 0, from);

        // A read that ends at a time applies its times to each record. Otherwise they are positions.
        let by_time = || {
            let first = if let ReadFrom::Timestamp(_) = from { 0 } else { first };
            let end = if let ReadFrom::Timestamp(_) = to { model.len() } else { index_of(model, 0, to) };
            let is_wanted = |it: &&Stored| {
                !matches!(from, ReadFrom::Timestamp(ms) if it.ms < ms)
                    && !matches!(to, ReadFrom::Timestamp(ms) if it.ms >= ms)
            };
            Vec::from_iter(model[first..end.max(first)].iter().filter(is_wanted).map(|it| it.offset))
        };
        let ending_at = |end| {
            if let ReadFrom::Timestamp(_) = end { by_time() } else { between(first, index_of(model, 0, to)) }
        };
        let found = drain(host, p.read(from).until(to).records().stream()).await;
        assert_eq!(found, (ending_at(to), None), "{from:?} to {to:?}");

        let want = Vec::from_iter(ending_at(from).into_iter().rev());
        let found = drain(host, p.read_backward(to).until(from).stream()).await;
        assert_eq!(found, (want, None), "{to:?} back to {from:?}");

        let found = host.drive(p.get(Offset(wanted))).await.unwrap();
        let want = model.iter().map(|it| it.offset).find(|offset| *offset == wanted);
        assert_eq!(found.map(|record| checked((Offset(wanted), record))), want);

        let count = 1 << random.below(13);
        let last = host.drive(p.last(count)).await.unwrap().into_iter().map(checked);
        assert_eq!(Vec::from_iter(last), between(model.len().saturating_sub(count), model.len()));
    }
}

fn on_seeds(config: PartitionConfig, story: impl AsyncFn(&mut Sim, Partition, &mut SimRandom, Vec<Stored>)) {
    for seed in 0..3 {
        println!("seed {seed}");
        let mut settings = small();
        settings.read.fetch_bytes_max = [4096, 32 << 10, 256 << 10][seed as usize];
        let (mut host, mut random, mut model) =
            (Sim::new(settings, seed), SimRandom::new(seed, "reads"), vec![]);
        block_on(async {
            host.open().await;
            let p = host.create_with("p", config).await.unwrap();
            write(&mut host, &p, &mut random, &mut model).await;
            story(&mut host, p, &mut random, model).await;
        });
    }
}

#[test]
fn reads_match_the_model_in_the_cache_and_on_disk_and_after_a_trim() {
    on_seeds(PartitionConfig::default(), async |host, p, random, mut model| {
        compare(host, &p, random, &model, 0).await;
        write(host, &p, random, &mut model).await;
        let wide = model.iter().skip(50).find(|it| it.end > it.offset + 1).unwrap();
        for log_start in [20, wide.offset + 1] {
            host.drive(p.trim(Offset(log_start))).await.unwrap();
            let kept = &model[model.partition_point(|it| it.end <= log_start)..];
            compare(host, &p, random, kept, log_start).await;
        }
    });
}

#[test]
fn reads_match_the_model_across_the_gaps_of_compaction() {
    on_seeds(PartitionConfig::default().with_compact(true), async |host, p, random, mut model| {
        write(host, &p, random, &mut model).await;
        seal(host, &p).await;
        host.settled().await;
        host.reopen().await;
        host.settled().await;
        let p = host.partition("p");
        let (kept, _) = drain(host, p.read(ReadFrom::Earliest).to_end().records().stream()).await;
        assert!(kept.len() < model.len() * 2 / 3, "{} of {} are left", kept.len(), model.len());
        model.retain(|it| kept.binary_search(&it.offset).is_ok());
        compare(host, &p, random, &model, 0).await;
    });
}

#[test]
fn reads_match_the_model_in_tiered_storage_and_fail_without_it() {
    on_seeds(PartitionConfig::default().with_tiered(true), async |host, p, random, mut model| {
        let shelf = Arc::new(Shelf::default());
        let uploaded = shelf.copy(host, &p, 0).await;
        write(host, &p, random, &mut model).await;
        host.drive(p.set_remote_range(Offset(0)..uploaded, shelf)).await.unwrap();
        let local_start = host.drive(p.trim_local(uploaded - 3)).await.map(|_| uploaded - 3).unwrap();
        compare(host, &p, random, &model, 0).await;

        host.reopen().await;
        let (found, error) = drain(host, host.partition("p").read_backward(ReadFrom::Latest).stream()).await;
        let on_disk = model.iter().rev().take_while(|it| it.end > local_start.0).map(|it| it.offset);
        assert_eq!(found, Vec::from_iter(on_disk));
        assert!(matches!(error, Some(FetchError::NotOnDisk { .. })), "{error:?}");
    });
}

#[test]
fn a_trim_ends_a_backward_read_and_fails_one_that_names_a_trimmed_offset() {
    on_seeds(PartitionConfig::default(), async |host, p, _, model| {
        let backward = || p.read_backward(ReadFrom::Latest);
        let mut readers = [backward(), backward().until(at(0)).skip_trimmed(), backward().until(at(0))];
        for reader in &mut readers {
            host.drive(reader.next_record()).await.unwrap().unwrap();
        }
        let kept = &model[model.len() / 2..model.len() - 1];
        let log_start = Offset(kept[0].offset);
        host.drive(p.trim(log_start)).await.unwrap();
        let trimmed = FetchError::BelowLogStart { partition: p.id(), wanted: Offset(0), log_start };
        for (reader, error) in readers.into_iter().zip([None, None, Some(trimmed)]) {
            let want = Vec::from_iter(kept.iter().rev().map(|it| it.offset));
            assert_eq!(drain(host, reader.stream()).await, (want, error));
        }
        let mut forward = p.read(at(0)).until(at(5)).skip_trimmed();
        assert!(host.next(&mut forward).await.is_none());
        assert_eq!(forward.skipped(), 5);
    });
}

#[test]
fn a_reader_waits_for_its_end_and_no_longer() {
    block_on(async {
        let mut host = Sim::new(small(), 1);
        host.open().await;
        let p = host.create("p").await;
        let never = ReadFrom::Timestamp(9000);
        assert!(host.next(&mut p.read(at(0)).until(never)).await.is_none(), "it waits for no time");
        let mut readers = [(at(0), at(3), 3), (never, at(3), 0)]
            .map(|(from, to, count)| (p.read(from).until(to).records().stream().collect::<Vec<_>>(), count));
        for offset in 0..3 {
            for (reader, _) in &mut readers {
                assert!(poll_once(reader).await.is_none());
            }
            host.append(&p, Record::new(value(offset, 8)).at_ms(1000 + offset as i64)).await;
        }
        for (reader, count) in readers {
            assert_eq!(host.drive(reader).await.len(), count);
        }
    });
}

/// The bytes that `read` and whatever it leaves in flight take from the disk.
async fn cost<T>(host: &mut Sim, read: impl Future<Output = T>) -> u64 {
    let before = host.disk.bytes_read();
    let _result = host.drive(read).await;
    host.pause(10).await;
    host.disk.bytes_read() - before
}

#[test]
fn lookups_that_alternate_between_the_partitions_of_a_segment_read_each_index_once() {
    block_on(async {
        let mut host = Sim::new(small(), 1);
        host.open().await;
        // So many that the first and the last index lie in different blocks.
        let log = host.log();
        for creating in Vec::from_iter((0..200).map(|n| log.start_create(&n.to_string(), Default::default())))
        {
            host.drive(creating).await.unwrap();
        }
        for ticket in Vec::from_iter((0..200).map(|n| host.partition(&n.to_string()).append("x"))) {
            host.drive(ticket).await.unwrap();
        }
        seal(&mut host, &log.partition("0").unwrap()).await;
        host.reopen().await;
        host.settled().await;
        for (round, name) in ["0", "199", "0", "199"].into_iter().enumerate() {
            let (p, reads) = (host.partition(name), host.disk.count(OpKind::Read));
            host.drive(p.get(Offset(0))).await.unwrap().unwrap();
            assert_eq!(host.disk.count(OpKind::Read) == reads + 1, round >= 2, "round {round}");
        }
    });
}

#[test]
fn a_read_of_a_segment_costs_what_it_returns() {
    // The blocks of one append of 1,000 records.
    const APPEND_BYTES: u64 = 116 << 10;
    block_on(async {
        // The records stay in one WAL file until the test seals it.
        let mut config = thalweg::internal::with_full_wal(small());
        (config.limits.batch_bytes_max, config.group.bytes_max) = (128 << 10, 128 << 10);
        (config.wal.file_bytes, config.cache.bytes) = (4 << 20, 2 << 20);
        let mut host = Sim::new(config, 1);
        host.open().await;
        let p = host.create("p").await;
        for base in (0..20_000).step_by(1000) {
            let record = |offset| Record::new(value(offset, 100)).at_ms(offset as i64);
            host.append(&p, Vec::from_iter((base..base + 1000).map(record))).await;
        }
        host.settled().await;
        let empty = p.read(ReadFrom::Timestamp(1500)).until(at(1000)).stream().count();
        assert_eq!(cost(&mut host, empty).await, 0, "an empty range of the WAL, which has left the cache");
        seal(&mut host, &p).await;
        host.reopen().await;
        host.settled().await;
        let (p, host) = (host.partition("p"), &mut host);
        cost(host, p.get(Offset(0))).await; // loads the index
        let first = async |from| {
            let mut records = p.read(from).records().stream();
            (records.next().await.unwrap().unwrap(), records)
        };
        let costs = [
            (cost(host, p.get(Offset(1999))).await, 1),
            (cost(host, p.last(1000)).await, 1),
            (cost(host, first(at(3500))).await, 1),
            (cost(host, first(ReadFrom::Timestamp(5500))).await, 1),
            (cost(host, p.read(at(7500)).until(at(14_001)).stream().count()).await, 8),
            (cost(host, p.read_backward(at(9900)).stream().take(900).count()).await, 1),
            (cost(host, p.read_backward(ReadFrom::Latest).stream().count()).await, 20),
        ];
        let is_exact = |(bytes, appends): &(u64, u64)| bytes.div_ceil(APPEND_BYTES) <= *appends && *bytes > 0;
        assert!(costs.iter().all(is_exact), "{costs:?}");
    });
}
