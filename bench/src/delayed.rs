//! An object store whose PUTs and GETs can be delayed, and are counted.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use thalweg_remote::store::{Created, Multipart, ObjectInfo, ObjectStore, Page, StoreFuture};

const OUTLIER_ONE_IN: u64 = 100;
const OUTLIER: Duration = Duration::from_secs(2);

/// A store with no delays until they are set.
pub struct Delayed {
    store: Arc<dyn ObjectStore>,
    delay_ms: AtomicU64,
    has_outliers: AtomicBool,
    puts: AtomicU64,
    others: AtomicU64,
    get_delay_ms: AtomicU64,
    gets: AtomicU64,
    /// The bytes per second of the link, and when it is idle again.
    link: Mutex<Option<(u64, Instant)>>,
}

impl Delayed {
    /// Wraps `store`.
    pub fn new(store: Arc<dyn ObjectStore>) -> Delayed {
        let (delay_ms, has_outliers, puts, others, get_delay_ms, gets, link) = Default::default();
        Delayed { store, delay_ms, has_outliers, puts, others, get_delay_ms, gets, link }
    }

    /// Makes the GETs of ranges share a link of this speed.
    pub(crate) fn set_link(&self, bytes_per_s: u64) {
        *self.link.lock().unwrap_or_else(PoisonError::into_inner) = Some((bytes_per_s, Instant::now()));
    }

    /// When a response that is ready now will have crossed the link.
    fn arrival(&self, bytes: usize) -> Option<Instant> {
        let mut link = self.link.lock().unwrap_or_else(PoisonError::into_inner);
        let (bytes_per_s, idle_at) = link.as_mut()?;
        *idle_at = Instant::now().max(*idle_at) + Duration::from_secs_f64(bytes as f64 / *bytes_per_s as f64);
        Some(*idle_at)
    }

    /// Adds this to each GET of a range.
    pub fn set_get_delay(&self, delay_ms: u64) {
        self.get_delay_ms.store(delay_ms, Ordering::Relaxed);
    }

    /// The GETs of ranges so far.
    pub fn gets(&self) -> u64 {
        self.gets.load(Ordering::Relaxed)
    }

    /// Adds this to each PUT. With `has_outliers`, one in a hundred gets 2 s instead.
    pub fn set_delay(&self, delay_ms: u64, has_outliers: bool) {
        self.delay_ms.store(delay_ms, Ordering::Relaxed);
        self.has_outliers.store(has_outliers, Ordering::Relaxed);
    }

    /// The PUTs so far, and all other requests.
    pub fn requests(&self) -> [u64; 2] {
        [&self.puts, &self.others].map(|count| count.load(Ordering::Relaxed))
    }

    fn counted(&self) -> &dyn ObjectStore {
        self.others.fetch_add(1, Ordering::Relaxed);
        &*self.store
    }
}

impl ObjectStore for Delayed {
    fn url(&self) -> &str {
        self.store.url()
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> StoreFuture<'a, Created> {
        let is_hundredth = self.puts.fetch_add(1, Ordering::Relaxed).is_multiple_of(OUTLIER_ONE_IN);
        let delay = match is_hundredth && self.has_outliers.load(Ordering::Relaxed) {
            true => OUTLIER,
            false => Duration::from_millis(self.delay_ms.load(Ordering::Relaxed)),
        };
        Box::pin(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            self.store.create(name, bytes).await
        })
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String> {
        self.counted().multipart(name, step)
    }

    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Bytes> {
        self.counted().get(name)
    }

    fn read_back<'a>(&'a self, name: &'a str) -> StoreFuture<'a, (u64, u32)> {
        self.counted().read_back(name)
    }

    fn attest<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<(u64, u32)>> {
        self.counted().attest(name)
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        self.gets.fetch_add(1, Ordering::Relaxed);
        let delay = Duration::from_millis(self.get_delay_ms.load(Ordering::Relaxed));
        Box::pin(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            let bytes = self.counted().get_range(name, range).await?;
            if let Some(arrival) = self.arrival(bytes.len()) {
                tokio::time::sleep_until(arrival.into()).await;
            }
            Ok(bytes)
        })
    }

    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
        self.counted().info(name)
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        self.counted().list(prefix, after, max)
    }

    fn list_page<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
        max: usize,
        token: Option<&'a str>,
    ) -> StoreFuture<'a, Page> {
        self.counted().list_page(prefix, after, max, token)
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        self.counted().delete(name)
    }
}
