//! The record in which an adapter keeps its own state beside a group's hard state.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::encoding::{decode, encode};
use crate::{Error, GroupLog, HardState, Result, Saving};

/// The first bytes of the record, which say whose it is.
type Magic = [u8; 4];

impl GroupLog {
    pub(crate) fn metadata(&self) -> Bytes {
        self.view().metadata.clone()
    }

    /// The default if there is no record.
    pub(crate) fn decode_metadata<T: DeserializeOwned + Default>(&self, magic: Magic) -> Result<T> {
        let stored = self.metadata();
        match stored.strip_prefix(&magic) {
            Some(value) => decode("an adapter's metadata", value),
            None if stored.is_empty() => Ok(T::default()),
            None => Err(self.written_by_another_adapter()),
        }
    }

    pub(crate) fn written_by_another_adapter(&self) -> Error {
        Error::Refused(format!("{self:?} was written through another adapter; use a group of its own"))
    }

    pub(crate) fn encode_metadata(&self, magic: Magic, value: &impl Serialize) -> Result<Bytes> {
        let bytes = encode(&(magic, value));
        // It may share a write with the table of terms.
        Error::check_size("a vote or a membership", bytes.len() as u64, self.entry_bytes_max() / 2)?;
        Ok(bytes)
    }

    /// Stores the record with the commit index, and with a new term and vote if they are given.
    pub(crate) fn start_save_metadata(&self, vote: Option<(u64, u64)>, metadata: Bytes) -> Saving {
        let mut view = self.view();
        if let Some((term, vote)) = vote {
            view.set_hard_state(HardState::new(term, vote, 0));
        }
        view.set_metadata(metadata);
        self.submit(&mut view, None, &[])
    }
}
