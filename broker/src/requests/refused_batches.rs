//! Keeps a producer's batches in order when a node refuses one of them before it leads the partition.
//!
//! A new leader takes any later sequence number from a producer that it does not know, or whose last batches
//! compaction may have removed. So if it becomes ready between two batches in flight, it would store the
//! second, and then reject the retry of the first for good.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;

use crate::batch::BatchHeader;
use crate::requests::Refusal;
use crate::topics::TOPIC_BYTES_MAX;

/// The batches that were in flight behind a refused one arrive within this time. It may be retried elsewhere.
const HOLD: Duration = Duration::from_secs(2);
const REMEMBERED_MAX: usize = 10_000;

/// A topic and partition, and a producer id.
type Key = (Box<str>, i32, i64);

#[derive(Default)]
struct Refusals {
    /// The lowest sequence number that was refused, and when.
    lowest: HashMap<Key, (i32, Instant)>,
    /// When the last of them expires.
    until: Option<Instant>,
}

/// The batches that one connection was refused.
#[derive(Default)]
pub(super) struct RefusedBatches(Mutex<Refusals>);

impl RefusedBatches {
    /// Holds back the batches that follow one which its producer will retry.
    pub(super) fn remember(&self, place: (&str, i32), batch: &[u8]) {
        let _ = self.keep_order::<()>(place, batch, Err(Refusal::of(ResponseError::NotLeaderOrFollower)));
    }

    /// Passes on `admission`, unless the batch would overtake a refused one of its producer.
    pub(super) fn keep_order<T>(
        &self,
        (topic, partition): (&str, i32),
        batch: &[u8],
        admission: Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let refused = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if refused.until.take_if(|until| *until <= Instant::now()).is_some() {
            refused.lowest = HashMap::new();
        }
        if (admission.is_ok() && refused.lowest.is_empty()) || topic.len() > TOPIC_BYTES_MAX {
            return admission;
        }
        let Some(header) = BatchHeader::read(batch).ok().filter(BatchHeader::is_idempotent) else {
            return admission;
        };
        let (key, sequence) = ((topic.into(), partition, header.producer_id), header.base_sequence);
        let lowest = refused.lowest.get(&key).filter(|(_, at)| at.elapsed() < HOLD).map(|(it, _)| *it);
        // Sequence numbers wrap: half of them are ahead.
        let is_ahead =
            lowest.is_some_and(|it| (1..=i32::MAX / 2).contains(&(sequence.wrapping_sub(it) & i32::MAX)));
        match admission {
            Ok(_) if is_ahead => return Err(Refusal::of(ResponseError::NotLeaderOrFollower)),
            Ok(_) if lowest.is_none_or(|lowest| lowest == sequence) => drop(refused.lowest.remove(&key)),
            Err(_) if !is_ahead && refused.lowest.len() < REMEMBERED_MAX => {
                refused.lowest.insert(key, (sequence, Instant::now()));
                refused.until = Some(Instant::now() + HOLD);
            }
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
    fn a_later_batch_waits_for_the_retry_of_a_refused_one() {
        for (first, second) in [(0, 1), (10, 11), (i32::MAX, 0)] {
            let (batches, refused) = (RefusedBatches::default(), Err(ResponseError::NotLeaderOrFollower));
            let send = |sequence, admission: Result<(), ResponseError>| {
                let bytes = batch(&[Record { producer_id: 7, sequence, ..record(0, None, Some("value")) }]);
                batches
                    .keep_order(("orders", 0), &bytes, admission.map_err(Refusal::of))
                    .map_err(|it| it.code())
            };
            let outcomes =
                [send(first, refused), send(second, Ok(())), send(first, Ok(())), send(second, Ok(()))];
            let refused = refused.map_err(|it| it.code());
            assert_eq!(outcomes, [refused, refused, Ok(()), Ok(())]);
        }
    }
}
