//! Consumers that look up offsets, and later check their positions for a truncation (KIP-320).

use kafka_protocol::ResponseError::OffsetOutOfRange;

use crate::campaign::chance;
use crate::campaign::phases::Run;
use crate::campaign::plan::Partition;
use crate::client::Isolation::Uncommitted;
use crate::client::{Client, LATEST_TIERED, Result, is_retriable};

/// An offset, and the leader epoch that a consumer keeps with it.
type Position = (Partition, i64, i32);

pub(super) async fn run(run: &Run) {
    let (client, began_ms, mut positions) = (run.client(), thalweg_io::wall_ms(), Vec::new());
    while run.goes_on(0..1000).await {
        let outcome = match fastrand::choice(&positions).copied().filter(|_| chance(50)) {
            Some(position) => validate(&client, position).await,
            None => {
                // The negative ones ask for the ends of the log, or for its latest time.
                let times = if chance(70) { began_ms..=thalweg_io::wall_ms() } else { LATEST_TIERED..=-1 };
                seek(run, &client, fastrand::i64(times), &mut positions).await
            }
        };
        match outcome {
            Err(error) if !is_retriable(error) => run.fatal("a consumer that seeks", error).await,
            _ => positions.retain(|(_, _, epoch)| *epoch >= 0),
        }
    }
}

async fn seek(run: &Run, client: &Client, time: i64, positions: &mut Vec<Position>) -> Result<()> {
    let partition = run.plan.any_partition();
    let look_up = async |node| client.list_offset_at(node, partition.key(), time, Uncommitted).await;
    let found = client.attempt(partition.leader(), look_up).await?;
    let (offset, epoch) = (found.offset, found.leader_epoch);
    if offset < 0 {
        return Ok(());
    } else if time >= 0 {
        let kept = run.history().log(partition).first_kept_since(time);
        promise!(found.timestamp >= time, "{partition:?} finds the earlier {found:?} for the time {time}");
        promise!(
            kept.is_none_or(|it| offset <= it),
            "{partition:?} skips {kept:?} for the time {time}: {found:?}"
        );
    }
    positions.push((partition, offset, epoch));
    let fetch = async |node| client.fetch(node, partition.key(), offset, Uncommitted, 0).await;
    let batches = match client.attempt(partition.leader(), fetch).await {
        Err(OffsetOutOfRange) if offset < run.history().log(partition).possible_start().1 => Vec::new(),
        fetched => fetched?.batches,
    };
    if let Some((offsets, of_batch)) = batches.first() {
        promise!(
            time < 0 || !offsets.contains(&offset) || [-1, *of_batch].contains(&epoch),
            "{partition:?} has a batch of epoch {of_batch} at {offset}, but ListOffsets says {epoch}"
        );
        positions.push((partition, offsets.end, *of_batch));
    }
    Ok(())
}

/// No committed record is ever truncated, so every position stays valid.
async fn validate(client: &Client, (partition, offset, epoch): Position) -> Result<()> {
    let ask = async |node| {
        let partitions = client.metadata(node, partition.topic.name()).await?.partitions;
        let known = partitions.iter().filter(|it| it.partition_index == partition.index);
        let current = known.map(|it| it.leader_epoch).fold(epoch, i32::max);
        client.end_of_epoch(node, partition.key(), epoch, current).await
    };
    let (ended, end) = client.attempt(partition.leader(), ask).await?;
    promise!(
        (0..=epoch).contains(&ended) && end >= offset,
        "{partition:?} was at {offset} in epoch {epoch}, but says that epoch {ended} ended at {end}"
    );
    Ok(())
}
