//! Commands of the program on a node, which the controller validates and executes at most once.
//!
//! A node sends each command in a session, one at a time and with rising numbers. The controller commits a
//! receipt with the command's changes, from which it or its successor responds to a repeated command.
//!
//! The network may deliver a command after its sender has reported a timeout. So that it cannot undo a later
//! change, the controller returns a command whose keys were written since it was sent. Only a sender that
//! still waits sends it again.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thalweg::Offset;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout_at};

use crate::controller::{Refusal, Request};
use crate::error::ChangeError;
use crate::messages::{Call, Outcome, Proposal, Reply, Submission};
use crate::metadata_log::MetadataLog;
use crate::records::Record;

/// Commands that one node has in flight.
const SESSIONS: usize = 256;
/// A larger result is not stored, so the sender of a repeated command gets a timeout.
const RESPONSE_BYTES_MAX: usize = 4096;
const REFUSALS_MAX: usize = 64;
const RECEIPTS: &str = "replication/receipt/";

/// What the metadata log keeps of a session's last command.
#[derive(Serialize, Deserialize)]
struct Receipt {
    incarnation: u64,
    number: u64,
    result: Option<Executed>,
}

/// The controller's refusals of a command's requests, and the host's response.
pub(super) type Executed = (BTreeMap<usize, Refusal>, String);

pub(super) enum Seen {
    Never,
    Executed(Executed),
    /// It must not be executed, and its result is not known.
    Forgotten,
}

fn receipt_key(submission: &Submission) -> String {
    format!("{RECEIPTS}{}/{}", submission.node, submission.session)
}

pub(super) fn seen(submission: &Submission, values: &BTreeMap<String, Bytes>) -> Seen {
    let receipt =
        values.get(&receipt_key(submission)).and_then(|value| serde_json::from_slice::<Receipt>(value).ok());
    match receipt.filter(|it| it.incarnation == submission.incarnation && it.number >= submission.number) {
        None => Seen::Never,
        Some(Receipt { number, result: Some(result), .. }) if number == submission.number => {
            Seen::Executed(result)
        }
        Some(_) => Seen::Forgotten,
    }
}

pub(super) fn receipt(submission: &Submission, result: &Executed) -> Record {
    let result =
        (result.0.len() <= REFUSALS_MAX && result.1.len() <= RESPONSE_BYTES_MAX).then(|| result.clone());
    Record::json(
        receipt_key(submission),
        Some(&Receipt { incarnation: submission.incarnation, number: submission.number, result }),
    )
}

/// For each key, an offset of the metadata log from which on no command has written it.
pub(super) struct LastWrites {
    /// By the key's checksum. A collision only returns a command needlessly.
    recent: HashMap<u32, Offset>,
    others: Offset,
}

impl LastWrites {
    const KEYS_MAX: usize = 100_000;

    pub(super) fn new(log_end: Offset) -> LastWrites {
        LastWrites { recent: HashMap::new(), others: log_end }
    }

    /// Notes that a proposal is written at `offset`, unless one of its keys was written since `sent_after`.
    pub(super) fn admit(&mut self, proposal: &Proposal, sent_after: Offset, offset: Offset) -> bool {
        let entry = |key: &str| crc32c::crc32c(key.as_bytes());
        let moved = proposal.requests.iter().filter_map(|request| match request {
            Request::Reassign(key, _) | Request::CancelReassignment(key) => Some(entry(&key.to_string())),
            _ => None,
        });
        let entries = Vec::from_iter(proposal.records.iter().map(|record| entry(&record.key)).chain(moved));
        if entries.iter().any(|entry| *self.recent.get(entry).unwrap_or(&self.others) > sent_after) {
            return false;
        }
        if self.recent.len() > LastWrites::KEYS_MAX {
            *self = LastWrites::new(offset);
        }
        self.recent.extend(entries.into_iter().map(|entry| (entry, offset.plus(1))));
        true
    }
}

pub(super) struct Sessions {
    /// The number of each one's last command.
    numbers: Vec<Mutex<u64>>,
    waits: AtomicUsize,
}

impl Default for Sessions {
    fn default() -> Sessions {
        Sessions { numbers: (0..SESSIONS).map(|_| Mutex::new(0)).collect(), waits: AtomicUsize::new(0) }
    }
}

impl Sessions {
    /// It prefers the first that is free, so that the log has few receipts.
    async fn take(&self) -> (usize, MutexGuard<'_, u64>) {
        if let Some(free) = (0..SESSIONS).find_map(|at| Some((at, self.numbers[at].try_lock().ok()?))) {
            return free;
        }
        let at = self.waits.fetch_add(1, Ordering::Relaxed) % SESSIONS;
        (at, self.numbers[at].lock().await)
    }
}

impl MetadataLog {
    pub(crate) async fn execute(
        self: &Arc<Self>,
        command: String,
        limit: Duration,
    ) -> Result<(Outcome, String), ChangeError> {
        let deadline = Instant::now() + limit;
        let (session, mut number) =
            timeout_at(deadline, self.sessions.take()).await.map_err(|_| ChangeError::Timeout)?;
        *number += 1;
        let (node, incarnation) = (self.local.id, self.local.registration.incarnation);
        let sent_after = self.local.applied.end();
        let mut submission = Submission { node, incarnation, session, number: *number, sent_after, command };
        let (outcome, response) = loop {
            let call = Call::Execute(submission.clone());
            match self.call_controller(&call, deadline).await?.0 {
                Reply::Executed(outcome, response) => break (outcome, response),
                Reply::Decided(conflict) if Instant::now() < deadline => submission.sent_after = conflict.end,
                _ => return Err(ChangeError::Timeout),
            }
        };
        drop(number);
        self.local.applied.wait_for(outcome.end, deadline).await?;
        self.settle(outcome.end).await;
        Ok((outcome, response))
    }
}
