//! The entries of a message between nodes, with the checks that both adapters need.

use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::{Entry, Error, Result};

/// The most entries in one message. A short encoding must not turn into a large allocation.
pub(crate) const ENTRIES_MAX: usize = 16_384;
/// Terms and indexes from a peer stay below this, so that arithmetic on them can't overflow.
pub(crate) const NUMBER_END: u64 = 1 << 62;

#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub(crate) struct Entries(pub Vec<Entry>);

impl<'de> Deserialize<'de> for Entries {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Entries, D::Error> {
        deserializer.deserialize_seq(Entries::default())
    }
}

impl<'de> Visitor<'de> for Entries {
    type Value = Entries;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "at most {ENTRIES_MAX} entries")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut sequence: A) -> Result<Entries, A::Error> {
        while let Some(entry) = sequence.next_element()? {
            if self.0.len() == ENTRIES_MAX {
                return Err(A::Error::invalid_length(ENTRIES_MAX + 1, &self));
            }
            self.0.push(entry);
        }
        Ok(self)
    }
}

impl Entries {
    /// Checks that they can follow an entry of `previous_term` at `first_index`, from a leader of `term`.
    pub(crate) fn check_append(&self, first_index: u64, mut previous_term: u64, term: u64) -> Result<()> {
        for (index, entry) in (first_index.min(NUMBER_END)..).zip(&self.0) {
            if entry.index != index || index >= NUMBER_END || !(previous_term..=term).contains(&entry.term) {
                return Err(Error::invalid_index(entry.index, "the entry does not follow the one before it"));
            }
            previous_term = entry.term;
        }
        Ok(())
    }

    pub(crate) fn check_sizes(&self, bytes_max: u64) -> Result<()> {
        self.0.iter().try_for_each(|entry| Error::check_size("an entry", entry.size(), bytes_max))
    }
}
