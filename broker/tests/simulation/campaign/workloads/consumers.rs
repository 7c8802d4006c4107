//! Consumers that assign their partitions themselves.

use kafka_protocol::ResponseError::OffsetOutOfRange;

use crate::campaign::chance;
use crate::campaign::history::{Read, now};
use crate::campaign::phases::Run;
use crate::campaign::plan::Partition;
use crate::client::{Client, Isolation, is_retriable};

/// Follows a partition, and sometimes goes back.
pub(super) async fn tail(run: &Run, partition: Partition, isolation: Isolation) {
    let (client, mut position) = (run.client(), 0);
    while run.goes_on(0..600).await || position < run.history().log(partition).end_at(now()) {
        if chance(10) && !run.is_ending() {
            position = fastrand::i64(0..=position);
        }
        position = poll(run, &client, (partition, position), isolation, 1500).await;
    }
}

/// Fetches once, and returns the next position.
pub(super) async fn poll(
    run: &Run,
    client: &Client,
    (partition, from): (Partition, i64),
    isolation: Isolation,
    wait_ms: i32,
) -> i64 {
    let fetch = async |node| client.fetch(node, partition.key(), from, isolation, wait_ms).await;
    let result = client.attempt(partition.leader(), fetch).await;
    let (_, start) = run.history().log(partition).possible_start();
    match result {
        Ok(fetched) => {
            tracing::trace!("{partition:?} from {from}, {isolation:?}: {fetched:?}");
            promise!(fetched.records.is_sorted_by(|a, b| a.0 < b.0), "{partition:?} returns {fetched:?}");
            promise!(fetched.log_start <= start, "{partition:?} has deleted too much: {fetched:?}");
            let (covers, records) = (from..fetched.next, fetched.records.into_iter().collect());
            run.history().log(partition).saw(Read { isolation, covers, records, uploaded: None });
            fetched.next
        }
        Err(OffsetOutOfRange) if from < start => start,
        Err(error) if is_retriable(error) => from,
        Err(error) => run.fatal(&format!("a fetch of {partition:?} at {from}"), error).await,
    }
}
