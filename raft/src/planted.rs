//! Bugs that the tests plant, to show that the seeded cluster runs find them. Without the feature `planted`,
//! nothing of them is left in the program.

/// A bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Planted {
    /// A node sends its messages before it saves its entries and hard state.
    SendBeforePersist,
    /// The hard state is stored without its vote.
    VoteLost,
    /// A node applies the entries that it has saved, committed or not.
    ApplyPastCommit,
}

thalweg_io::planted_switch!(feature = "planted");
