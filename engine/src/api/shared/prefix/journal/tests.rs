//! The position's file survives kills, torn writes and failed writes, and a store writes little.

use std::fs;

use super::*;

fn at(offset: u64) -> Checkpoint {
    Checkpoint {
        partition: PartitionId(3),
        offset: Some(Offset(offset)),
        witness: (offset > 0).then_some(Witness { offset: Offset(41), checksum: 0xe306_9283 }),
        point: HistoryPoint { opening: 0x1817_1615_1413_1211, group: offset / 2 },
        since: Offset(9),
    }
}

fn create(dir: &Path, count: u64) -> Journal {
    let (mut journal, found) = Journal::open(dir, "all").unwrap();
    assert_eq!(found, Ok(false));
    let entries = (0..count).map(|n| (format!("a/{n}").into(), at(0))).collect();
    let directory = 0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100;
    journal.positions = Positions { directory, prefix: "a/".to_owned(), entries };
    journal.write_snapshot().unwrap();
    journal
}

fn set(journal: &mut Journal, name: &str, entry: Option<Checkpoint>) {
    journal.write(&Updates::from([(name.into(), entry)])).unwrap();
}

/// What the next reader finds in a file with these bytes.
fn reopen(bytes: &[u8]) -> Result<Option<Positions>, Malformed> {
    let found = newest(&[0, 1].map(|area| area_of(bytes, area))).1;
    found.map(|(generation, positions)| (generation > 0).then_some(positions))
}

fn bytes_of(journal: &Journal) -> Vec<u8> {
    fs::read(&journal.path).unwrap()
}

fn changed_blocks(before: &[u8], after: &[u8]) -> Vec<usize> {
    let changed = |block: &usize| before.chunks(BLOCK).nth(*block) != after.chunks(BLOCK).nth(*block);
    (0..after.len().div_ceil(BLOCK)).filter(changed).collect()
}

#[test]
fn a_position_has_the_documented_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = create(dir.path(), 2);
    set(&mut journal, "a/0", Some(at(400)));
    journal.sync().unwrap();
    set(&mut journal, "a/1", None);
    set(&mut journal, "a/tiered", Some(Checkpoint { offset: None, ..at(0) }));
    let bytes = bytes_of(&journal);
    // The golden file leaves out the zeros at the end.
    let golden: &[u8] = include_bytes!("../../../../../golden/position_set_v1.bin");
    assert!(bytes.starts_with(golden) && bytes[golden.len()..].iter().all(|byte| *byte == 0));
    assert_eq!(reopen(golden), Ok(Some(journal.positions.clone())));
    assert_eq!(Vec::from_iter(journal.positions.entries.keys().map(|it| &**it)), ["a/0", "a/tiered"]);
}

#[test]
fn a_store_writes_one_block_however_many_partitions_there_are() {
    for count in [100, 20_000] {
        let dir = tempfile::tempdir().unwrap();
        let mut journal = create(dir.path(), count);
        let before = bytes_of(&journal);
        (1..=50).for_each(|offset| set(&mut journal, "a/7", Some(at(offset))));
        journal.sync().unwrap();
        assert_eq!(changed_blocks(&before, &bytes_of(&journal)).len(), 1);
        assert!(journal.capacity >= journal.end * 5 / 4, "snapshots would be frequent");
    }
}

#[test]
fn the_file_does_not_grow_and_forgets_deleted_names() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = create(dir.path(), 100);
    let len = bytes_of(&journal).len();
    while journal.generation < 4 {
        let all =
            journal.positions.entries.iter().map(|(name, it)| (name.clone(), Some(at(it.point.group + 9))));
        let all = all.collect();
        journal.write(&all).unwrap();
    }
    let has_name = |journal: &Journal| bytes_of(journal).windows(4).any(|window| window == b"a/77");
    set(&mut journal, "a/77", None);
    let purge_at = journal.purge_at.unwrap();
    journal.sync_before(Nanos(purge_at.0 - 1)).unwrap();
    assert!(has_name(&journal) && journal.due_at() == Some(purge_at));
    journal.sync_before(purge_at).unwrap();
    assert!(!has_name(&journal) && journal.due_at().is_none());
    assert_eq!(bytes_of(&journal).len(), len);
    assert_eq!(reopen(&bytes_of(&journal)), Ok(Some(journal.positions.clone())));
}

#[test]
fn a_power_cut_that_ruins_any_unsynced_block_keeps_what_was_synced() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = create(dir.path(), 3);
    let offset_in = |bytes: &[u8]| reopen(bytes).unwrap().unwrap().entries["a/1"].offset.unwrap().0;
    for round in 0..4 {
        let synced = bytes_of(&journal);
        (1..=300).for_each(|step| set(&mut journal, "a/1", Some(at(300 * round + step))));
        let written = bytes_of(&journal);
        assert_eq!(offset_in(&written), 300 * round + 300);
        let mut kept = Vec::new();
        for block in changed_blocks(&synced, &written) {
            let mut torn = written.clone();
            torn[block * BLOCK..][..BLOCK].fill(0xaa);
            kept.push(offset_in(&torn));
        }
        assert!(kept.len() > 1 && kept[0] == 300 * round && kept.is_sorted(), "{kept:?}");
        journal.sync().unwrap();
    }
}

#[test]
fn a_snapshot_that_is_cut_short_leaves_the_position_before_it() {
    let dir = tempfile::tempdir().unwrap();
    let (mut journal, _) = Journal::open(dir.path(), "all").unwrap();
    let mut expected = None;
    for offset in 1..4 {
        let mut file = bytes_of(&journal);
        journal.positions.entries = (0..500).map(|n| (format!("a/{n}").into(), at(offset))).collect();
        journal.write_snapshot().unwrap();
        let after = bytes_of(&journal);
        file.resize(after.len(), 0);
        let (new, old): (Vec<_>, Vec<_>) =
            changed_blocks(&file, &after).into_iter().partition(|block| block % 2 == journal.area);
        for block in new.iter().chain(&old) {
            assert_eq!(reopen(&file), Ok(expected.clone()));
            file[block * BLOCK..][..BLOCK].copy_from_slice(&after[block * BLOCK..][..BLOCK]);
            if Some(block) == new.last() {
                expected = Some(journal.positions.clone());
            }
        }
    }
}

#[test]
fn a_failed_write_is_made_up_for_by_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = create(dir.path(), 2);
    let before = bytes_of(&journal);
    set(&mut journal, "a/0", Some(at(5)));
    fs::write(&journal.path, before).unwrap();
    journal.guard(|_| Err(io::ErrorKind::StorageFull.into())).unwrap_err();
    let failed = bytes_of(&journal);
    journal.write_first(&"a/0".into(), at(9)).unwrap();
    assert_eq!(reopen(&bytes_of(&journal)).unwrap().unwrap().entries["a/0"], at(5));
    fs::write(&journal.path, failed).unwrap();
    journal.is_dirty = true;
    journal.guard(|_| Err(io::ErrorKind::StorageFull.into())).unwrap_err();
    journal.sync().unwrap();
    assert_eq!(reopen(&bytes_of(&journal)).unwrap().unwrap().entries["a/0"], at(5));
}

#[test]
fn a_frame_whose_last_zeros_begin_a_block_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = create(dir.path(), 0);
    // An empty partition's entry ends in 15 zeros, and a removal in one.
    let empty = Checkpoint { point: HistoryPoint::default(), since: Offset(0), ..at(0) };
    journal.positions.entries.insert("a/0".into(), empty);
    journal.positions.prefix = "a".repeat(200);
    let fill = BLOCK + 1 - journal.positions.snapshot(0).0.len();
    journal.positions.prefix += &"a".repeat(fill);
    assert_eq!(journal.positions.snapshot(0).0.len(), BLOCK + 1);
    journal.write_snapshot().unwrap();
    assert_eq!(reopen(&bytes_of(&journal)), Ok(Some(journal.positions.clone())));
    let name = "a".repeat(BLOCK - 8);
    set(&mut journal, &name, Some(at(1)));
    journal.write_snapshot().unwrap();
    set(&mut journal, &name, None);
    assert_eq!(journal.end % BLOCK, 1);
    assert_eq!(reopen(&bytes_of(&journal)), Ok(Some(journal.positions.clone())));
}

#[test]
fn a_first_batch_fixes_an_unknown_start_and_moves_no_other_entry() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = create(dir.path(), 1);
    let unknown = Checkpoint { offset: None, ..at(0) };
    let earlier = Checkpoint { partition: PartitionId(2), ..unknown };
    set(&mut journal, "a/1", Some(unknown));
    set(&mut journal, "a/2", Some(earlier));
    (0..4).for_each(|n| journal.write_first(&format!("a/{n}").into(), at(7)).unwrap());
    let entries = reopen(&bytes_of(&journal)).unwrap().unwrap().entries;
    assert_eq!(Vec::from_iter(entries.into_values()), [at(0), at(7), earlier, at(7)]);
}

#[test]
fn a_corrupt_position_is_not_taken_for_a_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut flipped = bytes_of(&create(dir.path(), 2));
    flipped[BLOCK + 30] ^= 1;
    for junk in [flipped, vec![0; 3 * BLOCK], b"TLWSET".to_vec(), vec![7; 9000]] {
        fs::write(dir.path().join("all.position"), junk).unwrap();
        Journal::open(dir.path(), "all").unwrap().1.unwrap_err();
    }
}
