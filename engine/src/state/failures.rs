//! Tracks the background jobs that keep failing, so that appends and `close` can report them.

use std::sync::Arc;

/// A job that frees WAL space counts as failing after this many consecutive errors of `Cause::Other`.
const FAILURES_MAX: u32 = 4;

/// A background job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    Seal,
    Prepare,
    Retain,
    Merge,
    Remove,
    Index,
}

impl Job {
    /// A description of the job, for messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Job::Seal => "sealing WAL files",
            Job::Prepare => "preparing a WAL file",
            Job::Retain => "dropping segments",
            Job::Merge => "merging segments",
            Job::Remove => "removing files",
            Job::Index => "maintaining index files",
        }
    }
}

/// How a step failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// No permission, or a read-only file system: retries do not help until an operator acts.
    Denied,
    /// The disk is full, which has an error of its own.
    NoSpace,
    Other,
}

#[derive(Default)]
struct Failure {
    in_a_row: u32,
    /// Set while the job counts as failing.
    reason: Option<Arc<str>>,
}

/// The failures of each job since its last success.
#[derive(Default)]
pub(crate) struct Failures([Failure; 6]);

impl Failures {
    pub(crate) fn succeeded(&mut self, job: Job) {
        self.0[job as usize] = Failure::default();
    }

    pub(crate) fn failed(&mut self, job: Job, cause: Cause, error: &dyn std::fmt::Display) {
        let failure = &mut self.0[job as usize];
        failure.in_a_row = failure.in_a_row.saturating_add(1);
        // The other jobs skip what they can't process, and no caller waits for them.
        let makes_room = matches!(job, Job::Seal | Job::Prepare);
        let repeats = makes_room && cause == Cause::Other && failure.in_a_row >= FAILURES_MAX;
        let reason = || format!("{} fails: {error}", job.name()).into();
        failure.reason = (cause == Cause::Denied || repeats).then(reason);
    }

    /// Whether the job's last step failed.
    pub(crate) fn is_retrying(&self, job: Job) -> bool {
        self.0[job as usize].in_a_row > 0
    }

    /// Why the job counts as failing, if it does.
    pub(crate) fn of(&self, job: Job) -> Option<Arc<str>> {
        self.0[job as usize].reason.clone()
    }

    /// The reason of the first job that counts as failing.
    pub(crate) fn any(&self) -> Option<Arc<str>> {
        self.0.iter().find_map(|failure| failure.reason.clone())
    }
}
