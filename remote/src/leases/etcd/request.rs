//! Sends a request with retries and hedging: first to the member that last responded, then to the others.
//!
//! A member that is starting or frozen accepts connections but does not respond. Waiting for its timeout
//! could let a lease expire while the other members are healthy.

use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use etcd_client::Error;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, sleep, timeout};

use super::member::{Member, says};
use super::options::EtcdOptions;
use crate::backoff::Backoff;
use crate::leases::{LeaseId, MetadataError};
use crate::store::{self, StatsRecorder};

/// How long to wait before also trying the next member: many etcd commits, but a small part of its shortest
/// lease.
const HEDGE_AFTER: Duration = Duration::from_millis(250);
/// How long one member may take to answer. It may be dead, or have no leader.
pub(super) const ATTEMPT: Duration = Duration::from_secs(2);
/// How long to retry while no member responds: enough for several elections.
const DEADLINE: Duration = Duration::from_secs(15);
/// The delay between attempts.
pub(super) const BACKOFF: Backoff = Backoff { first_ms: 20, max_ms: 500 };

/// gRPC's codes for what would be answered the same again: invalid argument, already exists, permission
/// denied, failed precondition, out of range, unimplemented, unauthenticated.
const FINAL: [i32; 7] = [3, 6, 7, 9, 11, 12, 16];
const NOT_FOUND: i32 = 5;

/// etcd reports a full database with the code that otherwise means "retry later".
const NO_SPACE: &str = "database space exceeded";
const NO_SPACE_ADVICE: &str = "etcd has reached its quota and accepts no writes. Run `etcdctl compact`, \
    `etcdctl defrag` and `etcdctl alarm disarm`, and start etcd with --auto-compaction-retention=1h";
/// A learner, which is a member that is still joining, refuses with a final code since etcd 3.6.
const LEARNER: &str = "not supported for learner";
const TLS_ADVICE: &str = "check ETCDCTL_CACERT, ETCDCTL_CERT and ETCDCTL_KEY";

/// Why there is no answer.
#[derive(Debug)]
pub(super) enum Failure {
    /// A lease that the request names has ended.
    NoLease,
    /// It would be the same again.
    Refused(String),
    /// Nobody answered.
    Silent(String),
    /// The member and this client do not accept each other's certificates. Another member may.
    Untrusted(String),
}

impl Failure {
    /// What an error of the client means.
    pub(super) fn of(error: &Error) -> Failure {
        match error {
            Error::GRpcStatus(status) if status.code() as i32 == NOT_FOUND => Failure::NoLease,
            // The client's words for an answer without time to live.
            Error::LeaseKeepAliveError(reason) if reason == "lease not found" => Failure::NoLease,
            _ if says(error, &[NO_SPACE]) => Failure::Refused(format!("{NO_SPACE}: {NO_SPACE_ADVICE}")),
            Error::GRpcStatus(status) if says(error, &[LEARNER]) => {
                Failure::Silent(status.message().to_owned())
            }
            Error::GRpcStatus(status) if FINAL.contains(&(status.code() as i32)) => {
                Failure::Refused(status.message().to_owned())
            }
            Error::GRpcStatus(status) => Failure::of_connection(status.message(), status),
            Error::TransportError(transport) => Failure::of_connection(&error.to_string(), transport),
            Error::InvalidArgs(_) | Error::InvalidUri(_) => Failure::Refused(error.to_string()),
            other => Failure::Silent(other.to_string()),
        }
    }

    /// The message says only that the transport failed; the innermost cause says why.
    fn of_connection(message: &str, error: &dyn std::error::Error) -> Failure {
        let cause = std::iter::successors(error.source(), |cause| cause.source()).last();
        let cause = cause.map(ToString::to_string).filter(|cause| !message.contains(cause));
        let reason = cause.map_or_else(|| message.to_owned(), |cause| format!("{message}: {cause}"));
        if reason.to_lowercase().contains("certificate") || reason.contains("UnknownCA") {
            Failure::Untrusted(format!("{reason}; {TLS_ADVICE}"))
        } else {
            Failure::Silent(reason)
        }
    }

    pub(super) fn into_reason(self) -> String {
        match self {
            Failure::NoLease => "the request's lease does not exist".to_owned(),
            Failure::Refused(reason) | Failure::Silent(reason) | Failure::Untrusted(reason) => reason,
        }
    }

    /// Its kind in the metrics.
    fn kind(&self) -> store::Failure {
        match self {
            Failure::NoLease => store::Failure::NotFound,
            Failure::Refused(_) | Failure::Untrusted(_) => store::Failure::Refused,
            Failure::Silent(_) => store::Failure::Unreachable,
        }
    }

    /// The same for whoever asked, about `lease` if there was one.
    pub(super) fn at(self, store: &str, lease: Option<LeaseId>) -> MetadataError {
        let store = store.to_owned();
        match (self, lease) {
            (Failure::NoLease, Some(lease)) => MetadataError::NoSuchLease(lease),
            (Failure::Silent(reason), _) => MetadataError::Unavailable { store, reason },
            (refused, _) => MetadataError::Refused { store, reason: refused.into_reason() },
        }
    }
}

/// All members; there is at least one.
pub(super) struct Members {
    all: Vec<Member>,
    /// Which of them gave the last answer.
    answered: AtomicUsize,
    /// By operation.
    pub(super) stats: StatsRecorder<&'static str>,
}

impl Members {
    /// Those at `endpoints`. None of them has to be there yet.
    pub(super) async fn at(endpoints: &[String], options: &EtcdOptions) -> Result<Members, Failure> {
        if endpoints.is_empty() {
            return Err(Failure::Refused(
                "no etcd member is configured: give one as http://host:2379".to_owned(),
            ));
        }
        let mut all = Vec::with_capacity(endpoints.len());
        for endpoint in endpoints {
            all.push(Member::at(endpoint, options).await?);
        }
        Ok(Members { all, answered: AtomicUsize::new(0), stats: StatsRecorder::default() })
    }

    /// Retries until a member responds. A write must be safe to send twice, even concurrently.
    pub(super) async fn ask<T, F>(
        &self,
        operation: &'static str,
        request: impl Fn(&Member) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let until = Instant::now() + DEADLINE;
        let mut failures = 0;
        loop {
            let began = Instant::now();
            let answer = self.ask_each(&request).await;
            let is_retry = failures > 0;
            self.stats.record(operation, is_retry, began.elapsed(), answer.as_ref().err().map(Failure::kind));
            match answer {
                Err(Failure::Silent(reason)) if Instant::now() < until => {
                    tracing::debug!(reason, "an etcd request failed; retrying");
                }
                answer => return answer,
            }
            failures += 1;
            sleep(BACKOFF.delay(failures)).await;
        }
    }

    /// The first answer of any member. Each is asked once, when the one before has failed or takes long.
    async fn ask_each<T, F>(&self, request: &impl Fn(&Member) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (first, count) = (self.answered.load(Ordering::Relaxed), self.all.len());
        let mut unasked = (first..count).chain(0..first);
        let (mut asked, mut silence, mut distrust) = (FuturesUnordered::new(), None, String::new());
        loop {
            if let Some(index) = unasked.next() {
                let answer = timeout(ATTEMPT, self.all[index].send(request));
                asked.push(async move { (index, answer.await) });
            }
            let Ok(ended) = timeout(HEDGE_AFTER, asked.next()).await else { continue };
            let Some((index, answer)) = ended else {
                return Err(silence.map_or(Failure::Refused(distrust), Failure::Silent));
            };
            match answer {
                Err(_) => silence = Some(format!("timed out after {ATTEMPT:?}")),
                Ok(Err(Failure::Silent(reason))) => silence = Some(reason),
                Ok(Err(Failure::Untrusted(reason))) => distrust = reason,
                Ok(answer) => {
                    self.answered.store(index, Ordering::Relaxed);
                    return answer;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    #[test]
    fn a_learners_refusal_leaves_the_request_to_another_member() {
        let of = |message| Failure::of(&Error::GRpcStatus(Status::failed_precondition(message)));
        assert!(matches!(of("etcdserver: rpc not supported for learner"), Failure::Silent(_)));
        assert!(matches!(of("etcdserver: lease already exists"), Failure::Refused(_)));
    }
}
