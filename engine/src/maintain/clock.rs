//! Gives a shard its clock, and keeps what the [guard](ClockGuard) believes in a small file.

use thalweg_io::Clock;

use crate::clock::{Belief, ClockGuard};
use crate::ids::FileNumber;
use crate::maintain::schedule::read_block;
use crate::maintain::space::Space;
use crate::state::{Core, State};

pub(crate) const CLOCK_NAME: &str = "CLOCK";

/// Keeps the file up to date. A log in which no record expires by age needs none until its clock jumps.
#[derive(Default)]
pub(crate) struct ClockFile {
    /// The last belief that was read or written, even if that write failed.
    stored: Option<Belief>,
}

impl ClockFile {
    /// Starts the shard's clock. It must precede the first append, whose time could mislead the next start.
    pub(crate) async fn open(core: &Core) -> ClockFile {
        let mut file = ClockFile::default();
        if let Some(shared) = &core.config.clock {
            core.mailbox.clock_guard.get_or_init(|| shared.clone());
            return file;
        }
        let has_partitions = core.state().partitions.len() > 0 || keeps_time_for_others(core);
        if has_partitions {
            file.stored = read_block(core, CLOCK_NAME).await.and_then(|bytes| Belief::decode(&bytes));
        }
        let guard = core
            .mailbox
            .clock_guard
            .get_or_init(|| ClockGuard::of_shard(core.reactor.now(), core.reactor.wall_ms()));
        if has_partitions {
            guard.resume(file.stored.unwrap_or_else(|| Belief::new(last_write_ms(&core.state()))));
            file.store_if(core, |_, _| true).await;
        }
        file
    }

    pub(super) async fn store_changes(&mut self, core: &Core) {
        tick_clock(core);
        self.store_if(core, Belief::outdates).await;
    }

    async fn store_if(&mut self, core: &Core, is_due: fn(&Belief, &Belief) -> bool) {
        let Some(belief) = own_guard(core).map(ClockGuard::belief) else { return };
        let is_wanted = match &self.stored {
            Some(stored) => is_due(&belief, stored),
            None if belief.has_seen_jump() => true,
            None => core.state().partitions.may_expire_by_age() || keeps_time_for_others(core),
        };
        if is_wanted && core.state().halt_error().is_none() {
            self.stored = Some(belief);
            // An older time only delays expiry after the next start.
            let _ = core.scheduler.write_file(core.dir.join(CLOCK_NAME), &belief.encode()).await;
        }
    }
}

/// The guard that this shard checks and stores, unless a broker does that.
fn own_guard(core: &Core) -> Option<&ClockGuard> {
    core.mailbox.clock_guard.get().filter(|guard| !guard.is_shared())
}

/// Tiered storage expires the records of all shards by the first one's clock. A young log has no time to
/// doubt.
fn keeps_time_for_others(core: &Core) -> bool {
    let age_ms = core.reactor.wall_ms().saturating_sub(core.state().created_ms);
    core.shard.0 == 0 && core.shards > 1 && age_ms > Clock::DOWNTIME_MS_MAX
}

/// When a shard without the file was last in use, as far as its other files tell.
fn last_write_ms(state: &State) -> i64 {
    let in_wal = state.wal.full.iter().chain(&state.wal.active).map(|file| file.since_ms);
    let sealed = state.segments.range(FileNumber(0)).map(|segment| segment.created_ms);
    in_wal.chain(sealed).max().unwrap_or(state.created_ms)
}

/// Lets the guard compare the host's clock with the monotonic one.
pub(super) fn tick_clock(core: &Core) {
    if let Some(guard) = own_guard(core) {
        guard.tick(core.reactor.now(), core.reactor.wall_ms(), || Space::measure(core).is_short);
    }
}
