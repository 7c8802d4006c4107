//! Idle markers: empty commit groups that prove the group before them durable.

use std::rc::Rc;

use thalweg_io::BLOCK;

use crate::append::committer::{Committer, Proof};
use crate::append::formed::{InFlight, Writer};
use crate::ids::{GroupNumber, WalPosition};
use crate::maintain::shrink::shrink_wal;
use crate::planted::{Planted, planted};
use crate::state::Core;

impl Committer {
    /// Whether the last group still lacks a proof that it was durable.
    pub(crate) fn needs_marker(&self) -> bool {
        self.proof == Proof::Missing && !planted(Planted::IdleMarkerSkipped)
    }

    /// Writes a marker once the shard has been idle for a while. The marker proves that the last group was
    /// durable, so that recovery can tell corruption of that group from a torn write.
    pub(crate) fn mark_if_idle(&mut self) -> bool {
        let idle = self.core.reactor.now().since(self.last_durable);
        let due = idle >= u64::from(self.core.config.wal.idle_marker_delay_us) * 1000;
        if !self.needs_marker() || !due || !self.in_flight.is_empty() {
            return false;
        }
        let marked = self.write_marker();
        if !marked {
            self.proof = Proof::Recorded;
            // A manifest entry, unlike a marker, would outlast the truncation of an undecided atomic append.
            if self.durable.is_empty() {
                self.record_durable();
            }
        }
        marked
    }

    /// Starts the write of a marker. Returns false if there is no space for it.
    fn write_marker(&mut self) -> bool {
        let core = self.core.clone();
        {
            let mut state = core.state_mut();
            let state = &mut *state;
            let wal = &state.wal;
            // Every group leaves one block for the marker after it. In a fresh file, the marker also needs a
            // block for the file's header.
            let place = wal.active.as_ref().and_then(|active| {
                let len = if active.position == 0 { 2 * BLOCK } else { BLOCK };
                let fits = active.position + len as u64 <= wal.end();
                let position = WalPosition::new(active.sequence, active.position, wal.stride());
                fits.then_some((position, len))
            });
            if !place.is_some_and(|(position, len)| state.cache.reserve(position, len)) {
                return false;
            }
        }
        let mut formed = self.pipeline.formed_pool.pop().unwrap_or_default();
        formed.marker = true;
        self.write_group(formed);
        true
    }

    /// Records recovery's truncation by writing a marker, and waits until that is durable. Returns whether
    /// there was space for the marker. If not, the manifest records which groups were kept.
    ///
    /// # Errors
    /// An I/O error. The shard must then stop, because the marker has used a group number and is not stored.
    pub(crate) async fn record_truncation(&mut self) -> std::io::Result<bool> {
        self.write_marker();
        let Some(InFlight { writer: Writer::Shard(pending), formed }) = self.in_flight.pop_front() else {
            let durable = self.core.state().wal.durable;
            self.core.record_durable(durable).await;
            self.proof = Proof::Recorded;
            return Ok(false);
        };
        pending.await.result?;
        self.flushed(formed);
        self.publish_decided();
        Ok(true)
    }

    /// Records the last durable group in the manifest.
    fn record_durable(&self) {
        self.record_end(async |core, durable| core.record_durable(durable).await);
    }

    /// Shrinks the WAL, and records in the manifest that the log ends here, until it is opened again.
    pub(crate) fn record_close(&self) {
        self.record_end(async |core, last| {
            shrink_wal(core).await;
            core.record_close(last).await;
        });
    }

    fn record_end(&self, record: impl AsyncFnOnce(&Rc<Core>, GroupNumber) + 'static) {
        let core = self.core.clone();
        let durable = core.state().wal.durable;
        core.maintenance_tasks.set(core.maintenance_tasks.get() + 1);
        self.core.reactor.spawn(async move {
            record(&core, durable).await;
            core.task_ended();
        });
    }
}
