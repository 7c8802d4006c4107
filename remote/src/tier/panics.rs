//! Turns a panic into an error, so that callers do not wait for ever.

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;

use super::error::TierError;

/// The result of `work`, or [`TierError::Panicked`], after which the state that it used cannot be trusted.
pub(crate) async fn catch_panic<T>(work: impl Future<Output = Result<T, TierError>>) -> Result<T, TierError> {
    let mut work = pin!(work);
    poll_fn(|context| {
        let polled = catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context)));
        polled.unwrap_or_else(|panic| Poll::Ready(Err(TierError::Panicked(panic_message(&*panic)))))
    })
    .await
}

/// The message of a panic.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    let message = panic.downcast_ref::<&str>().copied();
    let message = message.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    message.unwrap_or("the panic has no message").to_owned()
}
