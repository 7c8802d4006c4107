//! Purges the copies of records that are outside the WAL and the segments: the leftovers of a crash in
//! quarantine, and the shared tail. Nothing tracks which records they hold, so they leave by their age.

use std::io;

use thalweg_io::shared::RingWriter;
use thalweg_io::{Nanos, Op};

use crate::state::{Core, Leftover};

/// The most bytes of the shared tail that are erased between two turns of the shard.
const ERASE_STEP_BYTES: u64 = 256 << 10;

/// A leftover may hold records that have already waited for most of the purge time.
fn period_ms(core: &Core) -> u64 {
    core.mailbox.maintenance().purge_within_ms / 4
}

/// Removes the leftovers that have been in quarantine for a period. Their names have the time, so a log that
/// is only ever open briefly removes them too. An erasure removes all of them.
pub(super) async fn purge_quarantine(core: &Core) {
    let (now_ms, period_ms) =
        (core.reactor.wall_ms(), if core.state().erasure.is_running { 0 } else { period_ms(core) });
    // The clock may have been set back.
    let is_due = |file: &mut Leftover| now_ms.abs_diff(file.since_ms) >= period_ms;
    let due: Vec<_> = core.state_mut().quarantined.extract_if(.., is_due).collect();
    for Leftover { path, .. } in due {
        match core.reactor.run(Op::Remove { path: path.clone() }).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(file = %path.display(), %error, "could not remove a leftover; will retry");
                core.state_mut().quarantined.push(Leftover { path, since_ms: now_ms });
            }
            _ => tracing::info!(file = %path.display(), "removed the leftover of a crash"),
        }
    }
}

/// Erases what was committed to the shared tail more than a period ago. A reader that is so far behind
/// continues in the files, as after any overwrite. A busy log has overwritten those bytes anyway.
#[derive(Default)]
pub(super) struct TailPurge {
    /// The ring's committed position at `marked_at`.
    mark: u64,
    marked_at: Nanos,
}

impl TailPurge {
    pub(super) async fn step(&mut self, core: &Core) {
        let now = core.reactor.now();
        if now.since(self.marked_at) / 1_000_000 < period_ms(core) {
            return;
        }
        erase_tail(core, self.mark).await;
        (self.mark, self.marked_at) = (core.state().shared.as_ref().map_or(0, RingWriter::committed), now);
    }
}

/// Erases the shared tail before `mark`, a position that is committed.
pub(super) async fn erase_tail(core: &Core, mark: u64) {
    let erase = |ring: &mut RingWriter| ring.erase_before(mark, ERASE_STEP_BYTES);
    while !core.is_stopping() && !core.state_mut().shared.as_mut().is_none_or(erase) {
        core.reactor.yield_now().await;
    }
}
