//! Reads of a range of times from the store, with timestamps out of order.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use thalweg::internal::{LogExt, with_format_version};
use thalweg::{FetchError, Offset, Partition, PartitionConfig, ReadFrom, Record};
use thalweg_io::sim::SimRandom;
use thalweg_remote::Archive;
use thalweg_remote::internal::store::Hooked;
use thalweg_remote::internal::tier::TierExt;
use thalweg_remote::store::{Memory, Operation};
use thalweg_remote::tier::TierConfig;

use crate::tier::archive::{Watched, view_of};
use crate::tier::truth::names;
use crate::tier::world::{World, asked, block_on, new_folder, noise, value};

const FIRST_MS: i64 = 1_600_000_000_000;
const YEAR_MS: i64 = 365 * 86_400_000;

/// Offsets, with their timestamps.
type Times = Vec<(u64, i64)>;

fn time_of(offset: u64) -> i64 {
    FIRST_MS + 1000 * offset as i64
}

fn as_times(records: impl Iterator<Item = Result<(Offset, Record), FetchError>>) -> Times {
    records.map(Result::unwrap).map(|(offset, it)| (offset.0, it.timestamp_ms.unwrap())).collect()
}

fn forward(p: &Partition, times: &Range<i64>) -> Times {
    as_times(p.read(ReadFrom::Timestamp(times.start)).until(ReadFrom::Timestamp(times.end)).records())
}

fn backward(p: &Partition, times: &Range<i64>) -> Times {
    let reader = p.read_backward(ReadFrom::Timestamp(times.end)).until(ReadFrom::Timestamp(times.start));
    as_times(reader).into_iter().rev().collect()
}

/// A log whose partition `p` leaves the disk only on request.
fn world_with(root: &Path, object_bytes_max: u64, version_3: bool) -> World {
    let mut world = World::closed(root, Arc::new(Memory::default()));
    world.config = TierConfig { object_bytes_max, cache_bytes: 64 << 20, ..asked() };
    if version_3 {
        world.adjust = |config| *config = with_format_version(config.clone(), 3);
    }
    world.open();
    world.log().create("p", PartitionConfig::default().with_tiered(true)).unwrap();
    world
}

/// Appends records of 1,000 bytes in batches of ten, and uploads them.
fn upload(world: &World, offsets: Range<u64>, mut time: impl FnMut(u64) -> i64) {
    let p = world.partition("p");
    // Stretches that shrink a little alternate with stretches of noise.
    let bytes = |at: u64| if (at / 300).is_multiple_of(2) { noise(1000) } else { value("p", at).into() };
    let mut record = |offset| Record::new(bytes(offset)).at_ms(time(offset));
    let batches = offsets.step_by(10).map(|base| Vec::from_iter((base..base + 10).map(&mut record)));
    for ticket in Vec::from_iter(batches.map(|batch| p.append(batch))) {
        ticket.wait().unwrap();
    }
    world.flush();
    world.run_maintenance();
}

/// The formats of the manifest's versions, in order and without repeats.
fn manifest_formats(world: &World) -> Vec<u8> {
    let format = |name: &String| block_on(world.store.get(name)).unwrap()[7];
    let mut formats = Vec::from_iter(names(&*world.store, "catalog/").iter().map(format));
    formats.dedup();
    formats
}

#[test]
fn a_range_of_times_equals_a_filter_for_the_owner_a_view_and_an_archive() {
    const END: u64 = 4000;
    for (seed, object_bytes_max) in [(1, 64 << 10), (2, 2 << 20)] {
        let dir = new_folder();
        let world = world_with(dir.path(), object_bytes_max, true);
        let mut random = SimRandom::new(seed, "times");
        let mut time = |offset| match random.below(1000) {
            0 => time_of(offset) + YEAR_MS,
            1 => [time_of(offset) * 1000, 0, -1, -5000][random.below(4) as usize],
            2..6 => time_of(random.below(offset + 1)),
            _ => time_of(offset) - random.below(5000) as i64,
        };
        upload(&world, 0..500, &mut time);
        assert_eq!(manifest_formats(&world), [2], "earlier releases can still read the bucket");
        block_on(world.log().upgrade_format()).unwrap();
        upload(&world, 500..END, &mut time);
        assert!(manifest_formats(&world).contains(&3), "earlier releases refuse it");
        assert!(seed == 2 || world.tier().manifest_status().index_pages > 0);
        let p = world.partition("p");
        p.trim(Offset(33)).wait().unwrap();
        world.flush();
        p.trim_local(Offset(END - 495)).wait().unwrap();
        let all = as_times(p.read(ReadFrom::Earliest).to_end().records());
        let (view, _) = view_of(&world.folder(), &world.store);
        let archive = Archive::with_store(world.store.clone()).unwrap();
        for p in [p, view.partition("p").unwrap(), archive.partition("p").unwrap()] {
            let random_range = |_| {
                let start_ms = all[random.below(all.len() as u64) as usize].1;
                start_ms..start_ms + (1 << random.below(22))
            };
            let absurd = [i64::MIN..FIRST_MS, FIRST_MS + YEAR_MS..FIRST_MS * 2000, 7..8];
            for times in (0..12).map(random_range).chain(absurd) {
                let wanted = Vec::from_iter(all.iter().copied().filter(|it| times.contains(&it.1)));
                assert_eq!(backward(&p, &times), wanted, "seed {seed}, back through {times:?}");
                assert_eq!(forward(&p, &times), wanted, "seed {seed}, {times:?}");
            }
        }
        world.check_store(&*world.store);
    }
}

#[test]
fn a_range_costs_its_own_blocks_and_those_of_the_wrong_timestamps() {
    const END: u64 = 12_000;
    // Many objects and a page, or a few objects with long runs.
    for object_bytes_max in [128 << 10, 4 << 20] {
        let dir = new_folder();
        let world = world_with(dir.path(), object_bytes_max, false);
        upload(&world, 0..END, |offset| match offset {
            103 => time_of(offset) + YEAR_MS,
            11_000 => 0,
            _ => time_of(offset),
        });
        // The log has 12 MB. The longer range is read ahead.
        for (offsets, requests_max, bytes_max) in [(6005..6035, 10, 400_000), (5005..7005, 45, 2_800_000)] {
            for (read, factor) in [(forward as fn(&Partition, &Range<i64>) -> Times, 1), (backward, 2)] {
                let watched = Hooked::new(world.store.clone(), Watched::default());
                let archive = Archive::with_store(watched.clone()).unwrap();
                let times = time_of(offsets.start)..time_of(offsets.end);
                assert!(
                    read(&archive.partition("p").unwrap(), &times).iter().map(|it| it.0).eq(offsets.clone())
                );
                let requests =
                    watched.count(Operation::GetRange, "") + watched.count(Operation::Get, "index/");
                let cost = format!("{offsets:?}: {requests} requests for {} B", watched.range_bytes());
                println!("{cost}");
                assert!(
                    requests <= factor * requests_max && watched.range_bytes() <= factor * bytes_max,
                    "{cost}"
                );
            }
        }
    }
}
