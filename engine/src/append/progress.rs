//! Tells readers in other processes how far the log is published, and wakes them.

use std::sync::Arc;

use thalweg_io::DirLock;
use thalweg_io::progress::ProgressWriter;

use crate::append::committer::Committer;
use crate::append::formed::Formed;
use crate::append::pipeline::Pipeline;
use crate::append::publish::make_visible;
use crate::state::State;

/// A log's progress page. None if the host has refused one: readers then poll the files.
#[derive(Clone, Default)]
pub(crate) struct ProgressPage(Option<Arc<ProgressWriter>>);

impl ProgressPage {
    pub(crate) fn create(shards: u16) -> ProgressPage {
        ProgressPage(ProgressWriter::create(shards.into()).inspect_err(report).ok().map(Arc::new))
    }

    /// Lets readers find the page. Every shard must have it by then.
    pub(crate) fn announce(&self, lock: &DirLock) {
        let _ = self.0.as_ref().map(|page| page.announce(lock).inspect_err(report));
    }
}

fn report(error: &std::io::Error) {
    tracing::info!(%error, "cannot share a progress page, so readers in other processes will poll the files");
}

/// A shard's part of the page.
pub(super) struct Progress {
    page: Arc<ProgressWriter>,
    slot: usize,
    owes_wake: bool,
}

impl Committer {
    /// Call it before the shard's first turn.
    pub(crate) fn publish_progress_to(&mut self, page: &ProgressPage) {
        let Some(page) = page.0.clone() else { return };
        let slot = self.core.shard.0.into();
        page.set(slot, self.core.state().wal.durable.0);
        self.pipeline.progress = Some(Progress { page, slot, owes_wake: false });
    }
}

impl Pipeline {
    /// Makes a durable group visible to the readers of all processes. The page's number comes first, because
    /// it must cover all that the ring has committed. Its mark comes last, because ring readers wait for it.
    pub(super) fn show(&mut self, state: &mut State, formed: &mut Formed) {
        if let Some(progress) = &self.progress {
            progress.page.set(progress.slot, formed.number.0);
        }
        make_visible(state, formed);
        if let Some(progress) = self.progress.as_mut().filter(|_| !formed.marker) {
            progress.page.mark_changed();
            progress.owes_wake = true;
        }
    }

    pub(super) fn wake_followers(&mut self) {
        if let Some(progress) = self.progress.as_mut().filter(|it| it.owes_wake) {
            progress.owes_wake = false;
            progress.page.wake();
        }
    }
}
