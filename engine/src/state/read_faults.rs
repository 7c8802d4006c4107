//! Marks, counts and logs the files that fail to be read.

use std::fmt::Display;

use crate::ids::FileNumber;
use crate::mailbox::query::DamagedSegment;
use crate::segment::{Attempts, Origin, ReadFault, Verdict};
use crate::state::{Core, State};

/// A shard logs a passing fault at most this often, µs.
const LOG_EVERY_US: u64 = 10_000_000;

/// Whether a segment or a WAL file is known to be corrupt.
fn is_marked(state: &State, file: FileNumber) -> bool {
    state.segments.get(file).is_some_and(|segment| segment.is_corrupt)
        || state.wal.corrupt_files().any(|number| number == file)
}

/// Decides what follows from a failed read of `file`, and reports it if it is a passing fault.
pub(crate) fn judge(core: &Core, attempts: &mut Attempts, file: FileNumber, fault: &ReadFault) -> Verdict {
    let verdict = attempts.failed(fault.origin, is_marked(&core.state(), file), core.reactor.now());
    if fault.origin == Origin::Host {
        // The shard itself may hold the descriptors or the memory that the read lacks.
        core.files.close_idle();
    }
    // Only a later read shows whether wrong bytes were a passing fault.
    if verdict != Verdict::Corrupt && fault.origin != Origin::Data {
        report_passing(core, &format_args!("{}, {fault}", core.path(file).display()));
    }
    verdict
}

/// Reports that a read has succeeded after `attempts`.
pub(crate) fn report_success(core: &Core, attempts: &Attempts) {
    // A reader beside a writer also gets wrong bytes when the records have moved.
    if attempts.has_misread() && !core.is_read_only {
        report_passing(core, &"the device returned wrong data once, and the right data the next time");
    }
}

fn report_passing(core: &Core, error: &dyn Display) {
    let (now, metrics) = (core.reactor.now(), &mut *core.metrics.borrow_mut());
    metrics.read_errors += 1;
    if metrics.read_error_logged_at.is_none_or(|at| now >= at.plus_us(LOG_EVERY_US)) {
        metrics.read_error_logged_at = Some(now);
        tracing::warn!(shard = core.shard.0, %error, total = metrics.read_errors, "a read failed; retrying");
    }
}

/// Marks a segment or a WAL file, which starts its repair. It is counted and logged the first time.
pub(crate) fn mark_corrupt(core: &Core, file: FileNumber, fault: ReadFault) -> DamagedSegment {
    let damaged = DamagedSegment { shard: core.shard, file, flaw: fault.into() };
    let state = &mut *core.state_mut();
    if is_marked(state, file) {
        return damaged;
    }
    if state.segments.get(file).is_some() {
        state.segments.update(file, |segment| segment.is_corrupt = true);
    } else {
        let files = state.wal.full.iter_mut().chain(&mut state.wal.active);
        files.filter(|it| it.number == file).for_each(|it| it.is_corrupt = true);
    }
    if is_marked(state, file) {
        core.metrics.borrow_mut().corruptions += 1;
        match core.is_read_only || state.segments.get(file).is_none() {
            true => tracing::error!(error = %damaged, "a file of the log is corrupt"),
            false => {
                tracing::error!(error = %damaged, "a segment is corrupt; repairing it if there is a copy")
            }
        }
        core.maintain.notify(usize::MAX);
    }
    damaged
}
