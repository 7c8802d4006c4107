//! Whether the etcd that is to keep shared metadata can be trusted with it: each member asked, writes timed,
//! and writers raced.

use std::sync::Arc;
use std::time::{Duration, Instant};

use thalweg::internal::probe::stats::median;
use thalweg_remote::internal::leases::keys::RACES;
use thalweg_remote::internal::leases::{Etcd, EtcdOptions, Metadata, Put, race};
use thalweg_remote::leases::MetadataError;
use thalweg_tuning::{Examined, Finding, Verdict};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::store::{RACE_MAX, ROUNDS, TRIES, WRITERS, finding};
use crate::commands::tier::runtime;

/// The middle of writes may take so long, ms: that is how often a leader tells the members by default that it
/// is there, and elections begin where they wait for their disks (etcd's tuning guide).
const SLOW_MS: f64 = 100.0;
/// Longest that a member may take to answer at all: an election is over by then.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// Keys of this try live so long, should it end in the middle.
const LEASE: Duration = Duration::from_secs(60);

/// Asks the members at `endpoints`. Nothing stays there.
pub(super) fn examine(endpoints: &[String]) -> anyhow::Result<Vec<Examined>> {
    let examined = |id, title, finding| Examined { topic: "metadata", id, title, finding };
    runtime()?.block_on(async {
        let silent = silent(endpoints).await;
        if silent.len() == endpoints.len() {
            let advice = "check that etcd runs and that these are its client URLs; TLS and login are set by \
                          ETCDCTL_CACERT, ETCDCTL_CERT, ETCDCTL_KEY, ETCDCTL_USER and ETCDCTL_PASSWORD";
            let fails = finding(Verdict::Fail, "no response".into(), silent.join("; "), Some(advice));
            return Ok(vec![examined("etcd-answers", "etcd", fails)]);
        }
        let etcd: Arc<dyn Metadata> =
            Arc::new(Etcd::connect_with(endpoints, &EtcdOptions::from_env()).await?);
        let answers = ask(&etcd, &silent, endpoints.len()).await;
        let answers = answers.unwrap_or_else(|error| {
            let advice = "etcd serves reads but no writes: check its quota, its quorum and the user's role";
            finding(Verdict::Fail, "writes fail".into(), error.to_string(), Some(advice))
        });
        let writes = answers.verdict != Verdict::Fail;
        let mut found = vec![examined("etcd-answers", "etcd", answers)];
        if writes {
            found.push(examined("etcd-conditions", "conditional writes", compete(&etcd).await));
        }
        Ok(found)
    })
}

/// The members that do not answer, each with what it says instead.
async fn silent(endpoints: &[String]) -> Vec<String> {
    let asked: JoinSet<_> = endpoints.iter().cloned().map(answers).collect();
    asked.join_all().await.into_iter().filter_map(Result::err).collect()
}

async fn answers(endpoint: String) -> Result<(), String> {
    let etcd = Etcd::connect_with(std::slice::from_ref(&endpoint), &EtcdOptions::from_env()).await;
    let etcd = etcd.map_err(|error| error.to_string())?;
    match timeout(ANSWERS_WITHIN, etcd.get(RACES)).await {
        Ok(answer) => answer.map(drop).map_err(|error| error.to_string()),
        Err(_) => Err(format!("{endpoint} did not respond within {} s", ANSWERS_WITHIN.as_secs())),
    }
}

/// How long a write and a read take.
async fn ask(etcd: &Arc<dyn Metadata>, silent: &[String], members: usize) -> Result<Finding, MetadataError> {
    let lease = etcd.grant(LEASE).await?.id;
    let key = format!("{RACES}{:x}", lease.0);
    let mut taken_ms = [Vec::new(), Vec::new()];
    for _ in 0..TRIES {
        let begun = Instant::now();
        etcd.put_if(Put::new(&*key, "doctor").with_lease(lease), &[]).await?;
        let written = Instant::now();
        etcd.get(&key).await?;
        taken_ms[0].push((written - begun).as_secs_f64() * 1000.0);
        taken_ms[1].push(written.elapsed().as_secs_f64() * 1000.0);
    }
    etcd.revoke(lease).await?;
    let [write, read] = taken_ms.map(|taken| median(&taken));
    let found = format!("write {write:.1} ms, read {read:.1} ms");
    Ok(if !silent.is_empty() {
        let reason = format!("{} of {members} members do not respond: {}", silent.len(), silent.join("; "));
        finding(Verdict::Warn, found, reason, Some("restart them: etcd stops when it loses its quorum"))
    } else if write > SLOW_MS {
        let reason = "writes are slow enough to cause missed heartbeats and leader elections";
        finding(Verdict::Warn, found, reason, Some("give etcd a disk of its own, near this host"))
    } else {
        finding(Verdict::Pass, found, "every member responds", None)
    })
}

/// Whether it keeps the one promise that owners and progress are built on.
async fn compete(etcd: &Arc<dyn Metadata>) -> Finding {
    match timeout(RACE_MAX, race(etcd, ROUNDS, WRITERS)).await {
        Ok(Ok(report)) if report.is_trustworthy() => {
            finding(Verdict::Pass, "one winner per race".into(), report.to_string(), None)
        }
        Ok(Ok(report)) => {
            let advice = "do not use this cluster: fencing would fail, and two processes could own one log";
            finding(Verdict::Fail, "broken".into(), report.to_string(), Some(advice))
        }
        Ok(Err(error)) => finding(Verdict::Unknown, "not finished".into(), error.to_string(), None),
        Err(_) => {
            let reason = format!("{ROUNDS} races took more than {} s", RACE_MAX.as_secs());
            finding(Verdict::Unknown, "not finished".into(), reason, Some("try again when etcd is less busy"))
        }
    }
}
