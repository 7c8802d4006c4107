//! A view beside a writer that grows its WAL, and shrinks it at a close, also during an update.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;

use thalweg_io::sim::{SimDisk, SimOptions, SimRandom};

use super::viewing::{new_contents, resume, serve};
use crate::api::owned::OwnedShard;
use crate::recovery::host::{Host, Published};
use crate::{PartitionConfig, ReadFrom};

struct Writer {
    disk: SimDisk,
    dice: SimRandom,
    shard: Option<OwnedShard>,
    acknowledged: u64,
    grown: u64,
    shrunk: u64,
}

impl Writer {
    fn open(&mut self) -> &mut OwnedShard {
        let mut config = super::config();
        config.wal.file_bytes = 8 << 20;
        self.shard.get_or_insert_with(|| OwnedShard::open_on(self.disk.backend(), config, None).unwrap())
    }

    fn longest_file(&self) -> u64 {
        self.disk.files().into_iter().map(|(_, len)| len).max().unwrap_or(0)
    }

    /// Appends, closes, or does nothing.
    fn work(&mut self) {
        let before = self.longest_file();
        match self.dice.below(8) {
            0 => self.shard.take().into_iter().for_each(|shard| shard.close().unwrap()),
            1 | 2 => {
                for _ in 0..=self.dice.below(6) {
                    let shard = self.open();
                    let ticket = shard.log().partition("p").unwrap().append(vec![1; 20_000]);
                    self.acknowledged = shard.block_on(ticket).unwrap().end_offset().0;
                }
            }
            _ => {}
        }
        self.grown += u64::from(self.longest_file() > before);
        self.shrunk += u64::from(self.longest_file() < before);
    }
}

/// The writer goes on between the steps of an update.
impl Host for Rc<RefCell<Writer>> {
    fn published(&self) -> Option<Published> {
        self.borrow_mut().work();
        None
    }

    fn has_news(&self) -> bool {
        false
    }

    fn followers(&self) -> Option<u64> {
        None
    }

    fn is_replaced(&self) -> bool {
        self.borrow_mut().work();
        false
    }

    fn change_time(&self, _: &Path) -> Option<i64> {
        self.borrow_mut().work();
        None
    }
}

#[test]
fn a_view_follows_a_wal_that_grows_and_shrinks() {
    for seed in 0..std::env::var("THALWEG_VIEW_SEEDS").map_or(4, |it| it.parse().unwrap()) {
        println!("seed {seed}");
        let (disk, dice) =
            (SimDisk::with_options(seed, SimOptions::random()), SimRandom::new(seed, "writer"));
        let mut writer =
            Writer { disk: disk.clone(), dice, shard: None, acknowledged: 0, grown: 0, shrunk: 0 };
        let shard = writer.open();
        shard.block_on(shard.log().start_create("p", PartitionConfig::default())).unwrap();
        let writer = Rc::new(RefCell::new(writer));
        let mut view = resume(&disk, writer.clone(), new_contents(&disk));
        for round in 0.. {
            let (acknowledged, grown, shrunk) = {
                let writer = writer.borrow();
                (writer.acknowledged, writer.grown, writer.shrunk)
            };
            if round % 4 == 3 {
                view = resume(&disk, writer.clone(), new_contents(&disk));
            }
            view.refresh().unwrap();
            assert!(view.find("p", None).unwrap().info.flushed.0 >= acknowledged, "round {round}");
            view.poll().unwrap();
            if grown >= 3 && shrunk >= 3 {
                break;
            }
            assert!(round < 200, "the WAL has grown {grown} times, and shrunk {shrunk} times");
        }
        let found = view.find("p", None).unwrap();
        let (mut reader, mut next) = (found.partition.read(ReadFrom::Earliest), 0);
        while next < found.info.flushed.0 {
            let batch = serve(&mut view, reader.next_batch()).unwrap().unwrap();
            assert_eq!(batch.base_offset().0, next);
            next = batch.end_offset().0;
        }
    }
}
