//! Taking a name that many want, and knowing who got it.
//!
//! The answer to a create can be lost when the object is there already. The next try then finds the name
//! taken, by ourselves. So who comes second reads what is there before he believes that he has lost.

use bytes::Bytes;

use super::{Created, Failure, ObjectStore, Operation, StoreError};
use crate::backoff::Backoff;

/// How often a name is read that is taken and can't be read yet, or whose bytes change.
const READS_MAX: u32 = 6;

/// The delay after a read that failed.
const BACKOFF: Backoff = Backoff { first_ms: 20, max_ms: 640 };

/// Who has a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PutOutcome {
    /// We do.
    Ours,
    /// Somebody else, with these bytes.
    Theirs(Bytes),
}

/// Creates `name` unless somebody else has it. `bytes` hold something that no other attempt has, ours or
/// another's: a writer's id and a number that he never uses twice.
///
/// # Errors
/// [`StoreError`]: it is not known who has the name, now or later. The same claim may be made again, with the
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
            // It may be on its way still.
            Err(_) => Err(lost),
        },
        Err(error) => Err(error),
    }
}

/// Reads a name that is taken. To have lost takes two reads that agree: one may have been damaged on its way.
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
    Err(StoreError {
        store: store.url().to_owned(),
        operation: Operation::Create,
        name: name.to_owned(),
        failure: Failure::Unreachable,
        reason: match failure {
            Some(error) => format!("the name is taken, and it can't be read by whom: {}", error.reason),
            None => "the name is taken, and each read gives other bytes".to_owned(),
        },
    })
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
