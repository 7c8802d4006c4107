//! What the transactional ids of a broker use together, and the bounds on that.

use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use thalweg_io::mutex::lock;

use crate::config::TransactionsConfig;
use crate::transactions::idle::IdleIds;
use crate::transactions::record::{Record, State};

/// The memory of a transactional id, besides its name and its participants.
const ID_BYTES: u64 = 448;
/// The participants of one transaction: more than 60,000 partitions. Its record must fit one batch.
const TRANSACTION_BYTES_MAX: u64 = 512 << 10;
const WARN_EVERY: Duration = Duration::from_secs(10);

/// The ids, the open transactions, the bytes, and the ids that are idle or only wait for their markers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Weight([u64; 4]);

impl Weight {
    pub(super) fn of(id: &str, record: Option<&Record>) -> Weight {
        let weigh = |it: &Record| {
            let bytes = ID_BYTES + id.len() as u64 + it.participants.bytes();
            [1, it.state.is_open().into(), bytes, (it.state != State::Ongoing).into()]
        };
        Weight(record.map(weigh).unwrap_or_default())
    }

    pub(super) fn plus(self, other: Weight) -> Weight {
        Weight(std::array::from_fn(|at| self.0[at] + other.0[at]))
    }

    pub(super) fn bytes(self) -> u64 {
        self.0[2]
    }
}

/// A bound that a change would exceed.
pub(super) struct Excess {
    limit: u64,
    reason: &'static str,
    /// Whether forgetting other ids makes room, now or once their markers are written.
    pub can_make_room: bool,
}

#[derive(Debug, Default)]
struct Totals {
    used: Weight,
    warned: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Usage {
    totals: Mutex<Totals>,
    pub idle: IdleIds,
}

impl Usage {
    fn lock(&self) -> MutexGuard<'_, Totals> {
        lock(&self.totals)
    }

    /// The bound beyond which a change grows. Changes that are being stored may exceed it a little. A change
    /// that has `freed` as much as it adds always fits, also after a bound was lowered.
    pub(super) fn excess(
        &self,
        config: &TransactionsConfig,
        (before, after): (Weight, Weight),
        freed: Weight,
    ) -> Option<Excess> {
        let used = self.lock().used.0;
        let exceeds = |at: usize, limit: u64| {
            let more = after.0[at].saturating_sub(before.0[at]);
            more > freed.0[at] && used[at] + more > limit
        };
        let TransactionsConfig { ids_max, open_max, bytes_max, .. } = *config;
        let (limit, counts_idle_ids, reason) = if after.bytes() > TRANSACTION_BYTES_MAX.max(before.bytes()) {
            (TRANSACTION_BYTES_MAX, false, "the transaction has too many partitions and groups")
        } else if exceeds(1, open_max) {
            (open_max, false, "too many open transactions: raise transactions.open_max")
        } else if exceeds(0, ids_max) {
            (ids_max, true, "too many transactional ids are in use: raise transactions.ids_max")
        } else if exceeds(2, bytes_max) {
            (bytes_max, true, "transactions use too much memory: raise transactions.bytes_max")
        } else {
            return None;
        };
        Some(Excess { limit, reason, can_make_room: counts_idle_ids && used[3] > before.0[3] })
    }

    pub(super) fn refuse(&self, id: &str, Excess { limit, reason, .. }: Excess) -> ResponseError {
        let mut totals = self.lock();
        // The responses have no field for a message.
        if totals.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            totals.warned = Some(Instant::now());
            tracing::warn!(transactional_id = id, limit, "rejected a request: {reason}");
        }
        ResponseError::PolicyViolation
    }

    /// The ids, the open transactions and the bytes.
    pub(super) fn used(&self) -> [u64; 3] {
        let [ids, open, bytes, _] = self.lock().used.0;
        [ids, open, bytes]
    }

    pub(super) fn replace(&self, before: Weight, after: Weight) {
        let used = &mut self.lock().used.0;
        *used = std::array::from_fn(|at| used[at] + after.0[at] - before.0[at]);
    }
}
