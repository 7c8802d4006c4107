//! The passes of a compaction over a partition's batches. Tiered storage compacts objects with them too.
//!
//! A scan finds the last offset of each new key, and a filter then rewrites the partition. Under a memory
//! limit, the keys may not all fit. The scan then marks the records that the keys so far supersede, forgets
//! those keys, and continues. So the partition is read more often, but it is still written only once.

use std::ops::ControlFlow;

use crate::config::memory::{KEYS_MAX, marks_bytes_max};
use crate::ids::Offset;
use crate::maintain::compact::{Keep, KeyMap, Rule, compact_batch, transaction_of};
use crate::maintain::transactions::Transactions;
use crate::record::{AgeRule, BatchView, OpaqueFormat};
use crate::segment::ReadError;

#[derive(Clone, Copy)]
enum Pass {
    /// None has begun. The new records start at this offset.
    Before(Offset),
    /// Takes the keys before the first transaction, and then the outcomes of all transactions.
    Keys,
    /// Takes the keys of the batches that were not aborted, up to a transaction that has no marker.
    Committed,
    /// Marks what the present keys supersede.
    Marks,
    /// The marks have filled their memory, so the scan ends with the present keys.
    Full,
}

/// Finds the records that the batches which are not compacted yet supersede.
pub struct KeyScan {
    format: Option<OpaqueFormat>,
    pub(super) keys: KeyMap,
    pub(super) transactions: Transactions,
    first_transaction: Option<Offset>,
    pass: Pass,
    /// How many more times the keys may be forgotten. A scan takes about as many as without a memory limit.
    refills_left: usize,
    marks_bytes_max: usize,
}

impl KeyScan {
    /// A scan of the keys from offset `new_from` on.
    pub(crate) fn new(format: Option<OpaqueFormat>, keys_max: usize, new_from: Offset) -> KeyScan {
        KeyScan {
            format,
            keys: KeyMap::new(keys_max),
            transactions: Transactions::default(),
            first_transaction: None,
            pass: Pass::Before(new_from),
            refills_left: (KEYS_MAX - 1) / keys_max,
            marks_bytes_max: marks_bytes_max(keys_max),
        }
    }

    /// Begins the next pass, unless the scan is complete. All batches from the returned offset on, also
    /// those that are compacted already, must then go to [`note`](Self::note) in order, until it breaks.
    pub fn next_pass(&mut self) -> Option<Offset> {
        let from;
        (self.pass, from) = match (self.pass, self.first_transaction) {
            (Pass::Before(from), _) => (Pass::Keys, from),
            (Pass::Keys, Some(first)) => (Pass::Committed, first),
            (Pass::Keys | Pass::Committed, _) => {
                self.keys.end().filter(|end| self.transactions.first_open() != Some(*end))?;
                self.refills_left = self.refills_left.checked_sub(1)?;
                (Pass::Marks, Offset(0))
            }
            (Pass::Marks, None) => (Pass::Keys, self.keys.forget_keys()?),
            (Pass::Marks, Some(_)) => (Pass::Committed, self.keys.forget_keys()?),
            (Pass::Full, _) => return None,
        };
        Some(from)
    }

    /// Takes the next batch, and breaks when the pass needs no more.
    ///
    /// # Errors
    /// [`ReadError`] if its records are corrupt.
    pub fn note(&mut self, batch: &BatchView) -> Result<ControlFlow<()>, ReadError> {
        let (format, offset) = (self.format.as_ref().map(OpaqueFormat::records), batch.base_offset());
        match (self.pass, transaction_of(batch, format)) {
            (Pass::Keys, Some(part)) => {
                self.transactions.note(part, offset);
                self.first_transaction.get_or_insert(offset);
            }
            (Pass::Keys, None) if self.first_transaction.is_some() => {}
            (Pass::Committed, _) if self.transactions.first_open() == Some(offset) => {
                self.keys.stop_at(offset);
            }
            (Pass::Committed, Some(part)) if self.transactions.is_aborted(part, offset) => {}
            (Pass::Keys | Pass::Committed, _) => self.keys.note(batch, format)?,
            (Pass::Marks, _) if Some(offset) < self.keys.end() => {
                if self.keys.mark(batch, format)? <= self.marks_bytes_max {
                    return Ok(ControlFlow::Continue(()));
                }
                self.pass = Pass::Full;
            }
            (Pass::Before(_) | Pass::Marks | Pass::Full, _) => {}
        }
        Ok(if self.keys.end().is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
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
            erases_to: Offset(0),
            first_tombstone: Offset(u64::MAX).into(),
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

    /// The offset after the last tombstone that it has dropped, or 0.
    #[must_use]
    pub fn tombstones_end(&self) -> Offset {
        self.rule.tombstones_end.get()
    }

    /// Whether a tombstone may remain before its [`end`](Self::end).
    #[must_use]
    pub fn has_kept_tombstones(&self) -> bool {
        self.rule.first_tombstone.get().min(self.rule.unread_from.get()) < self.end()
    }

    /// The offset before which the remaining tombstones have no value left, if any remains.
    #[must_use]
    pub fn clean_end(&self) -> Option<Offset> {
        let clean_end = self.end().min(self.rule.unread_from.get());
        (self.rule.first_tombstone.get() < clean_end).then_some(clean_end)
    }

    /// Sets what the age of tombstones counts from.
    pub fn set_age_rule(&mut self, rule: AgeRule) {
        self.rule.age = rule;
    }

    /// Removes the tombstones before `end` whatever their age, even if one is the last record.
    pub fn erase_tombstones_before(&mut self, end: Offset) {
        self.rule.erases_to = end;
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

#[cfg(test)]
mod tests;
