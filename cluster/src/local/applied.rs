//! The metadata that this node has applied. Only the metadata log's driver changes it.

use std::sync::{RwLock, RwLockReadGuard};

use thalweg::Offset;
use thalweg_io::mutex::unpoisoned;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::error::{ChangeError, NodeError};
use crate::image::Change;
use crate::records::{Metadata, Record};

#[derive(Default)]
pub(crate) struct Applied {
    metadata: RwLock<Metadata>,
    end: watch::Sender<Offset>,
    is_registered: watch::Sender<bool>,
}

impl Applied {
    /// The node can't apply more while the guard is held.
    pub(crate) fn metadata(&self) -> RwLockReadGuard<'_, Metadata> {
        unpoisoned(self.metadata.read())
    }

    /// Applies the records up to `end`, and returns the changes of the image among them.
    pub(crate) fn apply(&self, records: &[Record], end: Offset) -> Result<Vec<Change>, NodeError> {
        let mut metadata = unpoisoned(self.metadata.write());
        metadata.end = end;
        metadata.apply(records)
    }

    /// The metadata up to this offset has also reached the host.
    pub(crate) fn end(&self) -> Offset {
        *self.end.borrow()
    }

    pub(crate) fn set_end(&self, end: Offset) {
        self.end.send_replace(end);
    }

    pub(crate) async fn wait_for(&self, end: Offset, deadline: Instant) -> Result<(), ChangeError> {
        let mut applied = self.end.subscribe();
        timeout_at(deadline, applied.wait_for(|applied| *applied >= end))
            .await
            .map(drop)
            .map_err(|_| ChangeError::Timeout)
    }

    /// Whether the metadata includes the registration of this start of the node.
    pub(crate) fn is_registered(&self) -> bool {
        *self.is_registered.borrow()
    }

    pub(crate) fn set_registered(&self) {
        self.is_registered.send_replace(true);
    }

    pub(crate) async fn registered(&self) {
        let _ = self.is_registered.subscribe().wait_for(|is_registered| *is_registered).await;
    }
}
