//! Step 4: wait at the end until there is more.

use std::rc::Rc;

use thalweg_io::Backend;

use crate::append::group::Placed;
use crate::ids::PartitionId;
use crate::mailbox::fetch::{FetchError, FetchRequest, Found, ReadLevel};
use crate::planted::{Planted, planted};
use crate::read::locate::visible_end;
use crate::state::Core;

impl<B: Backend> Core<B> {
    /// Tells a reader from `Latest` where it starts. Every append made before it has its offsets by now, and
    /// none made after it.
    pub(crate) fn answer_latest(&self, request: &FetchRequest) {
        let state = self.state();
        let found = state.partitions.get(request.partition).map(|partition| Found {
            // Earlier appends may not be visible yet, and a fetch beyond the visible end is refused.
            next: visible_end(partition, request.level),
            log_start: partition.log_start,
            end: partition.log_end,
            ..Found::default()
        });
        drop(state);
        request.slot.fill(found.ok_or(FetchError::NoSuchPartition(request.partition)));
    }

    /// Keeps a fetch until its partition has more records.
    pub(crate) fn wait_at_end(&self, request: FetchRequest) {
        let mut state = self.state_mut();
        if let Some(error) = state.halt_error() {
            drop(state);
            return request.refuse(&error);
        }
        if state.waiting_count >= self.config.read.waiting_max as usize {
            state.forget_unwanted();
        }
        if state.waiting_count >= self.config.read.waiting_max as usize {
            drop(state);
            return request.slot.fill(Err(FetchError::TooManyWaiting(self.shard)));
        }
        let list = state.waiting.entry(request.partition).or_default();
        let before = list.len();
        if list.len() == list.capacity() {
            list.retain(FetchRequest::is_wanted);
        }
        list.push(request);
        let now = list.len();
        state.waiting_count = state.waiting_count + now - before;
    }

    /// Looks again for everybody who waits at the end of `partition`.
    pub(crate) fn wake_readers(self: &Rc<Self>, partition: PartitionId) {
        let waiting = {
            let mut state = self.state_mut();
            if state.waiting_count == 0 || planted(Planted::WaitingReadersForgotten) {
                return;
            }
            let Some(waiting) = state.waiting.remove(&partition) else { return };
            state.waiting_count -= waiting.len();
            waiting
        };
        waiting.into_iter().for_each(|request| _ = self.fetch(request));
    }
}

impl crate::state::State {
    /// Takes those who wait for these batches and don't want to wait until they are durable.
    pub(crate) fn take_early_readers(&mut self, placed: &[Placed]) -> Vec<FetchRequest> {
        let mut early = Vec::new();
        for placed in placed.iter().filter(|_| self.waiting_count > 0) {
            let Some(waiting) = self.waiting.get_mut(&placed.partition) else { continue };
            early.extend(waiting.extract_if(.., |request| request.level == ReadLevel::Accepted));
            if waiting.is_empty() {
                self.waiting.remove(&placed.partition);
            }
        }
        self.waiting_count -= early.len();
        early
    }

    /// Drops fetches whose readers are gone.
    fn forget_unwanted(&mut self) {
        self.waiting.retain(|_, list| {
            list.retain(FetchRequest::is_wanted);
            !list.is_empty()
        });
        self.waiting_count = self.waiting.values().map(Vec::len).sum();
    }
}
