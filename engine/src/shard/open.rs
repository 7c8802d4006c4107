//! Starts a shard from its recovered state.

use std::io;
use std::rc::Rc;

use crate::append::committer::{Committer, Proof};
use crate::append::progress::ProgressPage;
use crate::maintain::clock::ClockFile;
use crate::maintain::start_maintenance;
use crate::planted::{Planted, planted};
use crate::recovery::recover::{RecoverError, Recovered, RecoveryReport, Truncation, WalTail};
use crate::shard::close::CatchUp;
use crate::shard::turn::{Lifecycle, Shard};
use crate::state::Core;

impl Shard {
    pub(crate) fn read_only(core: Rc<Core>) -> Shard {
        let committer = Committer::new(core.clone(), Proof::Recorded);
        Shard { core, committer, lifecycle: Lifecycle::ReadOnly, catch_up: CatchUp::default() }
    }

    /// Call it before the first turn.
    pub(crate) fn publish_progress_to(&mut self, page: &ProgressPage) {
        self.committer.publish_progress_to(page);
    }

    /// Records in the WAL what recovery truncated, and starts the background tasks.
    pub(super) async fn start(recovered: Recovered) -> Result<(Shard, RecoveryReport), RecoverError> {
        let Recovered { core, report, tail } = recovered;
        let Some(WalTail { marked, truncation }) = tail else {
            tracing::info!(?report, "shard open read-only");
            return Ok((Shard::read_only(core), report));
        };
        let clock_file = ClockFile::open(&core).await;
        // The last group may have been acknowledged, so it needs an idle marker unless it is one.
        let proof = if marked { Proof::Recorded } else { Proof::Missing };
        let committer = Committer::new(core.clone(), proof);
        let mut shard = Shard {
            core: core.clone(),
            committer,
            lifecycle: Lifecycle::Writable,
            catch_up: CatchUp::default(),
        };
        if truncation != Truncation::None && !planted(Planted::CutNotRecorded) {
            let io = |source| RecoverError::Io { path: core.dir.clone(), source };
            let recorded = shard.committer.record_truncation().await.map_err(io)?;
            // Other shards rely on the truncation of an atomic append. A torn write is truncated again by
            // the next recovery.
            if truncation == Truncation::AtomicAppend && !recorded {
                return Err(io(io::ErrorKind::StorageFull.into()));
            }
        }
        start_maintenance(&core, clock_file);
        tracing::info!(?report, "shard open");
        Ok((shard, report))
    }
}
