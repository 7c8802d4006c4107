//! Patience, by a clock that jumps ahead whenever everybody waits.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use thalweg_remote::internal::store::{Hook, Hooked, Request};
use thalweg_remote::store::{Created, Failure, ObjectStore, Operation, StoreError, StoreFuture};
use thalweg_remote::store::{RetryConfig, RetryingStore, report_progress};
use tokio::time::{Instant, sleep};

/// What the store does with a request.
#[derive(Clone, Copy)]
enum Mood {
    Hang,
    Fail(Failure),
    LoseAnswer,
    /// Moves 100 kB every 5 s, so many times.
    Crawl(u32),
    /// The same, and then the connection breaks.
    BreakAfter(u32),
    /// A proxy takes the whole body at once, and needs so many seconds to pass it on.
    Buffer(u64),
}

/// A store in memory that has its moods, one for each request, and then none.
#[derive(Default)]
struct Moody {
    moods: Mutex<VecDeque<Mood>>,
    under_way: AtomicU32,
    most_under_way: AtomicU32,
}

impl Hook for Moody {
    async fn handle<T: Any + Send>(
        &self,
        request: Request<'_>,
        send: StoreFuture<'_, T>,
    ) -> Result<T, StoreError> {
        self.most_under_way.fetch_max(self.under_way.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        let mood = self.moods.lock().unwrap().pop_front();
        sleep(Duration::from_millis(10)).await;
        if let Some(Mood::Crawl(steps) | Mood::BreakAfter(steps)) = mood {
            for _ in 0..steps {
                sleep(Duration::from_secs(5)).await;
                report_progress(100_000);
            }
        } else if let Some(Mood::Buffer(seconds)) = mood
            && let Some(body) = &request.body
        {
            report_progress(body.len() as u64);
            sleep(Duration::from_secs(seconds)).await;
        }
        let response = match mood {
            Some(Mood::BreakAfter(_)) => Err(request.error(Failure::Unreachable)),
            Some(Mood::Hang) => std::future::pending().await,
            Some(Mood::Fail(failure)) => Err(request.error(failure)),
            Some(Mood::LoseAnswer) => send.await.and(Err(request.error(Failure::Unreachable))),
            None | Some(Mood::Crawl(_) | Mood::Buffer(_)) => send.await,
        };
        self.under_way.fetch_sub(1, Ordering::SeqCst);
        response
    }
}

fn patient(moods: &[Mood], config: RetryConfig) -> (Arc<Hooked<Moody>>, Arc<RetryingStore>) {
    let moody = Arc::new(Hooked::<Moody>::default());
    moody.moods.lock().unwrap().extend(moods);
    (moody.clone(), Arc::new(RetryingStore::new(moody, config).unwrap()))
}

#[tokio::test(start_paused = true)]
async fn what_fails_in_passing_is_asked_again() {
    let moods = [Mood::Hang, Mood::Fail(Failure::Throttled), Mood::Fail(Failure::Damaged)];
    let (_, store) = patient(&moods, RetryConfig::default());
    assert_eq!(store.get("a").await.unwrap_err().failure, Failure::NotFound);
    let figures = &store.stats().operations[&Operation::Get];
    let failures: Vec<_> =
        figures.failures.iter().map(|(failure, count)| (failure.label(), *count)).collect();
    assert_eq!(failures, [("not_found", 1), ("throttled", 1), ("unreachable", 1), ("damaged", 1)]);
    assert_eq!(figures.retries, 3);
}

#[tokio::test(start_paused = true)]
async fn the_deadline_holds_whatever_the_store_does() {
    let config = RetryConfig { deadline_ms: 25_000, ..RetryConfig::default() };
    for mood in [Mood::Hang, Mood::Fail(Failure::Throttled)] {
        let (_, store) = patient(&[mood; 10_000], config.clone());
        let began = Instant::now();
        let error = store.list("", "", 1).await.unwrap_err();
        assert!(error.to_string().contains("tried"), "{error}");
        let took = began.elapsed().as_millis();
        assert!((19_000..=25_000).contains(&took), "{took} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_that_moves_has_no_time_limit_and_neither_has_the_queue_after_it() {
    let config = RetryConfig { requests_max: 1, ..RetryConfig::default() };
    let (_, store) = patient(&[Mood::Crawl(1000); 2], config);
    let (created, read) = tokio::join!(store.create("a", "b".into()), store.get("a"));
    assert_eq!((created.unwrap(), read.unwrap()), (Created::Yes, "b".into()));
    assert!(store.stats().operations.values().all(|it| it.retries == 0));
}

#[tokio::test(start_paused = true)]
async fn only_an_attempt_that_gets_further_extends_the_deadline() {
    let further = [Mood::BreakAfter(30), Mood::BreakAfter(40), Mood::Crawl(50)];
    assert_eq!(patient(&further, RetryConfig::default()).1.info("a").await.unwrap(), None);
    let (_, store) = patient(&[Mood::BreakAfter(30); 100], RetryConfig::default());
    let error = store.get("a").await.unwrap_err();
    assert!(error.to_string().contains("tried 2 times"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_upload_that_a_proxy_buffers_gets_more_time_with_each_attempt() {
    let (_, store) = patient(&[Mood::Buffer(35); 100], RetryConfig::default());
    assert_eq!(store.create("a", vec![0; 1 << 20].into()).await.unwrap(), Created::Yes);
    assert_eq!(store.stats().operations[&Operation::Create].retries, 2);
}

#[tokio::test(start_paused = true)]
async fn no_is_an_answer() {
    let (_, store) = patient(&[Mood::Fail(Failure::Refused); 2], RetryConfig::default());
    assert_eq!(store.get("a").await.unwrap_err().failure, Failure::Refused);
    assert_eq!(store.stats().operations[&Operation::Get].retries, 0);
}

#[tokio::test(start_paused = true)]
async fn a_create_whose_answer_was_lost_is_ours() {
    let (moody, store) = patient(&[Mood::LoseAnswer], RetryConfig::default());
    assert_eq!(store.create("a", "ours".into()).await.unwrap(), Created::Yes);
    moody.moods.lock().unwrap().push_back(Mood::Fail(Failure::Unreachable));
    assert_eq!(store.create("a", "theirs".into()).await.unwrap(), Created::Exists);
}

#[tokio::test(start_paused = true)]
async fn only_so_many_requests_are_under_way() {
    let (moody, store) = patient(&[], RetryConfig { requests_max: 3, ..RetryConfig::default() });
    let began = Instant::now();
    let asking: Vec<_> = (0..30)
        .map(|_| {
            let store = store.clone();
            tokio::spawn(async move { store.info("a").await.unwrap() })
        })
        .collect();
    for asked in asking {
        assert_eq!(asked.await.unwrap(), None);
    }
    assert_eq!(moody.most_under_way.load(Ordering::SeqCst), 3);
    assert!(began.elapsed() >= Duration::from_millis(100));
}

#[tokio::test(start_paused = true)]
async fn a_new_object_may_be_late_and_an_old_one_is_gone() {
    let (moody, store) = patient(&[], RetryConfig::default());
    store.create("a", "x".into()).await.unwrap();
    moody.moods.lock().unwrap().extend([Mood::Fail(Failure::NotFound); 2]);
    assert_eq!(store.get("a").await.unwrap(), "x");
    sleep(Duration::from_secs(5)).await;
    moody.moods.lock().unwrap().push_back(Mood::Fail(Failure::NotFound));
    assert_eq!(store.get("a").await.unwrap_err().failure, Failure::NotFound);
}
