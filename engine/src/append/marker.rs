//! Idle markers: empty commit groups that prove the group before them durable.

use std::rc::Rc;

use thalweg_io::BLOCK;

use crate::append::committer::{Committer, Proof};
use crate::append::formed::{InFlight, Writer};
use crate::ids::{GroupNumber, WalPosition};
use crate::planted::{Planted, planted};
use crate::state::Core;

impl Committer {
    /// Whether nothing shows yet that the last group was durable.
    pub(crate) fn needs_marker(&self) -> bool {
        self.proof == Proof::Missing && !planted(Planted::IdleMarkerSkipped)
    }

    /// Writes a marker once the shard has been idle for a while: it proves that the last group was
    /// durable, so that damage to it can be told from a torn write.
    pub(crate) fn mark_if_idle(&mut self) -> bool {
        let idle = self.core.reactor.now().since(self.last_durable);
        let due = idle >= u64::from(self.core.config.wal.witness_after_us) * 1000;
        if !self.needs_marker() || !due || !self.in_flight.is_empty() {
            return false;
        }
        let marked = self.write_marker();
        if !marked {
            self.proof = Proof::Recorded;
            // Unlike a marker, the manifest's word stays where a joint append is cut off, and all behind it.
            if self.durable.is_empty() {
                self.record_durable();
            }
        }
        marked
    }

    /// Sends a marker, if there is a file to write it to.
    fn write_marker(&mut self) -> bool {
        let core = self.core.clone();
        {
            let mut state = core.state_mut();
            let state = &mut *state;
            let wal = &state.wal;
            // Every group leaves one block for the marker behind it. A fresh file has room for its
            // header too.
            let place = wal.active.as_ref().and_then(|active| {
                let len = if active.position == 0 { 2 * BLOCK } else { BLOCK };
                let fits = active.position + len as u64 <= wal.file_bytes;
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

    /// Writes a marker and waits until it is durable: what recovery cut off is then on record. Returns
    /// whether there was room for it; if not, the manifest says which groups were not cut off.
    ///
    /// # Errors
    /// The host's. The shard must not go on: the marker has a number, and is not there.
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

    /// Has the manifest say how far the log is durable now.
    fn record_durable(&self) {
        self.record_end(async |core, durable| core.record_durable(durable).await);
    }

    /// Has the manifest say that the log ends here, until it is opened again.
    pub(crate) fn record_close(&self) {
        self.record_end(async |core, last| core.record_close(last).await);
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
