//! The calls of a partition that tiered storage, the broker and the bindings need.

use std::ops::Range;
use std::sync::Arc;

use crate::api::archive::probe;
use crate::api::fetching::{FetchKind, FetchOptions, Fetching};
use crate::api::partition::Partition;
use crate::api::ticket::Ticket;
use crate::config::stated::SettingsChange;
use crate::config::{PartitionConfig, PartitionSettings, Retention};
use crate::ids::{Offset, PartitionId};
use crate::mailbox::fetch::FetchError;
use crate::mailbox::query::{PartitionInfo, QueryRequest};
use crate::mailbox::remote::{RemoteLog, RemoteRange};
use crate::mailbox::request::{ControlError, Requester, TrimKind};
use crate::mailbox::slot::block_on;
use crate::record::DerivedState;
use crate::wal::control::Control;

/// The internal methods of a [`Partition`].
pub trait PartitionExt {
    /// As [`fetch`](Partition::fetch), but `bytes_max` also limits the first batch, so that a server can
    /// reserve memory before it reads. With a limit of 0 it only reports the size, which it takes from an
    /// index.
    ///
    /// # Errors
    /// Also [`FetchError::TooLarge`](crate::FetchError::TooLarge), with the limit that a retry needs.
    fn fetch_within(&self, from: Offset, options: FetchOptions) -> Fetching;

    /// Registers that `remote` durably holds `range` of the partition. Retention may then drop those
    /// records from disk if the partition is `tiered`, and fetches that begin there go to `remote`. Call
    /// it after every open, and whenever the range changes. Resolves to the first offset on disk; none if
    /// the partition was deleted or the engine is closed.
    fn set_remote_range(&self, range: Range<Offset>, remote: Arc<dyn RemoteLog>) -> Ticket<Option<Offset>>;

    /// Durably raises [`PartitionInfo::tombstones_end`]. Tiered storage awaits it before it drops tombstones.
    /// Resolves to none if the engine is closed.
    fn record_dropped_tombstones(&self, end: Offset) -> Ticket<Option<Result<(), String>>>;

    /// The first offset on disk or in tiered storage, for the partition that `info` describes.
    ///
    /// # Errors
    /// [`FetchError::NotOnDisk`] if the log was opened without its store, and the failures of the store.
    fn first_offset(&self, info: &PartitionInfo) -> Result<Offset, FetchError>;

    /// What [`open_or_create`](crate::Log::open_or_create) does with an existing partition.
    fn restate(&self, config: PartitionConfig) -> Ticket<Result<PartitionId, ControlError>>;

    /// Makes a tiered partition local and undecided, with this `retention`, in one durable change. The
    /// program's next opening applies its `tiered` and `retention` again. The `store_retention` stays,
    /// without effect until the partition is tiered. Only call it if the store lacks the partition. A guest
    /// cannot.
    fn make_undecided(&self, retention: Retention) -> Ticket<Result<PartitionId, ControlError>>;

    /// Makes a tiered partition local, with its `store_retention` as its `retention`. This states nothing.
    fn give_up_tiering(&self) -> Ticket<Result<PartitionId, ControlError>>;

    /// Undoes that for a new store, with the `former` retention, unless the program has opted out since.
    /// Without one, a local partition whose program states `tiered` becomes undecided until its next opening.
    fn resume_tiering(&self, former: Option<Retention>) -> Ticket<Result<PartitionId, ControlError>>;

    /// Replaces all settings with those that the store has, for a takeover. As after a recovery, the next
    /// statement of each is not applied if it keeps less.
    fn recover_settings(&self, settings: PartitionSettings) -> Ticket<Result<PartitionId, ControlError>>;

    /// As [`begin_at`](Partition::begin_at), for a takeover: the directory need not own its store yet.
    fn recover_start(&self, start: Offset) -> Ticket<Result<PartitionId, ControlError>>;

    /// Resolves once each earlier append is durable or refused. Unlike a flush, it reports no loss.
    fn settle(&self) -> impl Future<Output = ()> + Send;

    /// Whether its engine [owns a tier](crate::internal::own_tier).
    #[must_use]
    fn has_store(&self) -> bool;

    /// Passes all later changes of the partition to `state`, until the engine closes. Resolves as
    /// [`derived_state`](Self::derived_state) does.
    fn set_derived_state(&self, state: Arc<dyn DerivedState>) -> Ticket<Option<Arc<dyn DerivedState>>>;

    /// The state that was set; none if the partition was deleted or the engine is closed.
    fn derived_state(&self) -> Ticket<Option<Arc<dyn DerivedState>>>;

    /// As [`Replica::fetch`](crate::Replica::fetch), whether or not the partition is a replica.
    fn fetch_uncommitted(&self, from: Offset, options: FetchOptions) -> Fetching;

    /// As [`trim_local`](Partition::trim_local), once the derived state has a snapshot that covers the
    /// records.
    ///
    /// # Errors
    /// [`ControlError::StateNotSaved`], and those of `trim_local`.
    fn save_and_trim(
        &self,
        log_start: Offset,
    ) -> impl Future<Output = Result<PartitionId, ControlError>> + Send;
}

impl PartitionExt for Partition {
    fn fetch_within(&self, from: Offset, options: FetchOptions) -> Fetching {
        Fetching::new(self.id, self.link.clone(), from, options, FetchKind::Strict)
    }

    fn set_remote_range(&self, range: Range<Offset>, remote: Arc<dyn RemoteLog>) -> Ticket<Option<Offset>> {
        let (size, newest_ms) = (remote.stored_size(self.id), remote.newest_ms(self.id));
        let remote_range = RemoteRange { range, size, newest_ms, by: remote };
        Ticket::query(&self.link.mailbox, |slot| QueryRequest::RemoteRange(self.id, remote_range, slot))
    }

    fn first_offset(&self, info: &PartitionInfo) -> Result<Offset, FetchError> {
        let probed = if info.local_start > Offset(0) { block_on(probe(&self.link, info))? } else { None };
        Ok(probed.map_or(info.log_start, |found| found.log_start.min(info.local_start)))
    }

    fn record_dropped_tombstones(&self, end: Offset) -> Ticket<Option<Result<(), String>>> {
        Ticket::query(&self.link.mailbox, |slot| QueryRequest::TombstonesDropped(self.id, end, slot))
    }

    fn give_up_tiering(&self) -> Ticket<Result<PartitionId, ControlError>> {
        self.link.configure(self.id, SettingsChange::GiveUp)
    }

    fn resume_tiering(&self, former: Option<Retention>) -> Ticket<Result<PartitionId, ControlError>> {
        self.link.configure(self.id, SettingsChange::Resume(former))
    }

    fn recover_settings(&self, settings: PartitionSettings) -> Ticket<Result<PartitionId, ControlError>> {
        self.link.configure(self.id, SettingsChange::Recover(settings))
    }

    fn recover_start(&self, start: Offset) -> Ticket<Result<PartitionId, ControlError>> {
        let control = Control::Trim { partition: self.id, log_start: start };
        self.link.send_control(control, TrimKind::Begin, Requester::Takeover, None)
    }

    async fn settle(&self) {
        drop(self.earlier_appends().await);
    }

    fn restate(&self, config: PartitionConfig) -> Ticket<Result<PartitionId, ControlError>> {
        let checked = match self.check_shard(&config) {
            // A recovery has chosen the shard, and the program must still start.
            Err(error) if self.has_store() => {
                tracing::warn!(partition = self.name(), "{error}");
                Ok(())
            }
            checked => checked,
        };
        if checked.is_err() || config.states_nothing() {
            return Ticket::ready(checked.map(|()| self.id));
        }
        let stated = Box::new(config);
        Ticket::query(&self.link.mailbox, |slot| QueryRequest::Restate(self.id, stated, slot))
    }

    fn make_undecided(&self, retention: Retention) -> Ticket<Result<PartitionId, ControlError>> {
        self.link.configure(self.id, SettingsChange::MakeUndecided(retention))
    }

    fn has_store(&self) -> bool {
        self.link.mailbox.gate.get().is_some()
    }

    fn set_derived_state(&self, state: Arc<dyn DerivedState>) -> Ticket<Option<Arc<dyn DerivedState>>> {
        Ticket::query(&self.link.mailbox, |slot| QueryRequest::Derived(self.id, Some(state), slot))
    }

    fn derived_state(&self) -> Ticket<Option<Arc<dyn DerivedState>>> {
        Ticket::query(&self.link.mailbox, |slot| QueryRequest::Derived(self.id, None, slot))
    }

    fn fetch_uncommitted(&self, from: Offset, options: FetchOptions) -> Fetching {
        Fetching::new(self.id, self.link.clone(), from, options, FetchKind::PastWatermark)
    }

    async fn save_and_trim(&self, log_start: Offset) -> Result<PartitionId, ControlError> {
        if let Some(state) = self.derived_state().await
            && !state.save(log_start).await
        {
            return Err(ControlError::StateNotSaved(self.id));
        }
        self.trim_local(log_start).await
    }
}
