//! Takes a command to the controller, and waits until this broker has applied its changes.

use std::pin::pin;
use std::sync::atomic::Ordering;

use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use thalweg::AppendError;
use thalweg_cluster::node::{ChangeError, Node, Proposal};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::metadata::command::{encode, names, to_json, validate};
use crate::metadata::journal::Target;
use crate::metadata::{Change, Command, Draft, Journal, JournalError, REPLICATION_TIMEOUT, Refusals};
use crate::planted::{Planted, planted};
use crate::refusal::Refusal;

const COMMAND_BYTES_MAX: usize = 2 << 20;
/// The items of a request are split into commands of about this size.
const ITEMS_BYTES: usize = 128 << 10;
const ITEMS_MAX: usize = 1000;
/// A stateless broker deletes this key, which never has a value, to prove that it still owns its store.
const BARRIER: &str = "barrier";

/// Why a command has no output, or a write was not confirmed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum CommitError {
    /// The change may still take effect, so clients must be told of a timeout, never of a failure.
    #[error("{0} (the change may still take effect)")]
    Unknown(String),
    /// Nothing has changed.
    #[error("{0}")]
    Refused(Refusal),
    /// Nothing has changed, unless the engine stopped during a write that was not a command.
    #[error(transparent)]
    Failed(#[from] JournalError),
}

impl From<ChangeError> for CommitError {
    fn from(error: ChangeError) -> CommitError {
        match error {
            ChangeError::Refused(why) => {
                CommitError::Refused(Refusal::new(ResponseError::PolicyViolation, why))
            }
            error => CommitError::Unknown(error.to_string()),
        }
    }
}

impl From<CommitError> for Refusal {
    fn from(error: CommitError) -> Refusal {
        match error {
            CommitError::Unknown(_) => Refusal::new(ResponseError::RequestTimedOut, error.to_string()),
            CommitError::Refused(refusal) => refusal,
            CommitError::Failed(_) => Refusal::new(ResponseError::KafkaStorageError, error.to_string()),
        }
    }
}

impl From<ChangeError> for Refusal {
    fn from(error: ChangeError) -> Refusal {
        CommitError::from(error).into()
    }
}

impl From<AppendError> for CommitError {
    fn from(error: AppendError) -> CommitError {
        CommitError::Failed(error.into())
    }
}

impl From<CommitError> for JournalError {
    fn from(error: CommitError) -> JournalError {
        match error {
            CommitError::Failed(error) => error,
            error => JournalError::Unconfirmed(error.to_string()),
        }
    }
}

/// A command without changes. Once it has run, a single broker's metadata is known to be current.
#[derive(Serialize, Deserialize)]
struct Nothing;

impl Command for Nothing {
    const NAME: &'static str = "nothing";
    type Output = ();

    fn validate(&self, _: &mut Draft<'_>) {}
}

impl Journal {
    /// Runs a command at most once. What it commits is applied even if the caller has stopped waiting.
    pub(crate) async fn execute<C: Command>(&self, command: C) -> Result<C::Output, CommitError> {
        let encoded = encode(&command);
        if encoded.len() > COMMAND_BYTES_MAX {
            let why = format!("the change takes {} B, and the limit is {COMMAND_BYTES_MAX} B", encoded.len());
            return Err(CommitError::Refused(Refusal::invalid(why)));
        }
        match &self.target {
            Target::Cluster(node) => execute_in_cluster::<C>(node, encoded).await,
            Target::Table(_) => self.unless_stalled(self.execute_here(command)).await,
            _ => self.execute_here(command).await,
        }
    }

    /// Runs the valid items of a request in commands of a bounded size. Each item has its own result.
    pub(crate) async fn execute_each<I: Serialize, C: Command<Output = Refusals>>(
        &self,
        items: Vec<Result<I, Refusal>>,
        command: impl Fn(Vec<I>) -> C,
    ) -> Vec<Result<(), Refusal>> {
        let mut valid = Vec::new();
        let indexed = items.into_iter().enumerate();
        let mut results = Vec::from_iter(indexed.map(|(at, item)| item.map(|item| valid.push((at, item)))));
        let mut valid = valid.into_iter();
        while valid.len() > 0 {
            let (mut indexes, mut some, mut bytes) = (Vec::new(), Vec::new(), 0);
            while bytes < ITEMS_BYTES
                && some.len() < ITEMS_MAX
                && let Some((at, item)) = valid.next()
            {
                bytes += to_json(&item).len();
                indexes.push(at);
                some.push(item);
            }
            match self.execute(command(some)).await {
                Ok(mut refusals) => {
                    for (position, at) in indexes.into_iter().enumerate() {
                        results[at] = refusals.remove(&position).map_or(Ok(()), Err);
                    }
                }
                Err(error) => {
                    indexes.extend(valid.by_ref().map(|(at, _)| at));
                    indexes.into_iter().for_each(|at| results[at] = Err(error.clone().into()));
                }
            }
        }
        results
    }

    /// Waits until the views have every change that was committed before the call.
    pub(crate) async fn sync(&self) -> Result<(), CommitError> {
        match &self.target {
            Target::Cluster(_) if planted(Planted::DecidedFromOwnCopy) => Ok(()),
            Target::Cluster(node) => Ok(node.sync(REPLICATION_TIMEOUT).await?),
            _ => self.execute(Nothing).await,
        }
    }

    async fn execute_here<C: Command>(&self, command: C) -> Result<C::Output, CommitError> {
        let commits_before = self.commits();
        let turn = self.applied.turn.clone().lock_owned().await;
        let (mut changes, output) = {
            let state = self.applied.lock();
            let (Proposal { delete_prefixes, records, .. }, output) =
                validate(&command, &state.values, &state.image);
            let deleted = delete_prefixes.iter().flat_map(|prefix| {
                names(&state.values, prefix).map(move |name| Change::delete(format!("{prefix}{name}")))
            });
            (Vec::from_iter(deleted.chain(records.into_iter().map(Change::from))), output)
        };
        // Another stateless broker may have taken over, and only a commit that starts after this call
        // disproves that. If two have finished since the call, the second is such a commit. Otherwise write a
        // barrier.
        if changes.is_empty()
            && matches!(self.target, Target::Table(_))
            && self.commits() < commits_before + 2
        {
            changes.push(Change::delete(BARRIER));
        } else if changes.is_empty() {
            return Ok(output);
        }
        let journal = self.clone();
        let committing = async move {
            let _turn = turn;
            journal.commit(changes).await.map(|()| output)
        };
        let Ok(runtime) = Handle::try_current() else { return committing.await };
        runtime
            .spawn(committing)
            .await
            .map_err(|_| CommitError::Unknown("the broker is shutting down".into()))?
    }

    fn commits(&self) -> u64 {
        self.applied.commits.load(Ordering::Relaxed)
    }

    /// Writes and applies a single broker's changes. The caller holds the lock `Applied::turn`.
    async fn commit(&self, changes: Vec<Change>) -> Result<(), CommitError> {
        let unknown = |error: JournalError| CommitError::Unknown(error.to_string());
        let views = self.applied.views();
        for view in &views {
            view.prepare(&changes).await.map_err(CommitError::Failed)?;
        }
        self.write_without_timeout(changes.clone()).await.map_err(|error| match error {
            // The write may have reached the disk or the store, where the next start finds it.
            CommitError::Failed(
                error @ JournalError::Append(AppendError::Halted { .. } | AppendError::Closed),
            ) => unknown(error),
            error => error,
        })?;
        self.applied.commits.fetch_add(1, Ordering::Relaxed);
        self.applied.update(&changes);
        self.apply(&changes).map_err(unknown)?;
        for view in &views {
            view.finish().await.map_err(unknown)?;
        }
        Ok(())
    }

    /// Gives up when the store stops taking changes. Waiting behind other commands is no timeout.
    async fn unless_stalled<T>(
        &self,
        work: impl Future<Output = Result<T, CommitError>>,
    ) -> Result<T, CommitError> {
        let mut work = pin!(work);
        loop {
            let before = self.commits();
            match timeout(REPLICATION_TIMEOUT, &mut work).await {
                Ok(result) => return result,
                Err(_) if self.commits() > before => {}
                Err(_) => return Err(CommitError::Unknown("the object store does not respond".into())),
            }
        }
    }
}

async fn execute_in_cluster<C: Command>(node: &Node, encoded: String) -> Result<C::Output, CommitError> {
    let (outcome, output) = node.execute(encoded, REPLICATION_TIMEOUT).await?;
    let unreadable = |error| CommitError::Unknown(format!("cannot read the controller's response: {error}"));
    let output = serde_json::from_str(&output).map_err(unreadable)?;
    let refusals = outcome.refusals.iter().map(|(index, refusal)| (*index, refusal.into()));
    C::finish(output, refusals.collect()).map_err(CommitError::Refused)
}
