//! The bytes of formats 2 and 3.

use thalweg::Offset;
use thalweg::detail::FileNumber;
use thalweg::internal::record::{Savings, Spread};

use super::*;
use crate::leases::progress::Progress;
use crate::tier::manifest::edit::tests::{object, partition, run};
use crate::tier::manifest::edit::{Change, TieredPartition};
use crate::tier::manifest::forward::{Request, Response};
use crate::tier::manifest::model::Model;
use crate::tier::manifest::op::Garbage;
use crate::tier::manifest::page;

/// A root with each kind of entry, and a version with each kind of change.
fn samples() -> (Model, Version) {
    let (mut model, mut ops) = (Model::new(2), Vec::new());
    for base in [0, 10, 20] {
        let runs = [run(0, base, base + 10), run(1, 0, 5)].into_iter().take(1 + usize::from(base == 0));
        ops.push(model.added(runs.collect(), vec![FileNumber(7)]));
    }
    model.apply(ops.clone());
    let runs = model.root.partitions[&0].runs.clone();
    ops.push(model.paged_out(0, &runs));
    model.apply(ops[3..].to_vec());
    let page = *model.root.pages.keys().next().unwrap();
    let (stray, found) = (FileNumber(page.0 + 2), Garbage { bytes: 9, is_page: true });
    ops.extend([
        model.paged_in(page, 1),
        Change::Dropped(1).into(),
        Change::Partition(partition(5)).into(),
        Op::Settle { ranges: Vec::from_iter(Some(stray.0..stray.0 + 3)), found: vec![(stray, found)] },
        Op::Scrubbed { page: Some(page), next: 2 },
        Op::Scrubbed { page: None, next: 8 },
        Op::Dirty(runs[0].file),
        Op::Deleted(vec![FileNumber(3)]),
        Change::Removed(FileNumber(4)).into(),
    ]);
    model.apply(ops[4..].to_vec());
    let header = Header {
        number: 7,
        snapshot: 3,
        previous: 9,
        epoch: 2,
        owner: 1 << 100,
        attempt: 5,
        first_epoch: Some(1),
    };
    (model, Version { header, body: Body::Changes(ops) })
}

/// `THALWEG_BLESS=1` writes the files, and fails, so that it cannot pass unseen.
#[test]
fn the_bytes_are_the_golden_ones() {
    let (model, version) = samples();
    let (file, runs) = model.pages.first_key_value().unwrap();
    let (meta, page) = page::encode(*file, runs);
    let trim = Change::Partition(partition(0)).into();
    let proposals = vec![model.propose(vec![trim, model.paged_in(*file, 1)])];
    let response = Response { head: (8, 9), verdicts: vec![Some(2), None] };
    let mut spread_runs = runs.to_vec();
    spread_runs[1].run.spread = Spread(0x1234);
    let (spread_meta, spread_page) = page::encode(*file, &spread_runs);
    let page_in = Op::PageIn { page: *file, first: 0, runs: spread_runs.clone(), rest: None };
    let with_spreads = Version { header: version.header, body: Body::Changes(vec![page_in]) };
    let erased = TieredPartition { tombstones_end: Offset(77), ..partition(1) };
    let with_tombstones =
        Version { header: version.header, body: Body::Changes(vec![Change::Partition(erased).into()]) };
    let cursors =
        [("audit".into(), Progress::new(3, Some(77))), ("billing".into(), Progress::new(300, None))];
    let subscribed = TieredPartition { cursors: cursors.into(), ..partition(1) };
    let with_cursors =
        Version { header: version.header, body: Body::Changes(vec![Change::Partition(subscribed).into()]) };
    let mut packed = run(1, 0, 5);
    (packed.run.spread, packed.run.savings) = (Spread(0x1234), Savings::of(1 << 20));
    let added = Change::Added { object: object(9), runs: vec![packed], replaces: Vec::new() };
    let with_savings = Version { header: version.header, body: Body::Changes(vec![added.into()]) };
    let all = [
        ("manifest-changes", version.encode().0),
        ("manifest-snapshot", model.snapshot()),
        ("index-page", page.to_vec()),
        ("commit-request", Request::encode(1 << 100, (7, 9), &proposals).to_vec()),
        ("commit-response", response.encode().to_vec()),
        ("manifest-spreads", with_spreads.encode().0),
        ("index-page-spreads", spread_page.to_vec()),
        ("manifest-tombstones", with_tombstones.encode().0),
        ("manifest-cursors", with_cursors.encode().0),
        ("manifest-savings", with_savings.encode().0),
    ];
    let blesses = std::env::var_os("THALWEG_BLESS").is_some_and(|value| value == "1");
    for (name, bytes) in &all {
        let path = format!("{}/golden/{name}", env!("CARGO_MANIFEST_DIR"));
        if blesses {
            std::fs::write(&path, bytes).unwrap();
        }
        assert_eq!(&std::fs::read(path).unwrap(), bytes, "{name}");
    }
    assert!(!blesses, "the golden files are written: look at the difference, then run without THALWEG_BLESS");
    for (at, version) in
        [(0, version), (5, with_spreads), (7, with_tombstones), (8, with_cursors), (9, with_savings)]
    {
        assert_eq!(Version::decode(&all[at].1).unwrap().0, version);
    }
    assert_eq!(&page::decode(&meta, &all[2].1).unwrap(), runs);
    assert_eq!(Request::decode(&all[3].1).unwrap().proposals[0].ops, proposals[0].ops);
    assert_eq!(Response::decode(&all[4].1), Ok(response));
    assert_eq!(page::decode(&spread_meta, &all[6].1).unwrap(), spread_runs);
    let formats = [0, 5, 7, 8, 9, 2, 6].map(|at| all[at].1[7]);
    assert_eq!(formats, [2, 3, 3, 3, 3, 1, 2], "only new bytes raise the format");
}

#[test]
fn corruption_is_noticed_and_wrong_bytes_with_a_right_checksum_cause_no_panic() {
    let (model, version) = samples();
    for bytes in [version.encode().0, model.snapshot()] {
        assert!((0..bytes.len()).all(|len| Version::decode(&bytes[..len]).is_err()));
        for bit in 0..bytes.len() * 8 {
            let mut wrong = bytes.clone();
            wrong[bit / 8] ^= 1 << (bit % 8);
            assert!(Version::decode(&wrong).is_err(), "bit {bit}");
            let crc = crc32c::crc32c(&wrong[12..]);
            wrong[8..12].copy_from_slice(&crc.to_le_bytes());
            if let Ok((Version { body: Body::Changes(ops), .. }, _)) = Version::decode(&wrong) {
                ops.iter().for_each(|op| drop(model.root.clone().apply_all(std::slice::from_ref(op))));
            }
        }
    }
}

#[test]
fn the_reader_of_format_1_names_the_newer_format() {
    let refused = Edit::decode(&samples().1.encode().0).unwrap_err();
    assert_eq!(refused, Malformed::Version { what: "remote manifest", found: 2, known: 1 });
}
