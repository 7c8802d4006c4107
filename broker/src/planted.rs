//! Bugs that the tests plant, to show that the whole-broker simulation finds them. Without the feature
//! `planted`, nothing of them is left in the program.

#![cfg_attr(not(feature = "planted"), allow(unreachable_pub))]

/// A bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Planted {
    /// A node looks up what to delete in its own copy of the metadata, without catching up first.
    DecidedFromOwnCopy,
    /// A node joins its cluster with whatever object store it has.
    AnyStoreAdmitted,
    // Producer state.
    /// A replica that starts from a snapshot ignores the producers of the batches after it.
    TailNotReplayed,
    // Recovery from a bucket.
    /// A transaction that is open in a hybrid or diskless partition gets the outcome of the one before it.
    RecoveryTrustsEarlierCommit,
    // Full disks.
    /// A full disk refuses a transaction's marker as it does records.
    MarkersLackReserve,
    // The data of release 0.1.1, for the tests of its migration.
    /// A cluster stores no terms.
    NoTerms,
    /// The producer snapshots in the object store have no index of aborted transactions.
    NoAbortIndex,
}

thalweg_io::planted_switch!(feature = "planted");
