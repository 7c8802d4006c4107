//! Bugs that the simulation plants, to show that it finds them. They exist only in tests.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Planted {
    /// A writer takes a fence for its own object.
    WriterIgnoresFence,
    /// A successor reads a stream without fencing it.
    SuccessorDoesNotFence,
    /// A fenced writer opens a new stream, and keeps partitions that another process has claimed.
    LaterClaimIgnored,
    /// An object is committed before the ones that precede it.
    CommitOutOfOrder,
    /// A successor deletes a stream whose records are not merged.
    DeletesUnmerged,
    /// A restarted hybrid leader keeps records that another leader has replaced.
    DivergenceKept,
}

thalweg_io::planted_switch!(test);
