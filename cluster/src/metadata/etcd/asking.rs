//! Asking until there is an answer: the member that gave the last one, and the others if that takes long.
//!
//! A member that starts or stands still takes connections and says nothing. To wait that out would cost a
//! lease its life while all the others are well.

use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use etcd_client::{Client, ConnectOptions, Error, KvClient, LeaseClient, WatchClient};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::{Instant, sleep, timeout};

use crate::metadata::{LeaseId, MetadataError};

/// Pings on connections with requests or watches under way. etcd hangs up on who sends more than one in 5 s.
const PING_EVERY: Duration = Duration::from_secs(6);
/// How long a member may take to answer one.
const PING_WITHIN: Duration = Duration::from_secs(3);
/// Most bytes of an answer: a listing comes in one.
const ANSWER_BYTES_MAX: usize = 256 << 20;
/// How long a member is the only one asked: many commits of etcd's, and a small part of its shortest lease.
const HEDGE_AFTER: Duration = Duration::from_millis(250);
/// How long one member may take to answer. It may be dead, or have no leader.
const ATTEMPT: Duration = Duration::from_secs(2);
/// How long there may be no answer from any: several elections.
const PATIENCE: Duration = Duration::from_secs(15);
/// The first pause between two attempts; each is twice the one before.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The longest.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(500);

/// gRPC's codes for what would be answered the same again: invalid argument, already exists, permission
/// denied, failed precondition, out of range, unimplemented, unauthenticated.
const FINAL: [i32; 7] = [3, 6, 7, 9, 11, 12, 16];
const NOT_FOUND: i32 = 5;

/// Why there is no answer.
#[derive(Debug)]
pub(super) enum Failure {
    /// A lease that the request names has ended.
    NoLease,
    /// It would be the same again.
    Refused(String),
    /// Nobody answered.
    Silent(String),
}

impl Failure {
    /// What an error of the client means.
    pub(super) fn of(error: &Error) -> Failure {
        match error {
            Error::GRpcStatus(status) if status.code() as i32 == NOT_FOUND => Failure::NoLease,
            // The client's words for an answer without time to live.
            Error::LeaseKeepAliveError(reason) if reason == "lease not found" => Failure::NoLease,
            Error::GRpcStatus(status) if FINAL.contains(&(status.code() as i32)) => {
                Failure::Refused(status.message().to_owned())
            }
            Error::GRpcStatus(status) => Failure::Silent(status.message().to_owned()),
            Error::InvalidArgs(_) | Error::InvalidUri(_) => Failure::Refused(error.to_string()),
            other => Failure::Silent(other.to_string()),
        }
    }

    /// The same for whoever asked, about `lease` if there was one.
    pub(super) fn at(self, store: &str, lease: Option<LeaseId>) -> MetadataError {
        let store = store.to_owned();
        match (self, lease) {
            (Failure::NoLease, Some(lease)) => MetadataError::NoSuchLease(lease),
            (Failure::NoLease, None) => {
                MetadataError::Refused { store, reason: "it knows nothing of the request's lease".to_owned() }
            }
            (Failure::Refused(reason), _) => MetadataError::Refused { store, reason },
            (Failure::Silent(reason), _) => MetadataError::Unavailable { store, reason },
        }
    }
}

/// The way to one member. It connects when it is asked something, and again when it has to.
pub(super) struct Member {
    pub(super) kv: KvClient,
    pub(super) lease: LeaseClient,
    pub(super) watch: WatchClient,
}

/// All members; there is at least one.
pub(super) struct Members {
    all: Vec<Member>,
    /// Which of them gave the last answer.
    answered: AtomicUsize,
}

impl Members {
    /// Those at `endpoints`. None of them has to be there yet.
    pub(super) async fn at(endpoints: &[String]) -> Result<Members, Failure> {
        if endpoints.is_empty() {
            return Err(Failure::Refused("no member is named: give one as http://host:2379".to_owned()));
        }
        let options = ConnectOptions::new()
            .with_keep_alive(PING_EVERY, PING_WITHIN)
            .with_keep_alive_while_idle(false)
            .with_connect_timeout(ATTEMPT)
            // A member without a leader ends its watches, and they go on at another one.
            .with_require_leader(true);
        let mut all = Vec::with_capacity(endpoints.len());
        for endpoint in endpoints {
            let client = Client::connect([endpoint], Some(options.clone())).await;
            let client = client.map_err(|error| Failure::of(&error))?;
            all.push(Member {
                kv: client.kv_client().max_decoding_message_size(ANSWER_BYTES_MAX),
                watch: client.watch_client().max_decoding_message_size(ANSWER_BYTES_MAX),
                lease: client.lease_client(),
            });
        }
        Ok(Members { all, answered: AtomicUsize::new(0) })
    }

    /// Asks until there is an answer. A request that changes something must bear being made twice, also at
    /// the same time.
    pub(super) async fn ask<T, F>(&self, request: impl Fn(&Member) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let until = Instant::now() + PATIENCE;
        let mut pause = PAUSE_MIN;
        loop {
            match self.ask_each(&request).await {
                Err(Failure::Silent(reason)) if Instant::now() < until => {
                    tracing::debug!(reason, "asking etcd again");
                }
                answer => return answer,
            }
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// The first answer of any member. Each is asked once, when the one before has failed or takes long.
    async fn ask_each<T, F>(&self, request: &impl Fn(&Member) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (first, count) = (self.answered.load(Ordering::Relaxed), self.all.len());
        let mut unasked = (first..count).chain(0..first);
        let (mut asked, mut silence) = (FuturesUnordered::new(), String::new());
        loop {
            if let Some(index) = unasked.next() {
                let answer = timeout(ATTEMPT, request(&self.all[index]));
                asked.push(async move { (index, answer.await) });
            }
            let Ok(ended) = timeout(HEDGE_AFTER, asked.next()).await else { continue };
            let Some((index, answer)) = ended else { return Err(Failure::Silent(silence)) };
            match answer.map(|answer| answer.map_err(|error| Failure::of(&error))) {
                Err(_) => silence = format!("nothing within {ATTEMPT:?}"),
                Ok(Err(Failure::Silent(reason))) => silence = reason,
                Ok(answer) => {
                    self.answered.store(index, Ordering::Relaxed);
                    return answer;
                }
            }
        }
    }
}
