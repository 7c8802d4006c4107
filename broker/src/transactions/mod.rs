//! The transaction coordinator (KIP-98, KIP-360, KIP-447, KIP-890).
//!
//! A transactional id has the coordinator that a group of the same name would have, and is stored beside the
//! groups. The coordinator stores its decision, and then sends markers to the transaction's partitions and
//! groups until all are committed. A successor that finds the decision sends them again.
//!
//! `record.rs` has the rules, `coordinator.rs` stores their results, and `markers.rs` carries them out.
//! `producers/transactions.rs` is a partition's side, and `groups/pending.rs` a group's.

pub(crate) mod coordinator;
mod figures;
mod idle;
mod markers;
mod participants;
mod pause;
mod peers;
pub(crate) mod record;
mod table;
mod usage;

pub(crate) use coordinator::sweep;
pub(crate) use figures::TransactionFigures;
pub(crate) use participants::{Participant, Participants};
pub(crate) use pause::pause_commits;
pub(crate) use peers::{respond_to_peer, verify};
pub(crate) use table::{
    KEYS as TRANSACTIONAL_IDS, Services, Transactions, ends_transaction, transactional_id_of_key,
};
