//! The rows' calls in SQLite. It has a WAL, syncs each commit, and reads through the page cache.

use std::fs::{self, File};
use std::ops::Range;
use std::path::Path;

use rusqlite::Connection;

use super::case::{Case, Expected, timestamp_ms};
use super::store::{Api, Append, Read, Store};
use crate::Result;
use crate::peers::sqlite::connect;

/// Only an input has the index by time, so that appends do not pay for it.
pub(super) const SQLITE: Api = Api {
    input: |case| {
        case.input("sqlite", |path| {
            let mut database = open(path)?;
            database.append(Append::Batch, case, 0..case.records)?;
            Ok(database.execute_batch("CREATE INDEX by_time ON log (timestamp)")?)
        })
    },
    open: |_, path| Ok(Box::new(open(path)?)),
    view: |_, path| Ok(Box::new(Connection::open(path)?)),
    restore: |from, to| Ok(fs::copy(from, to).and_then(|_| File::open(to)?.sync_all())?),
    is_sqlite: true,
};

fn open(path: &Path) -> Result<Connection> {
    let database = connect(path)?;
    database.execute_batch("CREATE TABLE IF NOT EXISTS log (id INTEGER PRIMARY KEY, timestamp, value)")?;
    Ok(database)
}

impl Store for Connection {
    fn partitions(&self) -> u64 {
        1
    }

    fn append(&mut self, _: Append, case: &Case<'_>, records: Range<u64>) -> Result<()> {
        let transaction = self.transaction()?;
        let mut insert = transaction.prepare_cached("INSERT INTO log VALUES (?, ?, ?)")?;
        for nth in records {
            insert.execute((nth as i64, timestamp_ms(nth), case.value(nth)))?;
        }
        drop(insert);
        Ok(transaction.commit()?)
    }

    fn read(&self, kind: Read, expected: &mut Expected) -> Result<()> {
        let (start, end) = (expected.offsets.start as i64, expected.offsets.end as i64);
        let (query, arguments): (_, &[i64]) = match kind {
            Read::Get => ("SELECT * FROM log WHERE id = ?", &[start]),
            Read::Last => {
                ("SELECT * FROM (SELECT * FROM log ORDER BY id DESC LIMIT ?) ORDER BY id", &[end - start])
            }
            Read::FirstByOffset => ("SELECT * FROM log WHERE id >= ? LIMIT 1", &[start]),
            Read::FirstByTime => (
                "SELECT * FROM log WHERE timestamp >= ? ORDER BY timestamp LIMIT 1",
                &[timestamp_ms(start as u64)],
            ),
            Read::Bounded => ("SELECT * FROM log WHERE id >= ? AND id < ?", &[start, end]),
            Read::Backward => ("SELECT * FROM log WHERE id >= ? AND id < ? ORDER BY id DESC", &[start, end]),
            Read::Scan | Read::Batches => ("SELECT * FROM log", &[]),
        };
        let mut statement = self.prepare_cached(query)?;
        let mut rows = statement.query(rusqlite::params_from_iter(arguments))?;
        while let Some(row) = rows.next()? {
            expected.see(row.get::<_, i64>(0)? as u64, Some(row.get_ref(2)?.as_blob()?))?;
        }
        Ok(())
    }

    fn trim(&self, before: u64) -> Result<()> {
        Ok(self.execute("DELETE FROM log WHERE id < ?", [before as i64]).map(drop)?)
    }

    fn backup(&self, to: &Path) -> Result<()> {
        self.execute("VACUUM INTO ?", [to.to_str().ok_or("SQLite needs a path in UTF-8")?])?;
        Ok(File::open(to)?.sync_all()?)
    }

    fn close(self: Box<Self>) -> Result<()> {
        Connection::close(*self).map_err(|(_, error)| error.into())
    }
}
