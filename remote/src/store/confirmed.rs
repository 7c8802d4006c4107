//! Reads of objects whose bytes do not say which object they are.
//!
//! A checksum also holds if a faulty disk or proxy returns another object. Only a second read detects that.

use std::ops::Range;

use bytes::Bytes;
use futures_util::future::try_join;

use super::{CONCURRENT_REQUESTS, Failure, ObjectStore, Operation, StoreError};

/// Pairs of reads before an object counts as corrupt: the bytes may have been corrupted in transit.
const ATTEMPTS_MAX: u32 = 3;
/// Objects that one task reads concurrently. Each takes two requests.
pub(crate) const CONFIRMED_READS_MAX: usize = CONCURRENT_REQUESTS / 2;

/// Decodes an object, or a range of it, once two concurrent reads agree. The inner error is that of `decode`.
pub(crate) async fn read_confirmed<T, E>(
    store: &dyn ObjectStore,
    name: &str,
    range: Option<Range<u64>>,
    decode: impl Fn(&Bytes) -> Result<T, E>,
) -> Result<Result<T, E>, StoreError> {
    let read = || range.clone().map_or_else(|| store.get(name), |range| store.get_range(name, range));
    let mut flaw = None;
    for _ in 0..ATTEMPTS_MAX {
        let (first, second) = try_join(read(), read()).await?;
        if first == second {
            match decode(&first) {
                Ok(decoded) => return Ok(Ok(decoded)),
                Err(error) => flaw = Some(error),
            }
        }
    }
    let reason = "reads of the object return different bytes";
    flaw.map(Err)
        .ok_or_else(|| StoreError::new(store.url(), Operation::Get, name, Failure::Unreachable, reason))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::any::Any;
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::store::{Hook, Hooked, Request, StoreFuture};

    /// Replaces the responses to the next requests for whole objects.
    #[derive(Default)]
    pub(crate) struct Misplacing {
        pub wrong: Mutex<Vec<Bytes>>,
    }

    impl Hook for Misplacing {
        async fn handle<T: Any + Send>(
            &self,
            request: Request<'_>,
            send: StoreFuture<'_, T>,
        ) -> Result<T, StoreError> {
            let mut response = send.await?;
            if request.operation == Operation::Get
                && let Some(bytes) = (&mut response as &mut dyn Any).downcast_mut::<Bytes>()
                && let Some(wrong) = self.wrong.lock().unwrap().pop()
            {
                *bytes = wrong;
            }
            Ok(response)
        }
    }

    pub(crate) fn misplacing() -> Arc<Hooked<Misplacing>> {
        Arc::default()
    }

    #[tokio::test]
    async fn reads_that_never_agree_do_not_make_an_object_corrupt() {
        let store = misplacing();
        store.create("a", "right".into()).await.unwrap();
        store.wrong.lock().unwrap().extend((0..=2 * ATTEMPTS_MAX).map(|it| Bytes::from(it.to_string())));
        let read = || read_confirmed(&*store, "a", None, |bytes| Ok::<_, ()>(bytes.clone()));
        assert!(read().await.unwrap_err().is_retryable());
        assert_eq!(read().await.unwrap(), Ok("right".into()));
    }
}
