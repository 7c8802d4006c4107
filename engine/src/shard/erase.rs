//! Serves [`Log::erase`](crate::Log::erase). The task that rewrites segments does the work. This one only
//! watches it, so that it can respond even if the disk hangs.

use std::rc::Rc;
use std::sync::Arc;

use crate::append::watchdog::{IoStatus, Watchdog, Watched};
use crate::mailbox::append::AppendError;
use crate::mailbox::erase::{EraseCall, EraseError, ErasedPart};
use crate::mailbox::query::ReplyGuard;
use crate::maintain::erase::{RECHECK_US, check_running};
use crate::state::Core;

pub(super) fn start_erasing(
    core: &Rc<Core>,
    call: Arc<EraseCall>,
    reply: ReplyGuard<Result<ErasedPart, EraseError>>,
) {
    let task_core = core.clone();
    core.reactor.spawn(async move { reply.0.fill(Some(watch(&task_core, call).await)) });
}

async fn watch(core: &Core, call: Arc<EraseCall>) -> Result<ErasedPart, EraseError> {
    if core.is_read_only {
        return Err(AppendError::ReadOnly.into());
    }
    core.state_mut().erasure.calls.push_back(call.clone());
    let timeout_ms = core.config.commit.io_timeout_ms;
    let mut watchdog = Watchdog::new(timeout_ms);
    loop {
        if let Some(result) = call.result.get() {
            return result.clone();
        }
        check_running(core)?;
        if !core.state().erasure.is_running {
            core.maintain.notify(usize::MAX);
        }
        let awaited = core.reactor.oldest_in_flight().map(Watched::Operation);
        if watchdog.check(awaited, core.reactor.now()) == IoStatus::TimedOut {
            return Err(EraseError::Disk(format!(
                "I/O timed out after {timeout_ms} ms (commit.io_timeout_ms)"
            )));
        }
        core.reactor.sleep_us(RECHECK_US).await;
    }
}
