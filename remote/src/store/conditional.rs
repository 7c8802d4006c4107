//! Put-if-absent with a definite outcome.
//!
//! The response to a create can be lost after the object was written. The retry then finds that the object
//! exists, although the caller wrote it. So a caller that finds an object reads it before concluding that it
//! lost.

use bytes::Bytes;

use super::{Created, Failure, ObjectStore, Operation, StoreError};
use crate::backoff::Backoff;

/// Reads of an existing object that is not readable yet, or whose bytes differ between reads.
const READS_MAX: u32 = 6;

/// The delay after a read that failed.
const BACKOFF: Backoff = Backoff { first_ms: 20, max_ms: 640 };

/// Which writer created an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PutOutcome {
    /// The caller.
    Ours,
    /// Another writer, with these bytes.
    Theirs(Bytes),
}

/// Creates `name` unless it exists. `bytes` must be unique to this attempt, for example by including a writer
/// id and a sequence number.
///
/// # Errors
/// [`StoreError`]: the outcome is unknown, and the write may still arrive. The call may be repeated with the
/// same bytes.
pub async fn put_if_absent(
    store: &dyn ObjectStore,
    name: &str,
    bytes: Bytes,
) -> Result<PutOutcome, StoreError> {
    match store.create(name, bytes.clone()).await {
        Ok(Created::Yes) => Ok(PutOutcome::Ours),
        Ok(Created::Exists) => find_writer(store, name, &bytes).await,
        Err(lost) if lost.is_retryable() => match store.get(name).await {
            Ok(found) if found == bytes => Ok(PutOutcome::Ours),
            Ok(_) => find_writer(store, name, &bytes).await,
            // The write may still be in flight.
            Err(_) => Err(lost),
        },
        Err(error) => Err(error),
    }
}

/// Reads an existing object. Losing takes two reads that agree, because one may be corrupted in transit.
pub(super) async fn find_writer(
    store: &dyn ObjectStore,
    name: &str,
    ours: &Bytes,
) -> Result<PutOutcome, StoreError> {
    let mut failures = 0;
    let mut before = None;
    let mut failure = None;
    for _ in 0..READS_MAX {
        match store.get(name).await {
            Ok(found) if found == *ours => return Ok(PutOutcome::Ours),
            Ok(found) if before.as_ref() == Some(&found) => return Ok(PutOutcome::Theirs(found)),
            Ok(found) => {
                before = Some(found);
                continue;
            }
            Err(error) if error.is_retryable() || error.failure == Failure::NotFound => failure = Some(error),
            Err(error) => return Err(error),
        }
        failures += 1;
        tokio::time::sleep(BACKOFF.delay(failures)).await;
    }
    let detail = match failure {
        Some(error) => format!("cannot be read to find out who wrote it: {}", error.reason),
        None => "each read returns different bytes".to_owned(),
    };
    let reason = format!("the object already exists, but {detail}");
    Err(StoreError::new(store.url(), Operation::Create, name, Failure::Unreachable, &reason))
}

#[cfg(test)]
mod tests {
    use super::super::Memory;
    use super::*;

    #[tokio::test]
    async fn who_comes_second_learns_who_was_first() {
        let store = Memory::default();
        let (first, second) = (Bytes::from("first"), Bytes::from("second"));
        assert_eq!(put_if_absent(&store, "a", first.clone()).await.unwrap(), PutOutcome::Ours);
        assert_eq!(put_if_absent(&store, "a", second).await.unwrap(), PutOutcome::Theirs(first.clone()));
        assert_eq!(
            put_if_absent(&store, "a", first).await.unwrap(),
            PutOutcome::Ours,
            "the answer was lost, not the race"
        );
    }
}
