//! Keeps the archive of the node that maintains the store up to date, because retention needs all snapshots.
//!
//! The other nodes read the bundles only at their start and when they lack a snapshot. Otherwise the requests
//! would grow with the square of the nodes.

use thalweg::internal::AgeExt;

use crate::tier::context::Context;
use crate::tier::error::TierError;

/// While the manifest does not change, bundles are listed only this many passes apart.
const IDLE_PASSES: u64 = 30;

#[derive(Default)]
pub(super) struct Refresher {
    /// The manifest's version at the last pass, and the number of passes since that version changed.
    unchanged: (u64, u64),
}

impl Refresher {
    pub(super) async fn run(&mut self, cx: &Context) -> Result<(), TierError> {
        let (version, has_states) = {
            let catalog = cx.catalog();
            (catalog.number, catalog.partitions.values().any(|it| cx.log.has_derived_state(&it.meta.name)))
        };
        if !has_states {
            return Ok(());
        } else if !cx.maintains() {
            self.unchanged = (0, 0);
            return Ok(cx.archive.load().await?);
        }
        self.unchanged = (version, if self.unchanged.0 == version { self.unchanged.1 + 1 } else { 0 });
        // Bundles follow a commit within two passes, so an idle store needs few listings.
        if self.unchanged.1 % IDLE_PASSES <= 2 {
            cx.archive.refresh().await.inspect_err(|_| self.unchanged.1 = 0)?;
        }
        Ok(())
    }
}
