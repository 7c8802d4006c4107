//! Deliberate bugs for mutation testing: the test suites must detect each of them.
//!
//! Each bug is one call to `planted` at the place where it takes effect. Only a build with the feature
//! `planted` can enable one. Otherwise `planted` is a constant `false`, and the bugs are compiled out.

#![cfg_attr(not(feature = "planted"), expect(unreachable_pub, reason = "tests alone choose a bug"))]

/// The bugs of this crate. The engine has more: `engine/src/planted.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A chunk of the tail cache is reused while a reader still holds it.
    ChunkRecycledWhileHeld,
    /// A short write is reported as complete.
    #[cfg(feature = "sim")]
    ShortWriteIgnored,
}

#[cfg(feature = "planted")]
impl Planted {
    /// Every bug.
    pub const ALL: &[Planted] = &[Planted::ChunkRecycledWhileHeld, Planted::ShortWriteIgnored];
}

/// Defines `plant` and `planted` for the enum `Planted` beside it. Unless the `cfg` condition holds,
/// `planted` is a constant `false`.
#[macro_export]
macro_rules! planted_switch {
    ($condition:meta) => {
        #[cfg($condition)]
        thread_local! {
            static CHOSEN: ::std::cell::Cell<Option<Planted>> = const { ::std::cell::Cell::new(None) };
        }

        /// Enables a bug on this thread, or disables it if `bug` is `None`.
        #[cfg($condition)]
        pub fn plant(bug: Option<Planted>) {
            CHOSEN.set(bug);
        }

        #[cfg($condition)]
        pub(crate) fn planted(bug: Planted) -> bool {
            CHOSEN.get() == Some(bug)
        }

        #[cfg(not($condition))]
        #[inline(always)]
        pub(crate) const fn planted(_bug: Planted) -> bool {
            false
        }
    };
}

planted_switch!(feature = "planted");

// Check at compile time that the bugs are compiled out.
#[cfg(not(feature = "planted"))]
const _: () = assert!(!planted(Planted::ChunkRecycledWhileHeld));
