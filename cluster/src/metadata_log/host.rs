//! How a node passes the metadata and its leaderships to the program that runs on it.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::controller::Handover;
use crate::image::{Image, PartitionKey};
use crate::messages::Proposal;
use crate::records::Record;
use crate::replication::{Leadership, Replicas};

/// The program on a node. One task calls it, in order, and it must not block. As [`Replicas`] it is also
/// asked about [`METADATA`](crate::node::METADATA), and is called by each shard's task.
pub trait Host: Replicas {
    /// The node has applied these records of the metadata log, and changed the assignments of these
    /// partitions.
    fn apply(&self, records: &[Record], partitions: &[PartitionKey]);

    /// On the controller, validates a [command](crate::node::Node::execute) against the result of all earlier
    /// ones, committed or not. Returns its changes and a response for its sender, or none if it is not
    /// understood.
    fn validate(
        &self,
        _command: &str,
        _values: &BTreeMap<String, Bytes>,
        _image: &Image,
    ) -> Option<(Proposal, String)> {
        None
    }

    /// On the controller, has the leaders stop their writes and commit those that they have acknowledged. It
    /// resolves to the handovers that are prepared, within a bounded time.
    fn prepare_handovers(&self, handovers: Vec<Handover>) -> BoxFuture<'static, Vec<Handover>>;

    /// The node has applied its own registration, so its metadata is no older than its start.
    fn registered(&self);

    /// The node has started or stopped to lead these partitions.
    fn lead(&self, changes: Vec<(PartitionKey, Option<Leadership>)>);

    /// Whether it serves an [external](crate::image::Assignment::is_external) partition that this node is to
    /// lead. It learns of those from [`apply`](Self::apply) and [`registered`](Self::registered).
    fn leads_external(&self, _key: PartitionKey) -> bool {
        true
    }
}
