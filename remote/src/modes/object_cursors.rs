//! The cursors of an [`ObjectLog`](super::ObjectLog)'s subscriptions, in the table that lists its partitions.

use std::time::Duration;

use thalweg::{Offset, Partition};

use super::object_log::within;
use super::pending::Spawner;
use super::table::Values;
use super::{Pending, Table};
use crate::leases::progress::Progress;
use crate::subscriptions::{CursorStore, Move, Operation};
use crate::wal::WalError;

pub(super) const CURSORS: &str = "cursor/";

/// Above the cursors of the partition that has this name in the engine.
pub(super) fn prefix(stored_name: &str) -> String {
    format!("{CURSORS}{stored_name}/")
}

pub(super) struct ObjectCursors {
    pub table: Table,
    pub runtime: Spawner,
    pub timeout: Duration,
}

impl CursorStore for ObjectCursors {
    fn apply(&self, subscription: &str, partition: &Partition, change: Move) -> Operation<Option<Offset>> {
        let (table, key) = (self.table.clone(), prefix(partition.name()) + subscription);
        let work = within(self.timeout, async move { apply(&table, &key, change).await });
        let pending = Pending::spawn(&self.runtime, work);
        Operation::new(async move { Ok(pending.await?) })
    }
}

async fn apply(table: &Table, key: &str, change: Move) -> Result<Option<Offset>, WalError> {
    let parse = |value: Option<&bytes::Bytes>| {
        let progress = value.map(|value| serde_json::from_slice::<Progress>(value)).transpose();
        let progress =
            progress.map_err(|error| WalError::Invalid(format!("the log's key {key:?}: {error}")))?;
        Ok::<_, WalError>(progress.map(|progress| Offset(progress.offset)))
    };
    let next = |before: Option<Offset>| match change {
        Move::Nowhere | Move::Resume => before,
        Move::Forward(offset) => before.max(Some(offset)),
        Move::To(offset) => Some(offset),
        Move::Delete => None,
    };
    if matches!(change, Move::Nowhere | Move::Resume) {
        return parse(table.get(key).as_ref());
    }
    let mut after = None;
    // It is written even if it does not move, because the table's value may not be committed yet.
    let changes = |values: &Values| {
        after = next(parse(values.get(key))?);
        let value =
            |Offset(offset)| serde_json::to_vec(&Progress::new(offset, None)).expect("progress is JSON");
        Ok(vec![(key.to_owned(), after.map(|offset| value(offset).into()))])
    };
    table.update(changes).await?;
    Ok(after)
}
