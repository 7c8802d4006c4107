//! A panic is a mistake of ours: whoever waits for the work is told of it.

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;

use super::error::TierError;

/// What the work gives, or [`TierError::Panicked`]: then what it worked on is not to be relied on any more.
pub(crate) async fn catch_panic<T>(work: impl Future<Output = Result<T, TierError>>) -> Result<T, TierError> {
    let mut work = pin!(work);
    poll_fn(|context| {
        let polled = catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context)));
        polled.unwrap_or_else(|panic| Poll::Ready(Err(TierError::Panicked(panic_message(&*panic)))))
    })
    .await
}

/// What a panic said.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    let message = panic.downcast_ref::<&str>().copied();
    let message = message.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    message.unwrap_or("it did not say why").to_owned()
}
