//! Where the members are. Raft records their addresses, but it cannot commit new ones while most voters have
//! moved. So an address that a member has announced overrides the record, until the record changes.

use std::collections::BTreeMap;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use futures_util::future::BoxFuture;
use thalweg_io::mutex::lock;
use thalweg_raft::openraft::upstream::RaftMetrics;
use thalweg_raft::openraft::upstream::async_runtime::WatchReceiver;
use thalweg_raft::openraft::upstream::type_config::alias::WatchReceiverOf;
use thalweg_raft::openraft::{self, Stream, TypeConfig};
use tokio::sync::Notify;

use crate::ids::Member;
use crate::image::NodeId;
use crate::peer::transport::{Dialer, Purpose};
use crate::quorum::node_of;

struct Override {
    announced: Member,
    recorded: Option<Member>,
}

#[derive(Default)]
pub(crate) struct Addresses {
    overrides: Mutex<BTreeMap<NodeId, Override>>,
    pub changed: Notify,
    /// Set once Raft runs.
    pub(super) metrics: OnceLock<WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>>,
}

impl Addresses {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Override>> {
        lock(&self.overrides)
    }

    /// Uses `announced` instead of `recorded`.
    pub(crate) fn set(&self, node: NodeId, announced: Member, recorded: Option<Member>) {
        self.lock().insert(node, Override { announced, recorded });
        self.changed.notify_one();
    }

    pub(crate) fn forget(&self, node: NodeId) {
        self.lock().remove(&node);
        self.changed.notify_one();
    }

    /// The replication addresses that were announced and are not recorded.
    pub(crate) fn unrecorded(&self) -> Vec<String> {
        let overrides = self.lock();
        let unrecorded = overrides.values().filter(|it| it.recorded.as_ref() != Some(&it.announced));
        unrecorded.map(|it| it.announced.wal.clone()).collect()
    }

    /// Applies the overrides to the latest member list, and drops those that it outdates.
    pub(crate) fn apply(&self, members: &mut BTreeMap<NodeId, Member>) {
        self.lock().retain(|node, it| {
            let Some(member) = members.get_mut(node) else { return it.recorded.is_none() };
            let is_valid = *member == it.announced || it.recorded.as_ref() == Some(&*member);
            if is_valid {
                it.recorded = Some(std::mem::replace(member, it.announced.clone()));
            }
            is_valid
        });
    }

    pub(super) fn announced_raft(&self, node: NodeId) -> Option<String> {
        self.lock().get(&node).map(|it| it.announced.raft.clone())
    }

    fn of_raft(&self, id: u64) -> Option<String> {
        self.announced_raft(node_of(id)).or_else(|| {
            let stored = self.metrics.get()?.borrow_watched().membership_config.clone();
            Some(stored.membership().get_node(&id)?.addr.clone())
        })
    }
}

/// It has no state that a panic could leave half changed.
pub(super) struct RaftDialer(pub AssertUnwindSafe<(Dialer, Arc<Addresses>)>);

impl openraft::Dialer for RaftDialer {
    /// openraft passes the address that the target had when this node became the leader.
    fn dial(&self, target: u64, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let (dialer, addresses) = self.0.0.clone();
        let address = addresses.of_raft(target).unwrap_or_else(|| address.to_owned());
        Box::pin(async move { dialer.dial(node_of(target), &address, Purpose::Raft).await })
    }
}
