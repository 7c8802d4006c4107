//! The two passes of a compaction over a partition's batches. Tiered storage compacts objects with them too.

use std::ops::ControlFlow;

use crate::ids::Offset;
use crate::maintain::compact::{Keep, KeyMap, Rule, compact_batch, transaction_of};
use crate::maintain::transactions::Transactions;
use crate::record::{AgeRule, BatchView, OpaqueFormat};
use crate::segment::ReadError;

/// Finds the last offset of each key among the batches that are not compacted yet.
pub struct KeyScan {
    format: Option<OpaqueFormat>,
    pub(super) keys: KeyMap,
    pub(super) transactions: Transactions,
    first_transaction: Option<Offset>,
}

impl KeyScan {
    pub(crate) fn new(format: Option<OpaqueFormat>, keys_max: usize) -> KeyScan {
        let (keys, transactions) = (KeyMap::new(keys_max), Transactions::default());
        KeyScan { format, keys, transactions, first_transaction: None }
    }

    /// Takes the next batch, and breaks when no more keys fit in memory.
    ///
    /// # Errors
    /// [`ReadError`] if its records are corrupt.
    pub fn note(&mut self, batch: &BatchView) -> Result<ControlFlow<()>, ReadError> {
        let format = self.format.as_ref().map(OpaqueFormat::records);
        if let Some(part) = transaction_of(batch, format) {
            self.transactions.note(part, batch.base_offset());
            self.first_transaction.get_or_insert(batch.base_offset());
        } else if self.first_transaction.is_none() {
            self.keys.note(batch, format)?;
        }
        Ok(self.flow())
    }

    /// The batches from here on must also go to [`note_committed`](Self::note_committed), now that the
    /// outcomes of their transactions are known.
    #[must_use]
    pub fn first_transaction(&self) -> Option<Offset> {
        self.first_transaction
    }

    /// As [`note`](Self::note). It also breaks at a transaction that has no marker.
    ///
    /// # Errors
    /// As `note`.
    pub fn note_committed(&mut self, batch: &BatchView) -> Result<ControlFlow<()>, ReadError> {
        let (format, offset) = (self.format.as_ref().map(OpaqueFormat::records), batch.base_offset());
        if self.transactions.first_open() == Some(offset) {
            self.keys.stop_at(offset);
        } else if !transaction_of(batch, format).is_some_and(|it| self.transactions.is_aborted(it, offset)) {
            self.keys.note(batch, format)?;
        }
        Ok(self.flow())
    }

    fn flow(&self) -> ControlFlow<()> {
        if self.keys.end().is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Ends a scan of the batches before `end`, whose last record stays. Tombstones go if they lie before
    /// `seen_to` and are older than `tombstones_before_ms`.
    #[must_use]
    pub fn into_filter(self, end: Offset, seen_to: Offset, tombstones_before_ms: i64) -> KeyFilter {
        let KeyScan { format, keys, transactions, .. } = self;
        let rule = Rule {
            keys,
            transactions,
            log_end: end,
            tombstones_before_ms,
            seen_to,
            unread_from: Offset(u64::MAX).into(),
            tombstones_end: Offset(0).into(),
            age: AgeRule::default(),
            now_ms: i64::MAX,
            trusts_seen_to: false,
        };
        KeyFilter { format, rule }
    }
}

/// Removes the records that a [`KeyScan`] has found obsolete. It must get the partition's batches in order,
/// from the start of the log.
pub struct KeyFilter {
    format: Option<OpaqueFormat>,
    pub(super) rule: Rule,
}

impl KeyFilter {
    /// Batches from here on stay as they are.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.rule.end(self.rule.log_end)
    }

    /// Sets what the age of tombstones counts from.
    pub fn set_age_rule(&mut self, rule: AgeRule) {
        self.rule.age = rule;
    }

    /// Ignores the stored times that are unusable at `now_ms`. A tombstone without a usable time is removed
    /// only if `has_waited`, that is, if this process has itself seen it for the whole grace period.
    pub fn ignore_unusable_times(&mut self, now_ms: i64, has_waited: bool) {
        (self.rule.now_ms, self.rule.trusts_seen_to) = (now_ms, has_waited);
    }

    /// The compacted batch, or None if nothing remains. A batch that can't be decoded stays unchanged.
    ///
    /// # Errors
    /// [`ReadError`] if its records are corrupt.
    pub fn apply(&mut self, batch: &BatchView) -> Result<Option<BatchView>, ReadError> {
        if batch.base_offset() >= self.end() {
            return Ok(Some(batch.clone()));
        }
        match compact_batch(batch, &self.rule, self.format.as_ref().map(OpaqueFormat::records))? {
            Keep::Whole | Keep::Unread(_) => Ok(Some(batch.clone())),
            Keep::Nothing => Ok(None),
            Keep::Part(_, bytes) => BatchView::read(&bytes)
                .map(Some)
                .map_err(|error| ReadError::new(batch.base_offset().0, error)),
        }
    }
}
