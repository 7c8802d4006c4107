//! Checks that the store still has the versions of the root, while this process can replace a lost one.

use super::scrub::Pace;
use crate::tier::context::Context;
use crate::tier::error::TierError;
use crate::tier::manifest::edit::edit_name;
use crate::tier::manifest::proposal::Proposal;
use crate::tier::manifest::repair::find_lost;

const PASSES_PER_LISTING: u64 = 10;

#[derive(Default)]
pub(super) struct RootCheck {
    passes: u64,
    pace: Pace,
    /// The version that was read last.
    version: u64,
}

impl RootCheck {
    pub(super) async fn run(&mut self, cx: &Context, is_requested: bool) -> Result<(), TierError> {
        let lists = is_requested || self.passes.is_multiple_of(PASSES_PER_LISTING);
        self.passes += 1;
        if !cx.maintains() {
            return Ok(());
        }
        let (first, last) = {
            let catalog = cx.catalog();
            (catalog.snapshot, catalog.number)
        };
        let mut lost = if lists { find_lost(&*cx.store, first..=last, false).await? } else { None };
        let count = self.pace.due(cx, last + 1 - first, is_requested);
        if lost.is_none() && count > 0 {
            let from = Some(self.version + 1).filter(|it| (first..=last).contains(it)).unwrap_or(first);
            self.version = last.min(from + count - 1);
            // Include the preceding version, to check that the first new version follows it.
            lost = find_lost(&*cx.store, first.max(from.saturating_sub(1))..=self.version, true).await?;
        }
        if let Some(lost) = lost {
            cx.confirm_manifest().await?;
            if cx.manifest.lock().await.replace_lost(lost).await? {
                tracing::error!(
                    object = edit_name(lost),
                    "a version of the remote manifest is corrupt or missing; writing a snapshot in its place"
                );
                cx.shared.scrubbed(false);
            }
        }
        if cx.manifest.lock().await.has_lost_version() {
            cx.manifest.commit(Proposal::default()).await?;
        }
        Ok(())
    }
}
