//! What every test of recovery ends with: write, restart, write, kill, read.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use thalweg::{Offset, ReadFrom, Record};

use crate::tier::world::World;

/// Every file below `dir`.
fn files(dir: &Path) -> io::Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            all.extend(files(&path)?);
        } else {
            all.insert(path.clone(), fs::read(path)?);
        }
    }
    Ok(all)
}

impl World {
    /// Leaves the directory as a kill would, without anything that closing writes.
    fn kill(&mut self) {
        self.leave();
        // Two equal readings show that no background job changed a file in between.
        let left = loop {
            if let (Ok(first), Ok(second)) = (files(&self.folder()), files(&self.folder()))
                && first == second
            {
                break first;
            }
        };
        self.close();
        fs::remove_dir_all(self.folder()).unwrap();
        for (path, bytes) in left {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
    }

    /// The records of all partitions, with only the newest of each key.
    fn records(&self) -> BTreeMap<(String, Offset), Record> {
        let mut all = BTreeMap::new();
        for partition in self.log().partitions() {
            let (name, mut newest) = (partition.name(), BTreeMap::new());
            for (offset, record) in partition.read(ReadFrom::Earliest).to_end().records().map(Result::unwrap)
            {
                if let Some(older) = record.key.clone().and_then(|key| newest.insert(key, offset)) {
                    all.remove(&(name.to_owned(), older));
                }
                all.insert((name.to_owned(), offset), record);
            }
        }
        all
    }

    /// Checks that a recovered log keeps its records, and new partitions and records too.
    pub(crate) fn keeps_working(&mut self) {
        let mut want = self.records();
        for (name, end) in [("before-restart", World::close as fn(&mut World)), ("before-kill", World::kill)]
        {
            self.create(name, 1 << 30);
            let record = Record::new(name).with_key(name).at_ms(1);
            for partition in self.log().partitions() {
                let offset = partition.append(record.clone()).wait().unwrap().base_offset;
                assert_eq!(want.insert((partition.name().to_owned(), offset), record.clone()), None);
            }
            end(self);
            self.open();
            self.flush();
        }
        assert!(self.records() == want, "records differ after a restart and a kill");
    }
}
