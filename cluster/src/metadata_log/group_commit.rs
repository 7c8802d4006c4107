//! Commits the controller's decisions in groups: those that are made during one commit share the next.

use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use thalweg::Offset;
use tokio::sync::oneshot;

use crate::messages::Reply;
use crate::records::Record;
use crate::replication::Leadership;

/// Dropping it drops the senders of the replies, which tells the callers that the outcome is unknown.
pub(super) struct GroupCommit {
    leadership: Leadership,
    /// The end of the records that have been passed to the engine, and of all.
    appended: Offset,
    end: Offset,
    queued: Batches,
    replies: Vec<(oneshot::Sender<Reply>, Reply)>,
    /// Resolves to whether the group in flight is committed.
    committing: Option<BoxFuture<'static, bool>>,
}

impl GroupCommit {
    pub(super) fn new(leadership: Leadership, end: Offset, batch_bytes_max: usize) -> GroupCommit {
        let queued = Batches::new(batch_bytes_max);
        GroupCommit { leadership, appended: end, end, queued, replies: Vec::new(), committing: None }
    }

    /// The offset of the next record.
    pub(super) fn end(&self) -> Offset {
        self.end
    }

    /// Queues the records of one decision, and returns their end.
    pub(super) fn push(&mut self, records: Vec<Record>) -> Offset {
        self.end = self.end.plus(records.len() as u64);
        self.queued.push(records);
        self.end
    }

    /// Sends a reply once all decisions so far are committed.
    pub(super) fn reply(&mut self, to: oneshot::Sender<Reply>, reply: Reply) {
        self.replies.push((to, reply));
    }

    /// Commits what is queued. It is ready when that has failed, so that the decisions are ahead of the log.
    pub(super) fn poll_failure(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            if let Some(committing) = &mut self.committing {
                if !ready!(committing.poll_unpin(context)) {
                    return Poll::Ready(());
                }
                self.committing = None;
            }
            if self.appended == self.end && self.replies.is_empty() {
                return Poll::Pending;
            }
            self.committing = Some(self.start());
        }
    }

    fn start(&mut self) -> BoxFuture<'static, bool> {
        let mut tickets = Vec::new();
        // Each names its offset, so if one fails, all that follow it fail too.
        for batch in std::mem::take(&mut self.queued.batches) {
            let offset = self.appended;
            self.appended = offset.plus(batch.len() as u64);
            tickets.push(self.leadership.append_at(offset, batch));
        }
        assert_eq!(self.appended, self.end);
        let (leadership, end, replies) =
            (self.leadership.clone(), self.end, std::mem::take(&mut self.replies));
        Box::pin(async move {
            for ticket in tickets {
                if let Err(error) = ticket.await {
                    tracing::warn!(%error, "the controller cannot write to the metadata log");
                    return false;
                }
            }
            if leadership.committed(end).await.is_err() {
                return false;
            }
            replies.into_iter().for_each(|(to, reply)| drop(to.send(reply)));
            true
        })
    }
}

/// Packs decisions into batches. Only a batch is atomic, so a decision is split only if it fits none.
struct Batches {
    batches: Vec<Vec<thalweg::Record>>,
    /// Of the last batch.
    bytes: usize,
    bytes_max: usize,
}

impl Batches {
    fn new(bytes_max: usize) -> Batches {
        Batches { batches: Vec::new(), bytes: 0, bytes_max }
    }

    fn push(&mut self, records: Vec<Record>) {
        let mut whole = Some(records.iter().map(Record::bytes).sum());
        for record in records {
            let fits = self.bytes + whole.take().unwrap_or(record.bytes()) <= self.bytes_max;
            match self.batches.last_mut().filter(|_| fits) {
                Some(batch) => {
                    self.bytes += record.bytes();
                    batch.push(record.into_stored());
                }
                None => {
                    self.bytes = record.bytes();
                    self.batches.push(vec![record.into_stored()]);
                }
            }
        }
    }
}

/// As few batches as hold the records.
pub(crate) fn batches(records: Vec<Record>, bytes_max: usize) -> Vec<Vec<thalweg::Record>> {
    let mut packed = Batches::new(bytes_max);
    packed.push(records);
    packed.batches
}

#[test]
fn decisions_share_a_batch_and_only_an_oversized_one_is_split() {
    let record = Record::new("key", None);
    let mut packed = Batches::new(5 * record.bytes());
    [1, 0, 2, 3, 7, 3].into_iter().for_each(|count| packed.push(vec![record.clone(); count]));
    assert_eq!(Vec::from_iter(packed.batches.iter().map(Vec::len)), [3, 3, 5, 5]);
}
