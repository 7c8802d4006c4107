//! What monitoring sees of a broker's transactions.

use std::sync::atomic::Ordering;

use crate::transactions::Transactions;
use crate::transactions::usage::Weight;

#[derive(Debug, Default)]
pub(crate) struct TransactionFigures {
    pub ids: u64,
    pub open: u64,
    pub bytes: u64,
    /// The part of `bytes` that is for ids with an open transaction.
    pub open_bytes: u64,
    /// Idle ids that were forgotten to make room.
    pub evicted: u64,
    /// Committed, aborted on request, and timed out.
    pub ended: [u64; 3],
    /// The age of the oldest open transaction that this broker coordinates.
    pub oldest_ms: u64,
    /// The same in the partitions that it leads. This also shows one that no coordinator knows.
    pub oldest_in_partition_ms: u64,
}

impl TransactionFigures {
    /// It visits every id and partition, so it belongs on a thread that may block.
    pub(crate) fn of(transactions: &Transactions) -> TransactionFigures {
        if !transactions.is_in_use() {
            return TransactionFigures::default();
        }
        let entries = transactions.partitions().into_iter().flatten().flat_map(|it| it.entries());
        let open = entries.filter_map(|entry| {
            let current = entry.lock();
            let record = current.record.as_ref().filter(|it| it.state.is_open())?;
            Some((record.started_ms, Weight::of(&entry.id, Some(record)).bytes()))
        });
        let (started, sizes): (Vec<_>, Vec<_>) = open.unzip();
        let topics = transactions.services.topics.topics();
        let led = topics.iter().flat_map(|topic| topic.partitions.iter()).filter_map(|it| it.leader().ok());
        let now_ms = transactions.services.clock.now_ms();
        let age = |since: Option<i64>| since.map_or(0, |ms| now_ms.saturating_sub(ms).max(0).cast_unsigned());
        let [ids, open, bytes] = transactions.usage.used();
        TransactionFigures {
            ids,
            open,
            bytes,
            open_bytes: sizes.into_iter().sum(),
            evicted: transactions.evicted.load(Ordering::Relaxed),
            ended: transactions.outcomes.each_ref().map(|count| count.load(Ordering::Relaxed)),
            oldest_ms: age(started.into_iter().min()),
            oldest_in_partition_ms: age(led.filter_map(|it| it.oldest_open_ms()).min()),
        }
    }
}
