//! Keeps a new producer's batches in order when its first one is refused.
//!
//! A partition takes any sequence number from a producer that it does not know. So if the leader becomes
//! ready between two batches in flight, it would store the second, and then reject the retry of the first for
//! good.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use uuid::Uuid;

use crate::batch::BatchHeader;

/// The batches that were in flight behind the first arrive within this time. It may be retried elsewhere.
const HOLD: Duration = Duration::from_secs(2);
const REMEMBERED_MAX: usize = 10_000;

/// A topic and partition, and a producer id.
type Key = ((Uuid, i32), i64);

/// The first batches that one connection was refused.
#[derive(Default)]
pub(super) struct FirstBatches(Mutex<HashMap<Key, Instant>>);

impl FirstBatches {
    /// Passes on `admission`, unless the batch would overtake its producer's first.
    pub(super) fn keep_order<T>(
        &self,
        partition: (Uuid, i32),
        batch: &[u8],
        admission: Result<T, ResponseError>,
    ) -> Result<T, ResponseError> {
        let mut refused = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if admission.is_ok() && refused.is_empty() {
            return admission;
        }
        let Some(header) = BatchHeader::read(batch).ok().filter(BatchHeader::is_idempotent) else {
            return admission;
        };
        refused.retain(|_, at| at.elapsed() < HOLD);
        let key = (partition, header.producer_id);
        match (header.base_sequence, &admission) {
            (0, Err(_)) if refused.len() < REMEMBERED_MAX => drop(refused.insert(key, Instant::now())),
            (0, _) => drop(refused.remove(&key)),
            (_, Ok(_)) if refused.contains_key(&key) => return Err(ResponseError::NotLeaderOrFollower),
            _ => {}
        }
        admission
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::records::Record;

    use super::*;
    use crate::batch::tests::{batch, record};

    #[test]
    fn a_later_batch_waits_for_the_retry_of_the_first() {
        let (batches, refused) = (FirstBatches::default(), Err(ResponseError::NotLeaderOrFollower));
        let send = |sequence, admission| {
            let bytes = batch(&[Record { producer_id: 7, sequence, ..record(0, None, Some("value")) }]);
            batches.keep_order((Uuid::nil(), 0), &bytes, admission)
        };
        let outcomes = [send(0, refused), send(1, Ok(())), send(0, Ok(())), send(1, Ok(()))];
        assert_eq!(outcomes, [refused, refused, Ok(()), Ok(())]);
    }
}
