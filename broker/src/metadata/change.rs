//! The records of the metadata log, and their errors.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thalweg::{AppendError, ControlError, FetchError};
use thalweg_cluster::node;

/// Sets or deletes one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// A kind and a name, such as `topic/orders`. See `docs/internals/format.md`, "Broker metadata".
    pub key: String,
    /// The new value, JSON; none deletes the key.
    pub value: Option<Bytes>,
}

impl Change {
    /// A change that sets the key.
    pub fn put(key: impl Into<String>, value: &impl Serialize) -> Change {
        // Values are our own types, with keys that are strings.
        let value = serde_json::to_vec(value).expect("metadata values serialize to JSON");
        Change { key: key.into(), value: Some(value.into()) }
    }

    /// A change that deletes the key.
    pub fn delete(key: impl Into<String>) -> Change {
        Change { key: key.into(), value: None }
    }

    /// The new value, or none if the key is deleted.
    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Result<Option<T>, JournalError> {
        self.value.as_deref().map(serde_json::from_slice).transpose().map_err(|error| self.malformed(error))
    }

    pub(crate) fn malformed(&self, reason: impl ToString) -> JournalError {
        JournalError::Malformed { key: self.key.clone(), reason: reason.to_string() }
    }
}

impl From<Change> for node::Record {
    fn from(change: Change) -> node::Record {
        node::Record::new(change.key, change.value)
    }
}

impl From<node::Record> for Change {
    fn from(record: node::Record) -> Change {
        Change { key: record.key, value: record.value }
    }
}

/// Why metadata could not be read or changed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum JournalError {
    /// A change did not become durable.
    #[error("cannot write to the metadata log: {0}")]
    Append(#[from] AppendError),
    /// A change was not confirmed by the other nodes or by the object store. It may still take effect.
    #[error("a change of the metadata was not confirmed: {0}")]
    Unconfirmed(String),
    /// Its partition, or one that a change needs, could not be set up.
    #[error("cannot create or configure a partition: {0}")]
    Create(#[from] ControlError),
    /// It could not be read.
    #[error("cannot read the metadata log: {0}")]
    Read(#[from] FetchError),
    /// A record that this version does not understand.
    #[error("cannot load key {key:?} of the metadata log: {reason}; was it written by a newer version?")]
    Malformed {
        /// The key.
        key: String,
        /// What is wrong.
        reason: String,
    },
}

/// What the log held when it was opened: the last value of each key, in the order of keys.
#[derive(Debug, Default)]
pub struct Found(pub(super) BTreeMap<String, Bytes>);

impl FromIterator<Change> for Found {
    fn from_iter<I: IntoIterator<Item = Change>>(changes: I) -> Found {
        Found(changes.into_iter().filter_map(|change| Some((change.key, change.value?))).collect())
    }
}

impl Found {
    /// A cluster's metadata, without its nodes and assignments.
    pub(crate) fn of(metadata: &node::Metadata) -> Found {
        Found(metadata.values.clone())
    }

    /// The value of a key, if it is of that type.
    pub(crate) fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_slice(self.0.get(key)?).ok()
    }

    /// Removes all keys that start with `prefix`. Returns the rest of each key, and its value.
    ///
    /// # Errors
    /// [`JournalError::Malformed`] if a value is not of that type.
    pub fn take<T: DeserializeOwned>(&mut self, prefix: &str) -> Result<Vec<(String, T)>, JournalError> {
        let taken = self.read(prefix)?;
        taken.iter().for_each(|(rest, _)| drop(self.0.remove(&format!("{prefix}{rest}"))));
        Ok(taken)
    }

    /// As [`take`](Self::take), but the keys stay.
    pub(crate) fn read<T: DeserializeOwned>(&self, prefix: &str) -> Result<Vec<(String, T)>, JournalError> {
        let found = self.0.range(prefix.to_owned()..).take_while(|(key, _)| key.starts_with(prefix));
        let parsed = found.map(|(key, value)| {
            let value = serde_json::from_slice(value)
                .map_err(|error| JournalError::Malformed { key: key.clone(), reason: error.to_string() })?;
            Ok((key[prefix.len()..].to_owned(), value))
        });
        parsed.collect()
    }

    /// Takes out all keys that `is_wanted` accepts, with their values as they are.
    pub(crate) fn take_where(&mut self, is_wanted: impl Fn(&str) -> bool) -> Vec<Change> {
        let taken = self.0.extract_if(.., |key, _| is_wanted(key));
        taken.map(|(key, value)| Change { key, value: Some(value) }).collect()
    }

    pub(crate) fn has_key(&self, is_wanted: impl Fn(&str) -> bool) -> bool {
        self.0.keys().any(|key| is_wanted(key))
    }

    /// Adds a value, as if it had been found.
    pub(crate) fn put(&mut self, change: Change) {
        self.0.extend(change.value.map(|value| (change.key, value)));
    }

    /// The first key that no part of the broker has taken, which is therefore unknown to this version.
    #[must_use]
    pub fn left(&self) -> Option<&str> {
        self.0.keys().next().map(String::as_str)
    }
}
