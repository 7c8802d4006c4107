//! Readers in other processes: a read-only view of the files, and a ring in shared memory.
//!
//! The view is a set of read-only shards, whose states follow the manifests and the WALs
//! (`recovery/live.rs`), and which serve fetches by the ordinary read path. It has the groups up to the last
//! *stable* one (`recovery/follow.rs`). A running writer publishes that number in its progress page, and
//! wakes the view. Otherwise a later group or the manifest proves a group durable. A killed writer leaves no
//! proof, so the view then syncs the file itself.
//!
//! A shard that shares its tail copies each commit group to the ring, and advances a position there when the
//! group is durable. The tail cache itself stays private, so it keeps its huge pages, and no reader can reach
//! the bytes that go to the disk.

mod attachment;
pub(super) mod changes;
pub(crate) mod checkpoint;
mod directory;
mod error;
mod listing;
mod named;
mod pace;
mod position;
pub(crate) mod prefix;
mod reader;
mod ring_tail;
mod running;
pub(super) mod server;
mod view;

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

pub use error::{AttachError, PositionError};
pub use listing::NamedPosition;
pub use named::{Named, NamedReader};
pub use reader::{Shared, SharedReader};
use thalweg_io::shared::{RingWriter, remove_abandoned};
pub use view::{LogView, ViewExt};

use crate::api::guests::guest::reply;
use crate::api::guests::protocol::{Call, Reply};
use crate::api::log::Log;
use crate::config::Config;
use crate::ids::ShardId;
use crate::mailbox::Request;
use crate::mailbox::append::AppendError;
use crate::mailbox::query::QueryRequest;

/// The file in the data directory that names a shard's ring.
fn ring_name(shard: ShardId) -> String {
    format!("SHARED-{shard}")
}

/// What a log that has locked its data directory needs to share its tail.
pub(crate) struct Sharing {
    root: PathBuf,
    bytes_min: u64,
    is_on: Mutex<bool>,
}

impl Sharing {
    /// Also frees the memory of a writer that was killed.
    pub(crate) fn new(config: &Arc<Config>) -> Sharing {
        for shard in (0..config.shards.unwrap_or(1)).map(ShardId) {
            remove_abandoned(&config.data_dir, &ring_name(shard));
        }
        let root = std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
        Sharing { root, bytes_min: config.cache_bytes_min(), is_on: false.into() }
    }
}

impl Log {
    /// Lets the [`SharedReader`]s of other processes follow this log in memory instead of reading its files,
    /// until it is closed. A second call changes nothing.
    ///
    /// Each shard copies its commits to a ring of `bytes` in `/dev/shm`, or of [`Config::cache_bytes_min`] if
    /// that is more. Any process that may read the data directory's files may attach. Records leave the
    /// ring within [`purge_within_ms`](crate::MaintenanceConfig::purge_within_ms).
    ///
    /// The ring has the owner, group and read permissions of a new file in the data directory, and no write
    /// permission. The group and others lose theirs if a parent directory or an ACL restricts access.
    ///
    /// # Errors
    /// An I/O error, such as a full `/dev/shm`; `Unsupported` if the log is read-only or has no directory.
    pub fn share_tail(&self, bytes: u64) -> io::Result<()> {
        self.check_process().map_err(io::Error::other)?;
        if let Some(guest) = self.guest() {
            guest.tail_bytes.get_or_init(|| bytes);
            let take = reply!(Reply::TailShared(shared) => Ok::<_, AppendError>(shared));
            let shared = guest.ask(self, Call::ShareTail(bytes), take).wait();
            return shared.map_err(io::Error::other)?.map_err(io::Error::other);
        }
        let unsupported = "only a log that writes a data directory can share its tail";
        let Sharing { root, bytes_min, is_on } =
            self.sharing().ok_or_else(|| io::Error::new(io::ErrorKind::Unsupported, unsupported))?;
        let (mut is_on, bytes) =
            (is_on.lock().unwrap_or_else(PoisonError::into_inner), bytes.max(*bytes_min));
        if *is_on {
            return Ok(());
        }
        let create = |shard| RingWriter::create(root, &ring_name(shard), bytes);
        let mut rings = Vec::new();
        for link in self.links() {
            // Once the log has ended, another process may own the directory.
            link.mailbox.refusal().map_or(Ok(()), |ended| Err(io::Error::other(ended)))?;
            rings.push(create(link.mailbox.shard()).map_err(|error| {
                let what = format!("cannot share {bytes} B of {} in /dev/shm: {error}", root.display());
                io::Error::new(error.kind(), what)
            })?);
        }
        for (link, ring) in self.links().iter().zip(rings) {
            let sent = link.mailbox.send(Request::Query(QueryRequest::Share(Box::new(ring))));
            sent.map_err(|(_, ended)| io::Error::other(ended))?;
        }
        *is_on = true;
        Ok(())
    }
}
