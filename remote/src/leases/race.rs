//! Tests that a metadata store enforces conditional writes, by racing writers. Not every server that
//! implements etcd's protocol does.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;

use super::keys::RACES;
use super::{Condition, LeaseId, Metadata, MetadataError, Put};
use crate::store::race::RaceReport;

/// What is raced for goes with a lease, should this process end in the middle.
const LEASE: Duration = Duration::from_secs(300);

/// Lets `writers` create one key at the same time, then change it at the same time as it was found, and that
/// `rounds` times. Nothing stays there.
///
/// # Errors
/// [`MetadataError`]: the store did not respond, which says nothing about its atomicity.
pub async fn race(
    metadata: &Arc<dyn Metadata>,
    rounds: u32,
    writers: u32,
) -> Result<RaceReport, MetadataError> {
    let lease = metadata.grant(LEASE).await?.id;
    let mut report = RaceReport { writers, ..RaceReport::default() };
    let mut raced = Ok(());
    for round in 0..rounds {
        raced = one_round(metadata, &format!("{RACES}{:x}/{round}", lease.0), lease, &mut report).await;
        if raced.is_err() {
            break;
        }
    }
    let ended = metadata.revoke(lease).await;
    raced.and(ended).map(|()| report)
}

async fn one_round(
    metadata: &Arc<dyn Metadata>,
    key: &str,
    lease: LeaseId,
    report: &mut RaceReport,
) -> Result<(), MetadataError> {
    report.rounds += 1;
    for change in ["created", "changed"] {
        let there = metadata.get(key).await?;
        let condition = Condition::unchanged(key, there.as_ref());
        let mut racing = JoinSet::new();
        for writer in 0..report.writers {
            let put = Put::new(key, format!("{change} by {writer}")).with_lease(lease);
            racing.spawn(written(metadata.clone(), put, condition.clone()));
        }
        let answers: Result<Vec<_>, _> = racing.join_all().await.into_iter().collect();
        let winners: Vec<Bytes> = answers?.into_iter().flatten().collect();
        report.count_winners(winners.len());
        match metadata.get(key).await? {
            Some(entry) => report.other_bytes += u32::from(!winners.contains(&entry.value)),
            None => report.not_seen += 1,
        }
    }
    Ok(())
}

/// Puts a value if it is the first to do so, and returns it then.
async fn written(
    metadata: Arc<dyn Metadata>,
    put: Put,
    condition: Condition,
) -> Result<Option<Bytes>, MetadataError> {
    let value = put.value.clone();
    match metadata.put_if(put, &[condition]).await {
        Ok(_) => Ok(Some(value)),
        Err(MetadataError::Conflict { .. }) => Ok(None),
        Err(other) => Err(other),
    }
}
