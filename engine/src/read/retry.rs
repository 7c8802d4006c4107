//! Step 2, after a failed read: retries the fetch, or fails it as corruption or as a passing fault.

use std::rc::Rc;

use crate::ids::{FileNumber, Offset};
use crate::mailbox::fetch::{FetchError, FetchRequest};
use crate::planted::{Planted, planted};
use crate::read::fetch::serve_fetch;
use crate::segment::{ReadFault, Verdict};
use crate::state::Core;
use crate::state::read_faults::{judge, mark_corrupt};

/// Handles a fetch from `offset` whose records have not moved, and could not be read from `file`.
pub(super) fn retry_or_fail(
    core: &Rc<Core>,
    mut request: FetchRequest,
    offset: Offset,
    (file, fault): (FileNumber, ReadFault),
) {
    let ended = core.state().halt_error();
    if let Some(error) = ended {
        return request.refuse(&error);
    }
    let error = match judge(core, &mut request.attempts, file, &fault) {
        Verdict::Retry { after_us: 0 } => return core.state_mut().disk_queue.push_front(request),
        Verdict::Retry { after_us } => {
            if let Some(view) = &mut core.state_mut().view {
                return view.retries.push((core.reactor.now().plus_us(after_us), request));
            }
            // It waits outside `read.disk_fetches_max`, so that it delays no other fetch.
            let task_core = core.clone();
            core.reactor.spawn(async move {
                task_core.reactor.sleep_us(after_us).await;
                serve_fetch(&task_core, request);
            });
            return;
        }
        Verdict::Passing => FetchError::passing(request.partition, offset, file, &fault),
        Verdict::Corrupt => {
            let error = FetchError::corrupt(request.partition, offset, file, fault.clone());
            if let Some(view) = &mut core.state_mut().view {
                return view.failed.push((request, error));
            }
            if !planted(Planted::CorruptReadUnmarked) {
                mark_corrupt(core, file, fault);
            }
            error
        }
    };
    request.slot.fill(Err(error));
}
