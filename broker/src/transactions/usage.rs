//! What the transactional ids of a broker use together, and the bounds on that.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;

use crate::transactions::TransactionsConfig;
use crate::transactions::record::Record;

/// The memory of a transactional id, besides its name and its participants.
const ID_BYTES: u64 = 384;
/// The participants of one transaction: more than 60,000 partitions. Its record must fit one batch.
const TRANSACTION_BYTES_MAX: u64 = 512 << 10;
const WARN_EVERY: Duration = Duration::from_secs(10);

/// The ids, the open transactions and the bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Weight([u64; 3]);

impl Weight {
    pub(super) fn of(id: &str, record: Option<&Record>) -> Weight {
        let weigh = |it: &Record| {
            [1, it.state.is_open().into(), ID_BYTES + id.len() as u64 + it.participants.bytes()]
        };
        Weight(record.map(weigh).unwrap_or_default())
    }
}

#[derive(Debug, Default)]
struct Totals {
    used: Weight,
    warned: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Usage(Mutex<Totals>);

impl Usage {
    fn lock(&self) -> MutexGuard<'_, Totals> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Refuses a change that grows beyond a bound. Changes that are being stored may exceed it a little.
    pub(super) fn check(
        &self,
        config: &TransactionsConfig,
        id: &str,
        (before, after): (Weight, Weight),
    ) -> Result<(), ResponseError> {
        let bounds = [
            (config.ids_max, "too many transactional ids: raise transactions.ids_max"),
            (config.open_max, "too many open transactions: raise transactions.open_max"),
            (config.bytes_max, "transactions use too much memory: raise transactions.bytes_max"),
        ];
        let mut totals = self.lock();
        let exceeds = |at: &usize| {
            let more = after.0[*at].saturating_sub(before.0[*at]);
            more > 0 && totals.used.0[*at] + more > bounds[*at].0
        };
        let (limit, reason) = match (0..3).find(exceeds) {
            Some(at) => bounds[at],
            None if after.0[2] <= TRANSACTION_BYTES_MAX.max(before.0[2]) => return Ok(()),
            None => (TRANSACTION_BYTES_MAX, "the transaction has too many partitions and groups"),
        };
        // The responses have no field for a message.
        if totals.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            totals.warned = Some(Instant::now());
            tracing::warn!(transactional_id = id, limit, "rejected a request: {reason}");
        }
        Err(ResponseError::PolicyViolation)
    }

    /// The ids, the open transactions and the bytes.
    pub(super) fn used(&self) -> [u64; 3] {
        self.lock().used.0
    }

    pub(super) fn replace(&self, before: Weight, after: Weight) {
        let used = &mut self.lock().used.0;
        *used = std::array::from_fn(|at| used[at] + after.0[at] - before.0[at]);
    }
}
