//! What was appended, and what a backup must therefore hold.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use thalweg::{Config, Record};
use thalweg_io::sim::{SimDisk, SimOptions};
use thalweg_io::{Op, Reactor};
use thalweg_tests::simulated;

use crate::simulated::random_faults::copy::{Contents, look};

/// An offset for each partition.
pub(super) type Offsets = Vec<u64>;

pub(super) struct Sent {
    pub record: Record,
    /// A log with this record reaches these ends: those of its atomic append, and of all that was flushed
    /// before it was sent.
    pub needs: Rc<Offsets>,
}

/// Each partition has at least the offsets between these.
#[derive(Clone)]
pub(super) struct Bounds {
    pub starts: Offsets,
    pub ends: Offsets,
}

/// Compares a log with the records `sent` to each partition, and returns its ends.
pub(super) fn check(sent: &[Vec<Sent>], contents: &Contents, bounds: &Bounds, what: &str) -> Offsets {
    assert_eq!(contents.len(), sent.len(), "I1: {what}: partitions");
    let ends = Offsets::from_iter(contents.values().map(|look| look.info.log_end.0));
    for (index, (name, look)) in contents.iter().enumerate() {
        let (start, end) = (look.log_start, ends[index]);
        let wanted = bounds.starts[index]..bounds.ends[index];
        assert!(
            start <= wanted.start && end >= wanted.end,
            "I1: {what}: {name} has {start}..{end} of {wanted:?}"
        );
        let sent = &sent[index][..end as usize];
        for (offset, Sent { record, needs }) in sent.iter().enumerate().skip(start as usize) {
            let is_replaced = || sent[offset + 1..].iter().any(|later| later.record.key == record.key);
            match look.found.get(&(offset as u64)) {
                Some(found) => assert!(found.value == record.value, "I3: {what}: {name} differs at {offset}"),
                None => {
                    assert!(look.info.config.compact && is_replaced(), "I1: {what}: {name} lacks {offset}")
                }
            }
            let is_consistent = needs.iter().zip(&ends).all(|(needed, end)| needed <= end);
            assert!(is_consistent, "{what}: ends at {ends:?}, but {name} at {offset} needs {needs:?}");
        }
    }
    ends
}

/// Verifies, opens and reads the directory `name`, on a disk of its own. None if it has no superblock.
pub(super) fn restore(disk: &SimDisk, name: &str, config: &Config) -> Option<Contents> {
    thalweg::internal::superblock::Superblock::decode(&disk.contents(Path::new(name).join("SUPERBLOCK"))?)
        .ok()?;
    let restored = extract(disk, name, config);
    let report = simulated::verify(&restored).expect("it is a data directory");
    assert!(report.is_clean(), "I16: {name}: {:?}", report.damage);
    Some(look(&restored, config, name).1)
}

/// Puts the directory `name` on a disk of its own.
pub(super) fn extract(disk: &SimDisk, name: &str, config: &Config) -> SimDisk {
    let restored = SimDisk::with_options(0, SimOptions::kind());
    let reactor = Reactor::new(restored.backend());
    for path in (0..config.shards.unwrap_or(1)).map(|shard| PathBuf::from(format!("shard-{shard}"))) {
        reactor.block_on(reactor.run(Op::CreateDir { path })).expect("the disk is empty");
    }
    for (path, _) in disk.files() {
        if let Ok(inside) = path.strip_prefix(name) {
            restored.put(inside, &disk.contents(&path).expect("it is listed"));
        }
    }
    restored
}
