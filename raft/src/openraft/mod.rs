//! The adapter for [openraft]: log storage, a state machine and a TCP transport. It runs on tokio.
//!
//! [`start`] puts them together, and [`serve`] answers the other nodes. The example `kv` is a whole program.
//! Commands and responses are bytes, nodes are numbers with a TCP address, and a term has one leader. A
//! program with its own types uses [`openraft_0_10`](crate::openraft_0_10) instead.
//!
//! One listener serves one group. The transport carries no conflict hints, so a leader probes for the point
//! where a follower's log diverges. A leader stops keeping entries for a follower when a transfer to it
//! fails, and a triggered snapshot waits for a running transfer.

mod client;
mod log_store;
mod member;
mod server;
mod state_machine;
mod transfers;
mod types;
mod wire;

use std::sync::Arc;

/// The version of openraft that this adapter is built for.
pub use ::openraft as upstream;
pub use client::{Connection, Dialer, Network};
pub use log_store::LogStore;
pub use server::{Server, serve};
pub use state_machine::{SnapshotBuilder, StateMachine};
pub(crate) use types::is_sole_member;
pub use types::{Command, TypeConfig};
pub use wire::Stream;

use crate::async_log::blocking;
use crate::entries::ENTRIES_MAX;
use crate::openraft::member::Member;
use crate::{Application, Error, Result, Storage};

/// A running openraft node.
pub type Raft = upstream::Raft<TypeConfig, StateMachine>;

/// Starts a node on `storage`, which reaches its peers over TCP.
///
/// While the node sends a snapshot, it keeps up to 1 GiB of later entries for that follower. A new snapshot,
/// also one that you trigger, appears in the metrics only after the transfer.
///
/// openraft stops permanently if its log refuses an entry, so make commands with [`Command::new`].
///
/// # Errors
/// [`Error::Refused`] for invalid settings, or a storage that openraft can't start from.
pub async fn start(id: u64, config: upstream::Config, storage: Storage<impl Application>) -> Result<Raft> {
    start_with(id, config, storage, Network::default()).await
}

/// As [`start`], on a network of the program's choice.
///
/// # Errors
/// As [`start`].
pub async fn start_with(
    id: u64,
    mut config: upstream::Config,
    storage: Storage<impl Application>,
    mut network: Network,
) -> Result<Raft> {
    // A restarted leader waits for an election timeout, so that it does not disturb its successor.
    config.enable_leader_restore = Some(false);
    config.max_payload_entries = config.max_payload_entries.min(ENTRIES_MAX as u64);
    let config = config.validate().map_err(|error| Error::Refused(error.to_string()))?;
    let member = (!network.checks_peers).then(|| Member::new(storage.log().clone()));
    let (log, machine) = (LogStore::new(storage.log().clone()), StateMachine::new(storage));
    (network.transfers, network.member) = (machine.transfers.clone(), member.clone());
    let started = Raft::new(id, Arc::new(config), network, log, machine).await;
    let raft = started.map_err(|error| Error::Refused(error.to_string()))?;
    if let Some(member) = member {
        member.started(&raft).await?;
    }
    Ok(raft)
}
