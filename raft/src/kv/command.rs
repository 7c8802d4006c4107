//! The commands and responses of the key-value machines.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::encoding::{decode, encode};
use crate::{Entry, Result};

/// Changes to any number of keys, which are made together if all conditions hold.
///
/// ```
/// use thalweg_raft::kv::Transaction;
/// let transfer = Transaction::new().if_equal("alice", "10").put("alice", "0").put("bob", "10");
/// let command = transfer.encode(); // what to propose
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[must_use = "a transaction does nothing until it is proposed"]
pub struct Transaction {
    /// Keys, and the value that each must have or its absence.
    conditions: Vec<(Bytes, Option<Bytes>)>,
    /// Keys, and the value that each gets or its removal.
    changes: Vec<(Bytes, Option<Bytes>)>,
}

impl Transaction {
    /// A transaction without conditions or changes.
    pub fn new() -> Transaction {
        Transaction::default()
    }

    /// Requires that `key` has this value.
    pub fn if_equal(mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Transaction {
        self.conditions.push((key.into(), Some(value.into())));
        self
    }

    /// Requires that `key` has no value.
    pub fn if_absent(mut self, key: impl Into<Bytes>) -> Transaction {
        self.conditions.push((key.into(), None));
        self
    }

    /// Sets a key.
    pub fn put(mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Transaction {
        self.changes.push((key.into(), Some(value.into())));
        self
    }

    /// Removes a key, if it is there.
    pub fn delete(mut self, key: impl Into<Bytes>) -> Transaction {
        self.changes.push((key.into(), None));
        self
    }

    /// The data of its entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encode(self)
    }
}

/// The response to a [`Transaction`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Outcome {
    /// All changes were made.
    Applied,
    /// Nothing was changed, because the condition on this key does not hold.
    ConditionFailed(Bytes),
    /// Nothing was changed, because the entry is not a transaction.
    Invalid,
}

impl Outcome {
    /// Reads a machine's response.
    ///
    /// # Errors
    /// [`Error::CorruptRecord`](crate::Error::CorruptRecord).
    pub fn decode(response: &[u8]) -> Result<Outcome> {
        decode("the outcome of a transaction", response)
    }
}

/// The keys of a machine, while it applies entries.
pub(super) trait Table {
    fn has(&self, key: &[u8], value: Option<&[u8]>) -> Result<bool>;
    fn set(&mut self, key: Bytes, value: Option<Bytes>) -> Result<()>;
}

/// Runs the commands, and returns their responses.
pub(super) fn run_all(table: &mut dyn Table, commands: &[Entry]) -> Result<Vec<Bytes>> {
    commands.iter().map(|command| Ok(encode(&run(table, &command.data)?))).collect()
}

fn run(table: &mut dyn Table, command: &[u8]) -> Result<Outcome> {
    let Ok(Transaction { conditions, changes }) = decode("a transaction", command) else {
        return Ok(Outcome::Invalid);
    };
    for (key, value) in conditions {
        if !table.has(&key, value.as_deref())? {
            return Ok(Outcome::ConditionFailed(key));
        }
    }
    changes.into_iter().try_for_each(|(key, value)| table.set(key, value))?;
    Ok(Outcome::Applied)
}
