//! Ends a log's use of its store when the engine closes.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use thalweg::internal::{LogExt, OwnedTier, own_tier};
use thalweg::{Engine, Log};
use tokio::time::Instant;

use super::Attachment;
use super::state::{Recorded, State};
use crate::tier::TierError;
use crate::tier::handle::{Run, close_embedded};
use crate::tier::manifest::local_copy::{MANIFEST_COPY, read_copied};

struct Closing(Run);

/// Makes the engine's close end the tier that its log has by then.
pub(super) fn end_with_engine(engine: &mut Engine, data_dir: PathBuf) {
    let log = engine.log().clone();
    own_tier(engine, Box::new(Closing(Run { log, data_dir, opened_at: Instant::now() })));
}

/// Without a tier, a close fails if the directory has appended records that it never uploaded. Those of a
/// copy are its original's to upload.
fn check_without_tier(log: &Log, data_dir: &Path) -> Result<(), Arc<str>> {
    let recorded = Recorded::read(data_dir).map_err(|error| error.to_string())?;
    if matches!(recorded.state, State::Copy | State::GivenUp) {
        return Ok(());
    }
    let known = read_copied(&data_dir.join(MANIFEST_COPY)).unwrap_or_default();
    let mut on_disk = (0..log.shards()).flat_map(|shard| log.untiered(shard).wait().unwrap_or_default());
    if on_disk.all(|it| known.of_id(it.partition).is_some_and(|entry| entry.end() >= it.to)) {
        return Ok(());
    }
    Err(log.tiered_refusal().unwrap_or_else(|| TierError::Stopped.to_string().into()))
}

impl OwnedTier for Closing {
    fn close(self: Box<Self>) -> Result<(), Arc<str>> {
        let log = self.0.log.clone();
        let data_dir = self.0.data_dir.clone();
        Attachment::set(&log, None);
        close_embedded(self.0).unwrap_or_else(|| check_without_tier(&log, &data_dir))
    }
}
