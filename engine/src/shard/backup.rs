//! A shard's two steps in a backup. `backup/snapshot.rs` describes the protocol.

use std::rc::Rc;
use std::sync::Arc;

use crate::append::committer::Committer;
use crate::ids::GroupNumber;
use crate::mailbox::backup::{Pins, ShardImage};
use crate::mailbox::query::ReplyGuard;
use crate::state::Core;
use crate::state::segments::Queue;

/// How often a backup step checks whether the commits that it waits for have completed, µs.
const RECHECK_US: u64 = 500;

/// Pins all files, and responds with a group that no recovery of the backup will drop.
pub(super) fn pin_files(
    core: &Rc<Core>,
    committer: &Committer,
    pins: Arc<Pins>,
    reply: ReplyGuard<GroupNumber>,
) {
    let (wal, task_core) = (&core.state().wal, core.clone());
    let published = committer.durable.front().map_or(wal.durable, |first| GroupNumber(first.number.0 - 1));
    // The appends in the open group have their offsets already, so the cut must come after it.
    let end = if committer.has_open_group() { wal.next_group.next() } else { wal.next_group };
    core.reactor.spawn(async move {
        // A durable group is not enough: recovery drops those that follow half of an atomic append.
        while published.max(task_core.state().backup.published).next() < end && !pins.is_released() {
            task_core.reactor.sleep_us(RECHECK_US).await;
        }
        let _between_seals = task_core.sealing.lock().await;
        if !pins.is_released() {
            task_core.state_mut().backup.begin(pins);
            reply.0.fill(Some(published));
        }
    });
}

/// Responds with the shard as it was at the cut.
pub(super) fn send_image(core: &Rc<Core>, pins: Arc<Pins>, reply: ReplyGuard<ShardImage>) {
    let task_core = core.clone();
    core.reactor.spawn(async move { reply.0.fill(take_image(&task_core, &pins).await) });
}

async fn take_image(core: &Core, pins: &Pins) -> Option<ShardImage> {
    let capture = {
        let pair = core.manifest.lock().await;
        if pins.is_released() {
            return None;
        }
        core.save_for_backup(&pair);
        core.state_mut().backup.capture.take()?
    };
    let (wal, manifest) = capture.wal.zip(capture.manifest)?;
    wait_until_durable(core, pins, wal.next_group).await;
    let corrupt = core.state().segments.queue(Queue::Corrupt).map(|segment| segment.meta.file).collect();
    let image = ShardImage { manifest, wal: wal.files, next_group: wal.next_group, corrupt };
    (!pins.is_released()).then_some(image)
}

/// Waits for the groups before `end`, or until the backup gives up, as it does when the shard stops.
async fn wait_until_durable(core: &Core, pins: &Pins, end: GroupNumber) {
    while core.state().wal.durable.next() < end && !pins.is_released() {
        core.reactor.sleep_us(RECHECK_US).await;
    }
}
