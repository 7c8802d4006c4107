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

#[cfg(feature = "planted")]
thread_local! {
    static CHOSEN: std::cell::Cell<Option<Planted>> = const { std::cell::Cell::new(None) };
}

/// Plants a bug for what runs on this thread, or takes it out.
#[cfg(feature = "planted")]
pub fn plant(bug: Option<Planted>) {
    CHOSEN.set(bug);
}

#[cfg(feature = "planted")]
pub(crate) fn planted(bug: Planted) -> bool {
    CHOSEN.get() == Some(bug)
}

#[cfg(not(feature = "planted"))]
pub(crate) const fn planted(_bug: Planted) -> bool {
    false
}
