//! Recognizes the late requests of a producer that keeps one epoch for all its transactions.
//!
//! Nothing in such a request says which transaction it belongs to (KAFKA-17754). But a client gives up a
//! request only together with its connection, and continues on a newer one. So a coordinator, a partition and
//! a group each refuse a request from an older connection than the newest that its producer has used there.
//!
//! The error is retriable, and the connection is closed at its next request. A client that was still using it
//! therefore succeeds on a new one. A coordinator that takes over an open transaction treats every existing
//! connection as older.
//!
//! Only `transaction.version` 2 closes the remaining gaps. A late request joins the next transaction if:
//!
//! - A proxy delivers it on a connection that is not older than that of the retry.
//! - It is a TxnOffsetCommit that arrives between the next transaction's AddOffsetsToTxn and TxnOffsetCommit,
//!   with an offset that the new TxnOffsetCommit does not overwrite.
//! - It is a Produce that the client gave up when it aborted, the next transaction has added the same
//!   partition, and none of that transaction's own batches reaches the partition's present leader.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

/// The connection on which a request has arrived.
pub(crate) struct Origin {
    number: u64,
    is_superseded: AtomicBool,
}

impl Origin {
    pub(crate) fn newest() -> Origin {
        Origin { number: NEXT_NUMBER.fetch_add(1, Relaxed), is_superseded: false.into() }
    }

    pub(crate) fn is_superseded(&self) -> bool {
        self.is_superseded.load(Relaxed)
    }
}

/// The newest connection that a producer has used. The default admits any.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NewestConnection(u64);

impl NewestConnection {
    /// For a transaction that began under another coordinator. Any connection that is open now may be older
    /// than it, so only later ones are admitted.
    pub(crate) fn unknown() -> NewestConnection {
        NewestConnection(NEXT_NUMBER.load(Relaxed))
    }

    /// False if the connection is older. The caller must then refuse its request.
    pub(crate) fn advance(&mut self, origin: &Origin) -> bool {
        if origin.number < self.0 {
            origin.is_superseded.store(true, Relaxed);
            return false;
        }
        self.0 = origin.number;
        true
    }
}
