//! The jobs that the handle asks of the uploader and of maintenance.

use std::collections::VecDeque;

use thalweg::{Offset, PartitionId};
use tokio::sync::{mpsc, oneshot};

use super::error::TierError;

/// The uploader's jobs. The handle and the maintenance task submit them.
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
    /// Check that an exclusive owner may write the manifest.
    CheckOwner,
    /// Bring the partitions' settings and derived state in the store up to date.
    Sync,
}

/// A job, and the channel that gets its result once it is durable.
pub(crate) struct Command<J> {
    pub job: J,
    pub reply: oneshot::Sender<Result<(), TierError>>,
}

#[derive(Clone)]
pub(crate) struct Submitter<J>(mpsc::UnboundedSender<Command<J>>);

impl<J> Submitter<J> {
    pub(crate) async fn submit(&self, job: J) -> Result<(), TierError> {
        let (reply, replied) = oneshot::channel();
        self.0.send(Command { job, reply }).map_err(|_| TierError::Stopped)?;
        replied.await.unwrap_or(Err(TierError::Stopped))
    }
}

pub(crate) struct Commands<J> {
    arriving: mpsc::UnboundedReceiver<Command<J>>,
    waiting: VecDeque<Command<J>>,
}

impl<J: Copy> Commands<J> {
    pub(crate) fn channel() -> (Submitter<J>, Commands<J>) {
        let (sender, arriving) = mpsc::unbounded_channel();
        (Submitter(sender), Commands { arriving, waiting: VecDeque::new() })
    }

    /// Takes the first command, and all commands that can share its store requests. Empty if no command
    /// waits.
    pub(crate) fn take(&mut self, are_alike: impl Fn(J, J) -> bool) -> Vec<Command<J>> {
        self.waiting.extend(std::iter::from_fn(|| self.arriving.try_recv().ok()));
        let Some(first) = self.waiting.front().map(|command| command.job) else { return Vec::new() };
        let (alike, others): (VecDeque<_>, _) =
            self.waiting.drain(..).partition(|it| are_alike(first, it.job));
        self.waiting = others;
        alike.into()
    }

    /// Resolves when another command waits.
    pub(crate) async fn arrived(&mut self) {
        match self.arriving.recv().await {
            Some(command) => self.waiting.push_back(command),
            // The handle aborts the task when it is dropped.
            None => std::future::pending().await,
        }
    }

    /// Fails all commands, now and later, with the error that has stopped the task.
    pub(crate) async fn refuse_all(&mut self, fatal: &TierError) -> ! {
        loop {
            self.waiting.drain(..).for_each(|command| drop(command.reply.send(Err(fatal.clone()))));
            self.arrived().await;
        }
    }
}
