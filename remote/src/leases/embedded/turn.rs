//! The thread that applies all changes.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use thalweg::{AppendError, FetchError};
use thalweg_io::fork::Origin;
use thalweg_io::mutex::lock;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::decide::{Operation, Staged};
use super::journal::{Journal, News, OpenError};
use super::leases::Leases;
use super::table::Table;
use crate::leases::{LeaseId, MetadataError, Revision};

/// The store's name in errors.
const STORE: &str = "the metadata log";
/// Most requests of one turn.
const TURN_REQUESTS_MAX: usize = 1024;
/// A turn takes no further request when its values have so many bytes.
const TURN_BYTES_MAX: usize = 256 << 10;
/// How long leases that are over wait for a disk that takes nothing.
const RETRY: Duration = Duration::from_secs(1);
/// How long the thread sleeps when no lease runs.
const IDLE: Duration = Duration::from_secs(3600);

/// A request on its way to the thread.
pub(super) struct Request {
    pub(super) ask: Operation,
    pub(super) reply: oneshot::Sender<Result<Revision, MetadataError>>,
}

/// The state that the thread shares with all handles.
pub(super) struct Published {
    table: Mutex<Table>,
    /// Told of each turn that changed something.
    pub(super) changed: watch::Receiver<()>,
    ended: OnceLock<String>,
    origin: Origin,
    /// Whether other processes write too, so that a read must catch up first.
    pub(super) is_shared: bool,
}

impl Published {
    /// Fails in a forked child, which lacks the thread.
    pub(super) fn check_process(&self) -> Result<(), MetadataError> {
        if self.origin.is_inherited() {
            let reason = AppendError::Forked.to_string();
            return Err(MetadataError::Refused { store: STORE.to_owned(), reason });
        }
        Ok(())
    }

    /// Looks at what is flushed.
    pub(super) fn look<T>(&self, at: impl FnOnce(&Table) -> T) -> Result<T, MetadataError> {
        self.check_process()?;
        match self.ended.get() {
            Some(reason) => Err(unavailable(reason)),
            None => Ok(at(&lock(&self.table))),
        }
    }

    /// Why the thread takes nothing any more.
    pub(super) fn ending(&self) -> MetadataError {
        unavailable(self.ended.get().map_or("the store is closed", String::as_str))
    }
}

fn unavailable(reason: &str) -> MetadataError {
    MetadataError::Unavailable { store: STORE.to_owned(), reason: reason.to_owned() }
}

/// What the thread owns.
pub(super) struct Turns {
    journal: Journal,
    shown: Arc<Published>,
    changed: watch::Sender<()>,
    leases: Leases,
    /// Leases that have ended, and still have keys.
    ending: Vec<LeaseId>,
    inbox: mpsc::Receiver<Request>,
}

impl Turns {
    /// Each lease that was there has its whole time again.
    pub(super) fn new(
        journal: Journal,
        table: Table,
        inbox: mpsc::Receiver<Request>,
    ) -> (Turns, Arc<Published>) {
        let (mut leases, ending) = (Leases::default(), table.without_lease());
        let found: Vec<_> = table.list("").entries.into_iter().map(crate::leases::Change::Put).collect();
        leases.follow(&found, Instant::now());
        let (changed, receiver) = watch::channel(());
        let shown = Published {
            table: Mutex::new(table),
            changed: receiver,
            ended: OnceLock::new(),
            origin: Origin::current(),
            is_shared: journal.is_shared,
        };
        let shown = Arc::new(shown);
        (Turns { journal, shown: shown.clone(), changed, leases, ending, inbox }, shown)
    }

    /// Runs until the last handle is dropped, or the log has stopped.
    pub(super) async fn run(mut self) {
        let mut pause = Duration::ZERO;
        while let Some(requests) = self.gather(pause).await {
            pause = match self.turn(requests).await {
                Ok(()) => Duration::ZERO,
                Err(error) if !is_the_end(&error) => RETRY,
                Err(AppendError::Closed) => return,
                Err(error) => {
                    tracing::error!(
                        %error,
                        "the metadata store has stopped accepting writes; reopen the log"
                    );
                    return;
                }
            };
        }
    }

    /// Waits for requests, at most until a lease ends; none when there can't be any more.
    async fn gather(&mut self, pause: Duration) -> Option<Vec<Request>> {
        let now = Instant::now();
        let next_end = if self.ending.is_empty() { self.leases.next_end() } else { Some(now) };
        let until = next_end.unwrap_or(now + IDLE).max(now + pause);
        let Ok(first) = tokio::time::timeout_at(until, self.inbox.recv()).await else {
            return Some(Vec::new());
        };
        let mut requests = vec![first?];
        let mut bytes = size(&requests[0].ask);
        while requests.len() < TURN_REQUESTS_MAX && bytes < TURN_BYTES_MAX {
            let Ok(next) = self.inbox.try_recv() else { break };
            bytes += size(&next.ask);
            requests.push(next);
        }
        Some(requests)
    }

    /// Applies what the other processes of a shared log have written.
    fn catch_up(&mut self) -> Result<(), AppendError> {
        let revision = lock(&self.shown.table).revision();
        match self.journal.read_after(revision) {
            Ok(News::Changes(changes)) if changes.is_empty() => return Ok(()),
            Ok(News::Changes(changes)) => lock(&self.shown.table).apply(changes),
            Ok(News::Table(table)) => *lock(&self.shown.table) = table,
            Err(OpenError::Read(FetchError::Ended(error))) => return Err(error),
            Err(error) => return Err(AppendError::OwnerLost(error.to_string().into())),
        }
        self.changed.send_replace(());
        Ok(())
    }

    /// Decides, makes durable, shows and answers. If another process was faster, it decides again.
    async fn turn(&mut self, requests: Vec<Request>) -> Result<(), AppendError> {
        let answers = loop {
            match self.commit(&requests).await {
                Err(AppendError::UnexpectedOffset { .. }) if self.journal.is_shared => {}
                answers => break answers,
            }
        };
        if let Err(error) = &answers {
            let reason = error.to_string();
            if is_the_end(error) {
                // Set this before the replies and before the channels close: the table may be stale from now
                // on.
                let _ = self.shown.ended.set(reason.clone());
            }
            requests.into_iter().for_each(|request| drop(request.reply.send(Err(unavailable(&reason)))));
            return answers.map(drop);
        }
        // A caller may have stopped waiting.
        requests.into_iter().zip(answers?).for_each(|(request, answer)| drop(request.reply.send(answer)));
        Ok(())
    }

    async fn commit(
        &mut self,
        requests: &[Request],
    ) -> Result<Vec<Result<Revision, MetadataError>>, AppendError> {
        if self.journal.is_shared {
            self.catch_up()?;
        }
        let now = Instant::now();
        let (answers, (changes, unfinished)) = {
            // Only this thread changes the table, so these decisions still hold after the flush.
            let table = lock(&self.shown.table);
            let mut staged = Staged::over(&table);
            let answers: Vec<_> = requests.iter().map(|request| staged.decide(&request.ask)).collect();
            for (request, answer) in requests.iter().zip(&answers) {
                if let (Operation::KeepAlive(lease), Ok(_)) = (&request.ask, answer) {
                    self.leases.renew(*lease, now);
                }
            }
            self.ending.iter().copied().chain(self.leases.over(now)).for_each(|lease| staged.end(lease));
            (answers, staged.into_changes())
        };
        self.journal.append(&changes).await?;
        self.leases.follow(&changes, Instant::now());
        self.ending = unfinished;
        if !changes.is_empty() {
            lock(&self.shown.table).apply(changes);
            self.changed.send_replace(());
        }
        Ok(answers)
    }
}

/// Whether the log accepts no more appends, or may have records that the table lacks. After any other error
/// nothing was written, or the next turn reads it, and the next append may succeed.
fn is_the_end(error: &AppendError) -> bool {
    !error.is_retryable() && !matches!(error, AppendError::BatchTooLarge { .. } | AppendError::OwnerLost(_))
}

/// Bytes that a request adds to a turn.
fn size(ask: &Operation) -> usize {
    match ask {
        Operation::Put(put, _) => put.key.len() + put.value.len(),
        _ => 0,
    }
}
