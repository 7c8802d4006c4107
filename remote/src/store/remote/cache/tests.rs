//! The cache on a paused clock, with a source that the test controls.

use futures_util::future::join_all;
use reqsign_aws_v4::Credential;
use reqsign_core::ProvideCredential;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);
const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct Plan {
    /// None while the source is down.
    key: Option<&'static str>,
    lifetime: Option<Duration>,
    latency: Duration,
    fetches: u32,
}

#[derive(Clone, Debug)]
struct Issuer(Arc<Mutex<Plan>>);

impl Issuer {
    fn new(lifetime: Option<Duration>) -> (Issuer, Cache<Credential>) {
        let plan = Plan { key: Some("first"), lifetime, latency: SECOND, fetches: 0 };
        let issuer = Issuer(Arc::new(Mutex::new(plan)));
        (issuer.clone(), Cache::new(Source::new("the issuer", issuer), Context::new()))
    }

    fn plan(&self) -> std::sync::MutexGuard<'_, Plan> {
        self.0.lock().unwrap()
    }
}

impl ProvideCredential for Issuer {
    type Credential = Credential;

    async fn provide_credential(&self, _: &Context) -> Result<Option<Credential>> {
        self.plan().fetches += 1;
        let latency = self.plan().latency;
        sleep(latency).await;
        let plan = self.plan();
        Ok(Some(Credential {
            access_key_id: plan.key.ok_or_else(|| Error::unexpected("it is down"))?.to_owned(),
            secret_access_key: "secret".to_owned(),
            session_token: None,
            expires_in: plan.lifetime.map(|lifetime| Timestamp::now() + lifetime),
        }))
    }
}

/// The key that a request gets, which must not have to wait for it.
async fn key_at_once(cache: &Cache<Credential>) -> String {
    let began = Instant::now();
    let key = cache.current().await.unwrap().access_key_id.clone();
    assert_eq!(began.elapsed(), Duration::ZERO);
    key
}

#[tokio::test(start_paused = true)]
async fn only_the_first_requests_wait_and_they_share_a_fetch() {
    let (issuer, cache) = Issuer::new(Some(HOUR));
    assert!(join_all([(); 9].map(|()| cache.current())).await.iter().all(Result::is_ok));
    assert_eq!(issuer.plan().fetches, 1);
    issuer.plan().key = Some("second");
    sleep(HOUR / 2 + SECOND / 2).await;
    assert_eq!((key_at_once(&cache).await.as_str(), issuer.plan().fetches), ("first", 2));
    sleep(10 * HOUR).await;
    assert_eq!((key_at_once(&cache).await.as_str(), issuer.plan().fetches), ("second", 21));
}

#[tokio::test(start_paused = true)]
async fn valid_credentials_outlast_a_failed_renewal() {
    let (issuer, cache) = Issuer::new(Some(HOUR));
    cache.current().await.unwrap();
    issuer.plan().key = None;
    sleep(HOUR.saturating_sub(SECOND)).await;
    assert_eq!(key_at_once(&cache).await, "first");
    assert!((5..20).contains(&issuer.plan().fetches));
    sleep(SECOND).await;
    let error = cache.current().await.unwrap_err();
    assert!(error.to_string().contains("the issuer: it is down"), "{error}");
    issuer.plan().key = Some("second");
    assert_eq!(cache.current().await.unwrap().access_key_id, "second");
}

#[tokio::test(start_paused = true)]
async fn refusals_share_a_renewal_and_are_rate_limited() {
    let (issuer, cache) = Issuer::new(None);
    let first = cache.current().await.unwrap();
    sleep(HOUR).await;
    issuer.plan().key = Some("second");
    for replaced in join_all([(); 9].map(|()| cache.replace(&first))).await {
        assert_eq!(replaced.unwrap().unwrap().access_key_id, "second");
    }
    let (second, began) = (cache.current().await.unwrap(), Instant::now());
    assert!(cache.replace(&second).await.unwrap().is_none());
    assert_eq!((issuer.plan().fetches, began.elapsed()), (2, Duration::ZERO));
    sleep(REFUSAL_INTERVAL).await;
    assert!(cache.replace(&first).await.unwrap().is_some(), "a late refusal needs no fetch");
    assert_eq!(issuer.plan().fetches, 2);
    assert!(cache.replace(&second).await.unwrap().is_none(), "the source has nothing new");
    assert_eq!(issuer.plan().fetches, 3);
}

#[tokio::test(start_paused = true)]
async fn no_request_waits_for_ever_for_a_source_that_hangs() {
    let (issuer, cache) = Issuer::new(Some(HOUR));
    let first = cache.current().await.unwrap();
    issuer.plan().latency = 99 * HOUR;
    let began = Instant::now();
    assert!(cache.replace(&first).await.unwrap().is_none());
    assert_eq!(began.elapsed(), REFUSAL_WAIT_MAX);
    sleep(2 * HOUR).await;
    let error = cache.current().await.unwrap_err();
    assert!(error.to_string().contains("timed out after 60 s"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_fetch_outlives_its_request_but_not_the_store() {
    let (issuer, cache) = Issuer::new(Some(HOUR));
    timeout(SECOND / 2, cache.current()).await.unwrap_err();
    sleep(SECOND).await;
    assert_eq!(key_at_once(&cache).await, "first");
    drop(cache);
    sleep(2 * HOUR).await;
    assert_eq!(issuer.plan().fetches, 1);
}

#[tokio::test(start_paused = true)]
async fn a_file_is_read_again_without_a_refusal() {
    let (issuer, _) = Issuer::new(None);
    let cache = Cache::new(Source::of_file("the file", issuer.clone()), Context::new());
    cache.current().await.unwrap();
    for (content, want) in [(None, "first"), (Some(""), "first"), (Some("second"), "second")] {
        issuer.plan().key = content;
        sleep(2 * FILE_INTERVAL).await;
        assert_eq!(key_at_once(&cache).await, want);
    }
}

#[test]
fn renewal_resumes_in_another_runtime() {
    let (issuer, cache) = Issuer::new(None);
    let runtime =
        || tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let first = runtime().block_on(cache.current()).unwrap();
    issuer.plan().key = Some("second");
    runtime().block_on(async {
        assert_eq!(key_at_once(&cache).await, "first");
        assert!(cache.replace(&first).await.unwrap().is_some());
    });
}
