//! Settings of a partition as arguments.

use thalweg::PartitionConfig;

use crate::values::{duration, number, size};

/// Collects the settings that a command's options state.
#[derive(Default)]
pub(crate) struct Stating(pub PartitionConfig);

impl Stating {
    /// States the value of an option, if that was given.
    pub(crate) fn given<T>(self, value: Option<T>, state: fn(PartitionConfig, T) -> PartitionConfig) -> Self {
        Stating(value.map_or(self.0, |value| state(self.0, value)))
    }

    /// States a limit, or its absence, if the option was given.
    pub(crate) fn limit(
        self,
        bound: Option<Bound>,
        state: fn(PartitionConfig, Option<u64>) -> PartitionConfig,
    ) -> Self {
        self.given(bound.map(|bound| bound.0), state)
    }
}

/// A retention limit, or none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bound(pub Option<u64>);

impl Bound {
    fn parse(text: &str, limit: fn(&str) -> Result<u64, String>) -> Result<Bound, String> {
        if number::is_unlimited(text) {
            return Ok(Bound(None));
        }
        match limit(text)? {
            0 => Err("0 would drop every sealed record; use `none` for no limit, or `thalweg log trim` to \
                      delete records once"
                .to_owned()),
            limit => Ok(Bound(Some(limit))),
        }
    }

    /// Parses a size to keep, or `none`.
    pub(crate) fn bytes(text: &str) -> Result<Bound, String> {
        Bound::parse(text, size::bytes)
    }

    /// Parses a time to keep, or `none`.
    pub(crate) fn ms(text: &str) -> Result<Bound, String> {
        Bound::parse(text, duration::millis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_is_some_or_none_and_never_nothing() {
        assert_eq!(Bound::bytes("1KiB"), Ok(Bound(Some(1024))));
        assert_eq!((Bound::bytes("none"), Bound::ms("-1")), (Ok(Bound(None)), Ok(Bound(None))));
        assert!(Bound::bytes("0").unwrap_err().contains("log trim"));
        assert!(Bound::ms("0s").is_err());
    }
}
