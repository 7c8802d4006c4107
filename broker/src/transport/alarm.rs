//! A timer that is reset lazily. A connection's deadline moves with each request and is rarely reached, so
//! letting an outdated timer fire is cheaper than resetting it each time.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use thalweg_io::mutex::lock;
use tokio::time::{Sleep, sleep};

/// One timer for one deadline at a time.
pub(crate) struct Alarm(Pin<Box<Sleep>>);

impl Alarm {
    pub(crate) fn new() -> Alarm {
        Alarm(Box::pin(sleep(Duration::ZERO)))
    }

    /// Resolves at `at`. Cancel safe, and the next call may have another deadline.
    pub(crate) async fn ring(&mut self, at: Instant) {
        poll_fn(|context| self.poll(at, context)).await;
    }

    /// Ready once `at` has passed. Otherwise the task that polled last is woken by then.
    pub(crate) fn poll(&mut self, at: Instant, context: &mut Context<'_>) -> Poll<()> {
        let at = tokio::time::Instant::from_std(at);
        if at < self.0.deadline() {
            self.0.as_mut().reset(at);
        }
        loop {
            ready!(self.0.as_mut().poll(context));
            if self.0.deadline() == at {
                return Poll::Ready(());
            }
            self.0.as_mut().reset(at);
        }
    }
}

/// One timer for the requests of a connection, which are waited for one after the other.
pub(crate) struct SharedAlarm(Mutex<Alarm>);

impl SharedAlarm {
    pub(crate) fn new() -> SharedAlarm {
        SharedAlarm(Mutex::new(Alarm::new()))
    }

    /// The output of `work`, or none if it has not finished by `at`.
    pub(crate) async fn until<F: Future + Unpin>(&self, at: Instant, mut work: F) -> Option<F::Output> {
        poll_fn(|context| match Pin::new(&mut work).poll(context) {
            Poll::Ready(done) => Poll::Ready(Some(done)),
            Poll::Pending => lock(&self.0).poll(at, context).map(|()| None),
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout_at;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_is_late_is_given_up_and_what_is_there_is_not() {
        let (alarm, begun) = (SharedAlarm::new(), tokio::time::Instant::now());
        let after = |seconds| (begun + Duration::from_secs(seconds)).into_std();
        let work = || Box::pin(sleep(Duration::from_secs(10)));
        assert_eq!(alarm.until(after(15), work()).await, Some(()));
        assert_eq!(
            alarm.until(after(60), work()).await,
            Some(()),
            "the first one's time has passed meanwhile"
        );
        assert_eq!((alarm.until(after(22), work()).await, begun.elapsed().as_secs()), (None, 22));
        assert_eq!(alarm.until(after(0), std::future::ready(7)).await, Some(7));
    }

    #[tokio::test(start_paused = true)]
    async fn it_rings_at_the_time_last_asked_for() {
        let begun = tokio::time::Instant::now();
        let after = |seconds| begun + Duration::from_secs(seconds);
        let mut alarm = Alarm::new();
        for (asked, given_up) in [(50, 5), (20, 15), (90, 30)] {
            let ringing = alarm.ring(after(asked).into_std());
            assert!(timeout_at(after(given_up), ringing).await.is_err(), "{asked} s");
        }
        for asked in [40, 60] {
            alarm.ring(after(asked).into_std()).await;
            assert_eq!(begun.elapsed().as_secs(), asked);
        }
    }
}
