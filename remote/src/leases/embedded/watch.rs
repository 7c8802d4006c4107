//! Watches of the embedded store. Each is a position in the shared list of recent changes.

use std::sync::Arc;

use super::turn::Published;
use crate::leases::{MetadataFuture, Revision, Watch, WatchEvent};

/// A position in the sequence of changes.
pub(super) struct EmbeddedWatch {
    pub(super) shown: Arc<Published>,
    pub(super) prefix: String,
    /// All changes up to this revision have been returned.
    pub(super) after: Option<Revision>,
}

impl Watch for EmbeddedWatch {
    fn next(&mut self) -> MetadataFuture<'_, WatchEvent> {
        Box::pin(async move {
            let mut changed = self.shown.changed.clone();
            loop {
                changed.mark_unchanged();
                let (prefix, after) = (&self.prefix, self.after);
                let (news, revision) = self.shown.look(|table| {
                    let news = match after.and_then(|after| table.since(prefix, after)) {
                        Some(changes) if changes.is_empty() => None,
                        Some(changes) => Some(WatchEvent::Changes(changes)),
                        None => Some(WatchEvent::Anew(table.list(prefix))),
                    };
                    (news, table.revision())
                })?;
                self.after = Some(revision.max(after.unwrap_or_default()));
                if let Some(news) = news {
                    return Ok(news);
                }
                changed.changed().await.map_err(|_| self.shown.ending())?;
            }
        })
    }
}
