//! The jobs that the handle asks of the worker.

use std::collections::VecDeque;

use thalweg::{Offset, PartitionId};
use tokio::sync::{mpsc, oneshot};

use super::error::TierError;

/// A job that the handle requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Job {
    /// Drop the records below an offset.
    Trim(PartitionId, Offset),
    /// Upload a snapshot of the derived state that reaches an offset.
    StoreState(PartitionId, Offset),
    /// Upload all flushed records, even if they are not due.
    Flush,
    /// The same for one partition, even if another node leads it.
    FlushPartition(PartitionId),
    /// Read the manifest again, and check that this log may write it.
    Refresh,
    Maintenance(Maintenance),
}

/// The long jobs. One runs at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Maintenance {
    /// Run the periodic jobs now.
    Pass,
    /// Merge small objects into as few as possible.
    CompactObjects,
    /// Give each partition one object.
    SingleObjects,
}

/// A job, and the channel that gets its result once it is durable.
pub(crate) struct Command {
    pub job: Job,
    pub reply: oneshot::Sender<Result<(), TierError>>,
}

pub(crate) struct Commands {
    arriving: mpsc::UnboundedReceiver<Command>,
    waiting: VecDeque<Command>,
}

impl Commands {
    pub(crate) fn channel() -> (mpsc::UnboundedSender<Command>, Commands) {
        let (sender, arriving) = mpsc::unbounded_channel();
        (sender, Commands { arriving, waiting: VecDeque::new() })
    }

    /// The first command that may run, with all that can share its store requests. Empty if none waits.
    pub(crate) fn take(&mut self, is_maintaining: bool) -> Vec<Command> {
        self.waiting.extend(std::iter::from_fn(|| self.arriving.try_recv().ok()));
        let mut jobs = self.waiting.iter().map(|command| command.job);
        let first = jobs.find(|job| !(is_maintaining && matches!(job, Job::Maintenance(_))));
        let is_alike = |command: &Command| match (first, command.job) {
            (Some(Job::Trim(..)), Job::Trim(..)) | (Some(Job::StoreState(..)), Job::StoreState(..)) => true,
            (first, job) => first == Some(job),
        };
        let (alike, others): (VecDeque<_>, _) = self.waiting.drain(..).partition(is_alike);
        self.waiting = others;
        alike.into()
    }

    /// Resolves when another command waits.
    pub(crate) async fn arrived(&mut self) {
        match self.arriving.recv().await {
            Some(command) => self.waiting.push_back(command),
            // The handle aborts the worker when it is dropped.
            None => std::future::pending().await,
        }
    }

    /// Fails all commands, now and later, with the error that has stopped the worker.
    pub(crate) async fn refuse_all(&mut self, fatal: &TierError) -> ! {
        loop {
            self.waiting.drain(..).for_each(|command| drop(command.reply.send(Err(fatal.clone()))));
            self.arrived().await;
        }
    }
}
