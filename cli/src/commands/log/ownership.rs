//! Keeps the `log` commands from changing the partitions that a broker owns.

use std::path::Path;

use anyhow::anyhow;
use thalweg::{Engine, ReadFrom};
use thalweg_cluster::node::{METADATA_NAME, is_node};

use crate::terminal::errors::WithHint;

/// A broker's topics, and the copies that a rebuilt quorum has set aside.
const RECORDS: [&str; 2] = ["topics/", "set-aside/"];
/// The state of a broker and of its cluster.
const STATE: [&str; 3] = ["broker/", "raft/", "replication/"];
const GROUPS: &str = "broker/groups/";
/// The key that a broker writes to its metadata log when it creates the directory.
const CLUSTER_KEY: &[u8] = b"cluster";

/// What a command does to a partition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// It creates the partition, or appends to it.
    Write,
    /// It trims the partition, or changes its retention.
    Shrink,
    Delete,
}

/// Whether a broker would keep the records of a topic under this name.
pub(super) fn is_topic(name: &str) -> bool {
    RECORDS.iter().any(|prefix| name.starts_with(prefix))
}

/// Whether the partition has the records of a topic, in a directory that is a broker's.
pub(super) fn is_brokers_topic(engine: &Engine, data_dir: &Path, name: &str) -> anyhow::Result<bool> {
    Ok(is_topic(name) && is_brokers(engine, data_dir)?)
}

fn is_brokers(engine: &Engine, data_dir: &Path) -> anyhow::Result<bool> {
    Ok(is_node(data_dir) || has_broker_metadata(engine)?)
}

/// Refuses a change that would break a broker. Removing a topic's records stays possible, because that is how
/// an operator frees a full disk.
pub(super) fn check(engine: &Engine, data_dir: &Path, name: &str, change: Change) -> anyhow::Result<()> {
    let is_among = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
    // A node that has no room to set a superseded log aside asks the operator to delete it.
    let may_be_superseded = || (name == METADATA_NAME || name.starts_with(GROUPS)) && is_node(data_dir);
    let hint = if is_topic(name) && change == Change::Write {
        "start the broker, and use `thalweg topic produce` and `thalweg topic consume`, or a Kafka client"
    } else if is_among(&STATE) && !(change == Change::Delete && may_be_superseded()) {
        "the broker keeps its own state there; to free space, trim or delete a partition under topics/"
    } else {
        return Ok(());
    };
    if !is_brokers(engine, data_dir)? {
        return Ok(());
    }
    Err(anyhow!("{name:?} was not changed: the name belongs to the broker of {}", data_dir.display()))
        .hint(hint)
}

/// A program's own log may have a partition of the same name.
fn has_broker_metadata(engine: &Engine) -> anyhow::Result<bool> {
    let Ok(metadata) = engine.partition(METADATA_NAME) else { return Ok(false) };
    // In the backup of a node it is a replica, which shows no records without its owner.
    if metadata.as_replica().is_some() {
        return Ok(true);
    }
    // A recovery from tiered storage leaves all keys on the disk.
    let start = metadata.info().wait()?.local_start;
    for record in metadata.read(ReadFrom::Offset(start)).to_end().records() {
        if record.map_err(|error| metadata.named(error))?.1.key.as_deref() == Some(CLUSTER_KEY) {
            return Ok(true);
        }
    }
    Ok(false)
}
