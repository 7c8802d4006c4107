//! Reserves space for the next commit group, in a WAL file and in the tail cache.

use thalweg_io::BLOCK;

use crate::append::committer::{Committer, Proof, WalFile};
use crate::append::oversized::request_bytes_max;
use crate::append::pipeline::Pipeline;
use crate::config::GROUP_OVERHEAD;
use crate::ids::WalPosition;
use crate::mailbox::append::AppendError;
use crate::planted::{Planted, planted};
use crate::state::State;

/// Whether the next group has a place in the WAL and in the tail cache.
pub(crate) enum Capacity {
    Reserved,
    /// A file is being prepared or sealed, or readers will soon release a cache chunk.
    Pending,
    /// The first request is too large for the disk or memory that is left.
    Refused(AppendError),
    /// No WAL file is free, and none will be for a while.
    Exhausted(AppendError),
}

/// Whether the active WAL file has room for a group whose first request takes `first` bytes, and for
/// `reserve` bytes after it.
pub(super) fn fits_wal(state: &State, first: u64, reserve: u64) -> bool {
    state.wal.fits(first + GROUP_OVERHEAD + BLOCK as u64 + reserve)
}

fn fits_chunk(state: &State, first: u64) -> bool {
    first + GROUP_OVERHEAD <= state.cache.chunk_bytes() as u64
}

impl Pipeline {
    /// The most bytes of batches the next group may take, `reserve` being left at the end of the file.
    pub(super) fn group_capacity(&self, state: &State, reserve: u64) -> u64 {
        let file = state.wal.active.as_ref().map_or(0, |active| {
            let end = active.position + GROUP_OVERHEAD + 2 * BLOCK as u64 + reserve;
            state.wal.end().saturating_sub(end)
        });
        // No space is reserved for a group's growth, so it gets only what its cache chunk has left.
        let chunk = (state.cache.spare_bytes() as u64).saturating_sub(BLOCK as u64);
        let group = self.unpacked_bytes_max().min(chunk).max(self.config.group.bytes_max.into());
        group.saturating_sub(GROUP_OVERHEAD).min(file)
    }

    /// The size of a full group before compression.
    pub(super) fn unpacked_bytes_max(&self) -> u64 {
        self.compression.unpacked_max(self.config.group.bytes_max.into())
    }

    /// Reserves the tail cache for a group whose first request takes `first` bytes. `waiting` is the size
    /// of all queued requests. False if readers hold every chunk, or a larger group gets no memory.
    pub(super) fn reserve_cache(&self, state: &mut State, first: u64, waiting: u64) -> bool {
        let Some(active) = &state.wal.active else { return false };
        let position = WalPosition::new(active.sequence, active.position, state.wal.stride());
        let bytes = waiting.min(u64::from(self.config.group.bytes_max)).max(first);
        let len = (bytes + GROUP_OVERHEAD + BLOCK as u64).next_multiple_of(BLOCK as u64);
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        let len = if fits_chunk(state, first) { len.min(state.cache.chunk_bytes()) } else { len };
        state.cache.reserve(position, len)
    }
}

impl Committer {
    /// Reserves space for the next group in a WAL file and in the tail cache. `first` is the size of its
    /// first request, and `waiting` is the size of all queued requests.
    pub(crate) fn reserve_capacity(&mut self, first: u64, waiting: u64, reserve: u64) -> Capacity {
        let now_ms = self.core.reactor.wall_ms();
        let core = self.core.clone();
        let mut state = core.state_mut();
        if state.arrivals.front().is_some_and(|first| first.arrival.is_approved_part()) {
            // Its vote has reserved the WAL, and it can't be refused any more.
            let has_cache = self.pipeline.reserve_cache(&mut state, first, waiting);
            return if has_cache { Capacity::Reserved } else { Capacity::Pending };
        }
        let is_oversized =
            !fits_wal(&state, first, reserve) && first > request_bytes_max(state.wal.empty_bytes());
        if !fits_wal(&state, if is_oversized { 0 } else { first }, reserve) {
            if !self.in_flight.is_empty() {
                // A file's first group must be the only one in flight, so wait for the earlier ones.
                return Capacity::Pending;
            }
            let salt = self.core.reactor.random();
            let rolled = state.wal.roll(salt, now_ms);
            self.note_spare(rolled);
            if !rolled {
                return state.capacity_error().map_or(Capacity::Pending, Capacity::Exhausted);
            }
            // The new file may be the last one, of which appends get only a part.
            let reserve = state.arrivals.front().map(|it| self.pipeline.reserve_after(&state, &it.arrival));
            if !is_oversized && !fits_wal(&state, first, reserve.unwrap_or(0)) {
                core.mailbox.wake();
                return Capacity::Pending;
            }
        }
        if is_oversized && let Some(lacking) = self.extend_file(&mut state, first) {
            return lacking;
        }
        match self.pipeline.reserve_cache(&mut state, first, waiting) {
            true => Capacity::Reserved,
            false if fits_chunk(&state, first) => Capacity::Pending,
            false => {
                let reason = format!("the host has no memory for a batch of {first} B").into();
                Capacity::Refused(AppendError::WalFull { shard: state.shard, reason })
            }
        }
    }

    /// Tells maintenance that a spare file was taken, or that a group waits for one.
    pub(super) fn note_spare(&mut self, was_taken: bool) {
        self.core.scheduler.backpressure.set_lacks_spare(!was_taken);
        // Notify once: a group that waits for a file comes here every turn.
        if was_taken || self.wal_file == WalFile::Available {
            self.core.maintain.notify(usize::MAX);
        }
        self.wal_file = if was_taken { WalFile::Available } else { WalFile::Requested };
    }

    /// Rolls to a new WAL file, so that the active one can be sealed.
    pub(super) fn roll_by_age(&mut self) {
        let (salt, now_ms) = (self.core.reactor.random(), self.core.reactor.wall_ms());
        let mut state = self.core.state_mut();
        state.roll_wanted = false;
        let Some(active) = &state.wal.active else { return };
        let is_retiring = state.wal.retiring.contains(&active.number);
        if is_retiring && active.position == 0 {
            // Recovery would miss a file of the sequence that has no header. A marker gives it one.
            self.proof = Proof::Missing;
            return;
        }
        // A file that holds no batches is not worth rolling.
        let due = active.batch_bytes > 0 || is_retiring;
        if active.is_old(now_ms, self.core.config.segment.seal_age_max_ms) && !active.is_resized {
            // The load has not filled this file in time, so it needs no longer one.
            state.wal.growth.written = 0;
        }
        // If no spare is ready, maintenance requests the roll again later. Waking it now would busy-loop.
        if due && (state.wal.roll(salt, now_ms) || planted(Planted::RollRetriedAtOnce)) {
            self.core.scheduler.backpressure.set_lacks_spare(false);
            self.core.maintain.notify(usize::MAX);
        }
    }
}
