//! The settings of the transaction coordinator.

use serde::{Deserialize, Serialize};
use thalweg::config::AUTO;
use thalweg::internal::auto::{self, Auto};

use crate::config::ConfigError;

/// The bounds of one broker's transaction coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TransactionsConfig {
    /// The longest `transaction.timeout.ms` that a producer may request.
    pub timeout_max_ms: u32,
    /// How long an unused transactional id is kept. `auto` is the value that was last stated, or else 7 days.
    #[serde(with = "auto")]
    pub id_retention_ms: u64,
    /// The most transactional ids. A new one then replaces the longest idle id without an open transaction.
    pub ids_max: u64,
    /// The most open transactions.
    pub open_max: u64,
    /// The most memory for the ids, and for the partitions and groups of their transactions, bytes. Idle ids
    /// make room as for `ids_max`. `auto` is 512 MiB, or less under a memory limit.
    #[serde(with = "auto")]
    pub bytes_max: u64,
}

impl Default for TransactionsConfig {
    fn default() -> TransactionsConfig {
        TransactionsConfig {
            timeout_max_ms: 900_000,
            id_retention_ms: AUTO,
            ids_max: 1_000_000,
            open_max: 100_000,
            bytes_max: AUTO,
        }
    }
}

impl TransactionsConfig {
    /// `id_retention_ms`, or seven days if no start has stated it.
    pub(crate) fn id_retention_or_default_ms(&self) -> u64 {
        self.id_retention_ms.explicit().unwrap_or(7 * 86_400_000)
    }

    /// Checks the settings.
    ///
    /// # Errors
    /// [`ConfigError`] names one that can't work.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let TransactionsConfig { timeout_max_ms, id_retention_ms, ids_max, open_max, bytes_max } = *self;
        let all = [
            ("timeout_max_ms", timeout_max_ms.into()),
            ("id_retention_ms", id_retention_ms),
            ("ids_max", ids_max),
            ("open_max", open_max),
            ("bytes_max", bytes_max),
        ];
        match all.iter().find(|(_, value)| *value == 0) {
            Some((key, _)) => Err(ConfigError::new(format!("transactions.{key}"), 0, "must be at least 1")),
            None => Ok(()),
        }
    }
}
