//! The task that keeps the runs in memory within their bound, and loads those that maintenance needs.

use std::io;
use std::rc::Rc;

use thalweg_io::Op;

use crate::maintain::retain::is_expired;
use crate::maintain::walk::walk_partitions;
use crate::maintain::{MaintainError, record_failure, wait_for_work};
use crate::paging::format::index_path;
use crate::paging::{choose_segments, load_index, load_page, store_index};
use crate::record::is_ahead;
use crate::scheduler::Class;
use crate::state::Core;
use crate::state::failures::Job;
use crate::state::partitions::Partition;
use crate::state::runs::RunRef;
use crate::state::summary::Backoff;

/// Segments that could not be indexed are left in memory for this long, ms.
const RETRY_AFTER_MS: i64 = 10_000;

pub(super) async fn keep_paged(core: Rc<Core>) {
    let mut store_after = core.reactor.now();
    while !core.is_stopping() {
        // Each step runs even if another fails: loading frees space, and storing needs some.
        let removed = remove_unused(&core).await;
        let stored = if core.reactor.now() >= store_after { store(&core).await } else { Ok(false) };
        if stored.is_err() {
            store_after = core.reactor.now().plus_us(RETRY_AFTER_MS as u64 * 1000);
        }
        let steps = [removed, stored, load_outdated(&core).await, load_wanted(&core).await];
        match steps.iter().find_map(|step| step.as_ref().err()) {
            Some(error) if !record_failure(&core, Job::Index, error) => break,
            Some(_) => {}
            None => core.state_mut().failures.succeeded(Job::Index),
        }
        if !steps.iter().any(|step| matches!(step, Ok(true))) {
            wait_for_work(&core, core.config.segment.check_interval_ms * 1000).await;
        }
    }
    core.task_ended();
}

/// This and the following steps return whether they have done anything.
async fn remove_unused(core: &Core) -> Result<bool, MaintainError> {
    let Some(index) = core.state_mut().indexes.unused.pop() else { return Ok(false) };
    match core.reactor.run(Op::Remove { path: index_path(&core.dir, index) }).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            core.state_mut().indexes.unused.insert(0, index);
            Err(error.into())
        }
        _ => Ok(true),
    }
}

async fn store(core: &Rc<Core>) -> Result<bool, MaintainError> {
    let (bytes_max, since_ms) = (core.mailbox.maintenance().index_bytes_max, core.reactor.wall_ms());
    let Some(segments) = choose_segments(&core.state().segments, bytes_max, since_ms) else {
        return Ok(false);
    };
    assert!(segments.iter().all(|meta| core.state_mut().segments.take(meta.file)), "they are available");
    let stored = store_index(core, &segments).await;
    let all = &mut core.state_mut().segments;
    segments.iter().for_each(|meta| all.give_back(meta.file));
    // The next attempt leaves out a segment whose footer is unreadable.
    if let Err(MaintainError::Page(error)) = &stored {
        all.update(error.file, |it| it.backoff = Some(Backoff { since_ms, delay_ms: 2 * RETRY_AFTER_MS }));
    }
    stored.map(|()| true)
}

async fn load_outdated(core: &Core) -> Result<bool, MaintainError> {
    let outdated = Vec::from_iter(core.state().indexes.outdated.iter().copied().take(8));
    let mut loaded = Ok(false);
    // An index file that fails to load must not hold up the others.
    for index in outdated {
        loaded = load_index(core, index).await.map(|()| true);
        if loaded.is_ok() {
            break;
        }
    }
    Ok(loaded?)
}

async fn load_wanted(core: &Core) -> Result<bool, MaintainError> {
    if core.state().indexes.by_file.is_empty() {
        return Ok(false);
    }
    let (mut wanted, now_ms) = (Vec::new(), core.expiry_ms());
    let latest_ms = core.now_ms();
    walk_partitions(core, |id, it| wanted.extend(wanted_page(it, now_ms, latest_ms).map(|page| (id, page))))
        .await;
    let mut loaded = Ok(false);
    for (id, page) in wanted.iter().take_while(|_| !core.is_stopping()) {
        loaded = load_page(core, Class::Maintenance, *id, page).await.and(loaded).map(|_| true);
    }
    Ok(loaded?)
}

/// A page that must be loaded, because trimming, retention or compaction needs its runs. Records
/// expire by `now_ms`, and `latest_ms` is the latest time that it may be.
fn wanted_page(partition: &Partition, now_ms: i64, latest_ms: i64) -> Option<RunRef> {
    if partition.config.compact {
        return partition.runs.iter().find(|run| run.is_page()).copied();
    }
    let (retention, page) =
        (&partition.config.retention, partition.runs.first().filter(|run| run.is_page())?);
    let is_too_large = retention.bytes_max.is_some_and(|bytes_max| partition.runs.bytes() > bytes_max);
    let is_undated = retention.age_max_ms.is_some() && is_ahead(page.oldest_ms, latest_ms);
    let is_due = is_too_large || is_undated || is_expired(retention, page.oldest_ms, now_ms);
    (is_due || page.base_offset < partition.log_start).then_some(*page)
}
