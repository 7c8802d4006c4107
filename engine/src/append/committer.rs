//! The state of a shard's commit pipeline. The other files of this folder are its steps.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use thalweg_io::{Nanos, SharedFile};

use crate::append::caller::Loan;
use crate::append::formed::{Formed, InFlight};
use crate::append::handover::Handover;
use crate::append::overlap::Overlap;
use crate::append::oversized::Awaited;
use crate::append::pipeline::Pipeline;
use crate::append::precheck::Precheck;
use crate::append::watchdog::Watchdog;
use crate::ids::WalSequence;
use crate::mailbox::append::AppendError;
use crate::mailbox::atomic::AtomicAppend;
use crate::state::Core;

/// Whether recovery could prove that the last commit group was durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    /// An idle marker or the manifest says so, or is being written.
    Recorded,
    /// An idle marker is due once the shard has been idle for long enough.
    Missing,
}

/// Whether the WAL had a file for the last group that needed a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WalFile {
    Available,
    /// A group is waiting for one, and maintenance has been notified.
    Requested,
}

/// Whether the next commit group is waiting for capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextGroup {
    Ready,
    /// The task that frees capacity wakes the shard, so it needs no linger timer.
    Blocked,
}

/// Whether the shard accepts appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Accepting,
    /// The WAL is full, and no space is expected soon.
    Rejecting,
}

/// Turns queued requests into commit groups, writes them and publishes them in order.
///
/// Its four states change independently of each other.
pub(crate) struct Committer {
    pub(super) core: Rc<Core>,
    pub(crate) in_flight: VecDeque<InFlight>,
    /// Groups that are durable, and wait for the other parts of atomic appends.
    pub(crate) durable: VecDeque<Formed>,
    /// When the last group became durable.
    pub(crate) last_durable: Nanos,
    pub(crate) proof: Proof,
    pub(super) wal_file: WalFile,
    pub(crate) next_group: NextGroup,
    /// Since when the next group has been held up by backpressure or lack of capacity.
    pub(super) stalled_since: Option<Nanos>,
    pub(super) overlap: Overlap,
    /// When the next group will start, if that time is all that it waits for.
    pub(crate) starts_at: Option<Nanos>,
    pub(crate) admission: Admission,
    pub(crate) watchdog: Watchdog,
    pub(super) precheck: Option<Precheck>,
    /// The active file's new length, while it is extended for the first queued request.
    pub(super) extending: Awaited<std::io::Result<u64>>,
    /// The last atomic append that this shard has approved, while it waits for the other shards' votes.
    pub(super) voted: Option<Arc<AtomicAppend>>,
    pub(super) pipeline: Pipeline,
    pub(super) handover: Arc<Handover<Loan>>,
    /// The WAL file that callers write to, and its sequence number.
    pub(super) shared_file: Option<(WalSequence, SharedFile)>,
    /// The write of a simulated caller.
    #[cfg(feature = "planted")]
    pub(super) simulated_write: Option<thalweg_io::Pending>,
}

impl Committer {
    pub(crate) fn new(core: Rc<Core>, proof: Proof) -> Committer {
        let handover = Arc::new(Handover::<Loan>::default());
        core.mailbox.callers.commit.get_or_init(|| handover.clone());
        Committer {
            in_flight: VecDeque::new(),
            durable: VecDeque::new(),
            last_durable: core.reactor.now(),
            proof,
            wal_file: WalFile::Available,
            next_group: NextGroup::Ready,
            stalled_since: None,
            overlap: Overlap::default(),
            starts_at: None,
            admission: Admission::Accepting,
            watchdog: Watchdog::new(core.config.commit.io_timeout_ms),
            precheck: None,
            extending: None,
            voted: None,
            pipeline: Pipeline::new(core.config.clone(), core.mailbox.clone(), core.shards),
            handover,
            shared_file: None,
            #[cfg(feature = "planted")]
            simulated_write: None,
            core,
        }
    }

    /// Fails every group that is not published yet.
    pub(crate) fn fail_all(&mut self, error: &AppendError) {
        self.pipeline.wake_callers();
        let in_flight = self.in_flight.drain(..).map(|flight| flight.formed);
        for formed in in_flight.chain(self.durable.drain(..)).chain(self.pipeline.open.take()) {
            formed.fail(error);
        }
        self.pipeline.fail_conflicts(error);
    }
}
