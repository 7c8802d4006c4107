//! Takes partitions over from their earlier writers. Those that are attached at about the same time share
//! the requests to the store.
//!
//! Only a writer's own data directory reveals that the store has lost its last WAL objects.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use thalweg::Offset;
use tokio::sync::{mpsc, oneshot};

use super::WalError;
use super::fence::Contents;
use super::handle::{Ownership, Shared};
use super::partition::Attached;
use super::replay::replay;

/// Partitions that move together arrive one by one. Without this wait, the first is claimed alone, and the
/// others need a second claim and several more round trips.
const LINGER: Duration = Duration::from_millis(10);

/// A partition to take over, and the channel for its log end offset.
pub(super) type Request = (Arc<Attached>, oneshot::Sender<Result<Offset, WalError>>);

pub(super) async fn run(wal: Arc<Shared>, mut requests: mpsc::UnboundedReceiver<Request>) {
    let mut batch = Vec::new();
    while requests.recv_many(&mut batch, usize::MAX).await > 0 {
        if wal.ownership != Ownership::Exclusive {
            tokio::time::sleep(LINGER).await;
            batch.extend(std::iter::from_fn(|| requests.try_recv().ok()));
        }
        let fenced = fence_predecessors(&wal, &batch).await;
        let (wal, fenced) = (&wal, &fenced);
        let replays = batch.drain(..).map(|(partition, reply)| async move {
            let replayed = match (partition.ended(), fenced) {
                (Some(error), _) => Err(error),
                (None, Err(error)) => Err(error.clone()),
                (None, Ok(streams)) => replay(wal, &partition, streams).await,
            };
            drop(reply.send(replayed));
        });
        join_all(replays).await;
        if fenced.as_ref().is_ok_and(|streams| !streams.is_empty()) {
            wal.wake_cleanup.notify_one();
        }
    }
}

/// Claims the partitions, and ends with [`WalError::Fenced`] those whose claim loses to another process.
/// Fences the streams that earlier writers used for the remaining partitions, and returns their committed
/// batches.
async fn fence_predecessors(wal: &Shared, batch: &[Request]) -> Result<Vec<Arc<Contents>>, WalError> {
    let partitions = || batch.iter().map(|(partition, _)| partition).filter(|it| it.ended().is_none());
    let (mut claims, mut streams) = (wal.claims.lock().await, BTreeSet::new());
    if wal.ownership == Ownership::Exclusive {
        streams = claims.other_streams();
    } else if partitions().next().is_some() {
        let claimed = partitions().map(|it| (it.name().to_owned(), it.epoch)).collect();
        claims.claim(&*wal.store, claimed).await?;
        for partition in partitions() {
            match claims.refuses(partition.name(), partition.epoch) {
                true => partition.end(WalError::Fenced),
                false => streams.extend(claims.predecessors(partition.name(), partition.epoch)),
            }
        }
    }
    drop(claims);
    wal.check_root().await?;
    let contents = wal.fenced_streams.fence_all(&*wal.store, streams).await?;
    // Refresh the manifest after reading the streams, so that it covers every object that was merged and
    // deleted meanwhile.
    wal.tier.refresh().await?;
    Ok(contents)
}
