//! What a request changes in a partition's settings, and what the partition remembers of it: pure decisions.
//!
//! What is stated is applied, and what is omitted stays. `configure` always applies it. An opening applies a
//! value only if it differs from the one that the program last stated, which the partition stores. So a
//! restart does not undo an operator's `configure`.
//!
//! Releases before 0.3.0 ignored a stated value that keeps less, and programs may still state such values.
//! Each setting of their partitions is therefore *protected*: its first statement is stored, but is not
//! applied if it keeps less. The same holds after a recovery, which loses the program's last statement.
//!
//! A local partition for which nobody has stated `tiered` is *undecided* in a log with a store.

use std::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::config::request::{COUNT, RETENTION, SETTINGS, TIERED};
use crate::config::{PartitionConfig, PartitionSettings, Retention};

/// How many settings the statements of release 0.2.0 have.
pub(super) const COUNT_0_2_0: usize = 7;
/// One bit for each setting.
pub(super) const ALL: u16 = (1 << COUNT) - 1;
/// Stands for the last value of `tiered` if only `configure` has stated one. It differs from both values, so
/// an opening applies either, also in release 0.3.0.
const CONFIGURED: u64 = 2;

/// The values that a program has stated for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Statement {
    /// The settings that are still protected, one bit for each.
    pub(super) protected: u16,
    /// The settings that have a value, one bit for each.
    known: u16,
    numbers: [u64; COUNT],
}

/// That of a partition whose program's statements are unknown.
impl Default for Statement {
    fn default() -> Statement {
        Statement { protected: ALL, known: 0, numbers: [0; COUNT] }
    }
}

impl Statement {
    /// An empty one that protects these settings.
    pub(super) fn protecting(protected: u16) -> Statement {
        Statement { protected, ..Statement::default() }
    }

    /// Whether the program has made one since release 0.3.0. Otherwise any values are from release 0.2.0.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.protected != ALL
    }

    /// The value of a setting, by its place in the stored order.
    #[must_use]
    pub fn get(&self, at: usize) -> Option<u64> {
        (self.known & 1 << at != 0).then(|| self.numbers[at])
    }

    pub(super) fn set(&mut self, at: usize, number: u64) {
        self.known |= 1 << at;
        self.numbers[at] = number;
    }

    /// Makes the next opening apply the setting, whatever its value.
    fn forget(&mut self, at: usize) {
        self.protected &= !(1 << at);
        self.known &= !(1 << at);
        self.numbers[at] = 0;
    }

    /// As release 0.2.0 would have stored it.
    #[must_use]
    pub fn of_release_0_2_0(&self) -> Statement {
        let mut former = Statement::default();
        for at in 0..COUNT_0_2_0 {
            if let Some(number) = self.get(at) {
                former.set(at, number);
            }
        }
        former
    }
}

/// A request to change the settings of a partition.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SettingsChange {
    /// From `configure`.
    Configure(PartitionConfig),
    /// From a program that opens the partition.
    Open(PartitionConfig),
    /// From a takeover: the values that the store has.
    Recover(PartitionSettings),
    /// From a takeover whose store lacks the partition. It becomes undecided, with this `retention`.
    MakeUndecided(Retention),
    /// The log has given its store up. The partition becomes local, with its `store_retention` as
    /// `retention`.
    GiveUp,
    /// A log that may have given a store up gets another. It has the former `retention` if the partition is
    /// known to have been tiered.
    Resume(Option<Retention>),
}

impl SettingsChange {
    pub(crate) fn states_tiered(&self) -> bool {
        match self {
            SettingsChange::Configure(config) | SettingsChange::Open(config) => config.states_tiered(),
            _ => false,
        }
    }

    /// Whether it comes from a program, and not from a change of the store or of its owner.
    pub(crate) fn is_programs(&self) -> bool {
        matches!(self, SettingsChange::Configure(_) | SettingsChange::Open(_))
    }
}

/// A partition's settings as the WAL and the manifest store them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoredSettings {
    /// The values in force.
    pub values: PartitionSettings,
    /// What the program last stated.
    pub statement: Statement,
}

impl Deref for StoredSettings {
    type Target = PartitionSettings;

    fn deref(&self) -> &PartitionSettings {
        &self.values
    }
}

/// The values without a statement.
impl From<PartitionSettings> for StoredSettings {
    fn from(values: PartitionSettings) -> StoredSettings {
        StoredSettings { values, statement: Statement::default() }
    }
}

impl StoredSettings {
    /// The settings of a partition that is created with `config`.
    #[must_use]
    pub fn created(config: PartitionConfig) -> StoredSettings {
        StoredSettings::blank().after(&SettingsChange::Open(config))
    }

    fn blank() -> StoredSettings {
        StoredSettings { values: PartitionSettings::default(), statement: Statement::protecting(0) }
    }

    /// As [`created`](Self::created), in a log with a store. None if `config` must state `tiered`.
    pub(crate) fn created_with_store(config: PartitionConfig) -> Option<StoredSettings> {
        let mut tiered = StoredSettings::blank();
        tiered.values.tiered = true;
        let created = tiered.after(&SettingsChange::Open(config));
        (!tiered.must_state_tiered(&created)).then_some(created)
    }

    /// The settings of a partition that is recovered from a store, which has only the values.
    pub(crate) fn recovered(values: PartitionSettings) -> StoredSettings {
        let recovered = StoredSettings::from(values);
        if values.tiered {
            return recovered;
        }
        // The store has the partition, so it was tiered until someone stated otherwise.
        recovered.after(&SettingsChange::Configure(PartitionConfig::default().with_tiered(false)))
    }

    fn has_stated_tiered(&self) -> bool {
        self.statement.get(TIERED).is_some()
    }

    /// Whether it is local only because nobody has stated `tiered`.
    pub(crate) fn is_undecided(&self) -> bool {
        !self.tiered && !self.has_stated_tiered()
    }

    /// Whether a change to `next` in a log with a store leaves open if `retention` frees the disk or deletes
    /// records.
    pub(crate) fn must_state_tiered(&self, next: &StoredSettings) -> bool {
        if next.has_stated_tiered() {
            return false;
        }
        let is_shorter = RETENTION.iter().any(|at| SETTINGS[*at].keeps_less(next, self));
        let unlimited = Retention::default();
        // A tiered partition loses no record, so only its first retention may be meant to delete. With a
        // `store_retention`, it clearly is not.
        let is_clear = self.tiered && (self.retention != unlimited || next.store_retention != unlimited);
        is_shorter && !is_clear
    }

    /// The settings after a change.
    pub(crate) fn after(mut self, change: &SettingsChange) -> StoredSettings {
        match change {
            SettingsChange::Configure(config) => self.configure(config),
            SettingsChange::Open(config) => self.open(config),
            SettingsChange::Recover(values) => self = StoredSettings::recovered(*values),
            SettingsChange::MakeUndecided(retention) => self.make_undecided(*retention),
            SettingsChange::GiveUp => self.give_up(),
            SettingsChange::Resume(retention) => self.resume(*retention),
        }
        self
    }

    fn configure(&mut self, config: &PartitionConfig) {
        for (_, setting) in config.stated() {
            (setting.apply)(config, &mut self.values);
        }
        if config.states_tiered() && !self.has_stated_tiered() {
            self.statement.set(TIERED, CONFIGURED);
        }
    }

    fn open(&mut self, config: &PartitionConfig) {
        let stated = PartitionSettings::from(*config);
        // The partition was made local behind the program's back, as when its store was given up.
        let has_stated_true = self.statement.get(TIERED) == Some(1);
        let means_tiered = match config.states_tiered() {
            true => stated.tiered && has_stated_true,
            false => has_stated_true || stated.store_retention != Retention::default(),
        };
        let expects_store = means_tiered && !self.tiered;
        for (at, setting) in config.stated() {
            if expects_store && RETENTION.contains(&at) && setting.keeps_less(&stated, &self.values) {
                // It is meant to free the disk, and would delete records.
                continue;
            }
            let number = (setting.number)(&stated);
            let is_protected = self.statement.protected & 1 << at != 0;
            let is_withheld = is_protected && setting.keeps_less(&stated, &self.values);
            if self.statement.get(at) != Some(number) && !is_withheld {
                (setting.apply)(config, &mut self.values);
            }
            self.statement.set(at, number);
            self.statement.protected &= !(1 << at);
        }
    }

    fn give_up(&mut self) {
        self.values.tiered = false;
        self.values.retention = self.store_retention;
        if self.statement.get(TIERED) == Some(CONFIGURED) {
            // So that `resume` can tell whether `configure` has opted out since.
            self.statement.forget(TIERED);
        }
    }

    fn resume(&mut self, former: Option<Retention>) {
        match (self.statement.get(TIERED), former) {
            (None | Some(1), Some(retention)) => {
                self.values.tiered = true;
                self.values.retention = retention;
            }
            // A backup does not say which partitions were given up, so the program states `tiered` again.
            (Some(1), None) => self.make_undecided(self.retention),
            _ => {}
        }
    }

    fn make_undecided(&mut self, retention: Retention) {
        self.values.tiered = false;
        self.values.retention = retention;
        // The other statements stay. Applying those again could undo an operator's change, and delete
        // records.
        for at in RETENTION.into_iter().chain([TIERED]) {
            self.statement.forget(at);
        }
    }
}

#[cfg(test)]
mod tests;
