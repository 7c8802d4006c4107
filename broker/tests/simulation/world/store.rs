//! The buckets of a run. A request that was sent takes effect even if its sender has died.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use thalweg::internal::record::{BATCH_HEADER_BYTES, check_batch};
use thalweg_io::sim::system;
use thalweg_remote::store::{
    Created, Failure, Memory, Multipart, ObjectInfo, ObjectStore, Operation, StoreError, StoreFuture,
};
use tokio::sync::oneshot;

use super::disk::positions;
use super::network::{STORE, is_connected};
use super::pass;
use super::scheduler::schedule;
use crate::unpacked::unpacked;

pub(crate) const URL: &str = "memory:";
/// In each direction.
const LATENCY_MS: Range<u64> = 2..20;

thread_local! {
    /// The reads in flight, and when the last one ended.
    static READS: Cell<(usize, Option<Instant>)> = const { Cell::new((0, None)) };
    /// By URL.
    static BUCKETS: RefCell<BTreeMap<String, Memory>> = RefCell::default();
    static CREATES_ELSEWHERE: Cell<usize> = Cell::default();
    static FAULT_PERCENT: Cell<u32> = Cell::default();
    static DELAYS_MS: RefCell<Vec<(Operation, &'static str, u64)>> = RefCell::default();
    static REQUESTS: RefCell<Vec<Operation>> = RefCell::default();
    static RANGE_BYTES: Cell<usize> = Cell::default();
    static HAS_CLOUD_LATENCY: Cell<bool> = Cell::default();
    /// The creates that were sent: each name, its bytes, and whether it was free.
    static CREATES: RefCell<Vec<(String, usize, bool)>> = RefCell::default();
    static READ_ONLY: RefCell<Vec<IpAddr>> = RefCell::default();
    static IGNORES_CONDITIONS: Cell<bool> = Cell::default();
    static REFUSALS: RefCell<Vec<Refusal>> = RefCell::default();
    /// The objects that were requested whole.
    static GETS: RefCell<Vec<String>> = RefCell::default();
}

/// Fails an operation on some objects.
struct Refusal {
    operation: Operation,
    applies: Box<dyn Fn(&str) -> bool>,
    failure: Failure,
    reason: &'static str,
}

/// The bucket itself, without delays or faults.
pub(crate) fn bucket() -> Memory {
    bucket_at(URL)
}

/// An unknown URL has an empty bucket.
fn bucket_at(url: &str) -> Memory {
    BUCKETS.with_borrow_mut(|all| all.entry(url.to_owned()).or_default().clone())
}

/// Gives the bucket a further URL.
pub(crate) fn alias(url: &str) {
    let bucket = bucket();
    BUCKETS.with_borrow_mut(|all| all.insert(url.to_owned(), bucket));
}

/// Exchanges the buckets at two URLs.
pub(crate) fn swap(one: &str, other: &str) {
    let buckets = [(one.to_owned(), bucket_at(other)), (other.to_owned(), bucket_at(one))];
    BUCKETS.with_borrow_mut(|all| all.extend(buckets));
}

/// Puts an empty bucket at a URL.
pub(crate) fn lose(url: &str) {
    BUCKETS.with_borrow_mut(|all| all.remove(url));
}

/// Puts a copy of the bucket at a URL.
pub(crate) fn copy_to(url: &str) {
    lose(url);
    for name in objects("") {
        at_once(bucket_at(url).create(&name, at_once(bucket().get(&name))));
    }
}

/// How many creates were sent to other URLs than the usual one.
pub(crate) fn creates_elsewhere() -> usize {
    CREATES_ELSEWHERE.get()
}

/// The URL of a new bucket.
pub(crate) fn empty_bucket() -> String {
    format!("{URL}{}", fastrand::u64(..))
}

/// The URL of a new bucket that has the objects of the first as they are now.
pub(crate) fn copy_of_bucket() -> String {
    let url = empty_bucket();
    copy_to(&url);
    url
}

/// The result of a request to a store in memory.
pub(super) fn at_once<T>(request: StoreFuture<'_, T>) -> T {
    request.now_or_never().expect("it does not wait").unwrap()
}

/// The names that start with `prefix`.
pub(crate) fn objects(prefix: &str) -> Vec<String> {
    at_once(bucket().list(prefix, "", usize::MAX)).into_iter().map(|object| object.name).collect()
}

/// The objects that contain `text`, compressed or not.
pub(crate) fn holding(text: &str) -> Vec<String> {
    let holds = |name: &String| !positions(&unpacked(&at_once(bucket().get(name))), text).is_empty();
    objects("").into_iter().filter(holds).collect()
}

/// Makes each such request take so much longer.
pub(crate) fn set_delay_ms(operation: Operation, ms: u64) {
    DELAYS_MS.with_borrow_mut(|delays| delays.push((operation, "", ms)));
}

pub(crate) fn set_slow_uploads(prefix: &'static str, ms: u64) {
    DELAYS_MS.with_borrow_mut(|delays| delays.push((Operation::Create, prefix, ms)));
}

/// As if there were very many objects with this prefix.
pub(crate) fn set_slow_listing(prefix: &'static str, ms: u64) {
    DELAYS_MS.with_borrow_mut(|delays| delays.push((Operation::List, prefix, ms)));
}

/// Makes a create take 100 ms on average, a listing 50 ms and any other request 30 ms, with long tails.
pub(crate) fn set_cloud_latency() {
    HAS_CLOUD_LATENCY.set(true);
}

fn cloud_delay_ms(operation: Operation) -> u64 {
    let mean_ms = match operation {
        Operation::Create => 100,
        Operation::List => 50,
        _ => 30,
    };
    let added_ms = mean_ms - (LATENCY_MS.start + LATENCY_MS.end - 1);
    (added_ms as f64 * (1.0 - (1.0 - fastrand::f64()).ln()) / 2.0).round() as u64
}

/// The sizes of the objects with `text` in their names.
pub(crate) fn sizes(text: &str) -> Vec<u64> {
    let all = at_once(bucket().list("", "", usize::MAX));
    all.iter().filter(|it| it.name.contains(text)).map(|it| it.bytes).collect()
}

/// Their sum.
pub(crate) fn bytes(text: &str) -> u64 {
    sizes(text).iter().sum()
}

/// The creates so far with `text` in their names: the bytes of each, and whether it succeeded.
pub(crate) fn creates(text: &str) -> Vec<(usize, bool)> {
    CREATES.with_borrow(|all| all.iter().filter(|it| it.0.contains(text)).map(|it| (it.1, it.2)).collect())
}

fn added_delay_ms(operation: Operation, name: &str) -> u64 {
    if HAS_CLOUD_LATENCY.get() {
        return cloud_delay_ms(operation);
    }
    let applies = |it: &&(Operation, &str, u64)| it.0 == operation && name.starts_with(it.1);
    DELAYS_MS.with_borrow(|delays| delays.iter().filter(applies).map(|it| it.2).sum())
}

/// How many such requests were sent.
pub(crate) fn requests(operation: Operation) -> usize {
    REQUESTS.with_borrow(|all| all.iter().filter(|it| **it == operation).count())
}

/// The bytes that were requested from parts of objects, which is how records are read.
pub(crate) fn range_bytes() -> usize {
    RANGE_BYTES.get()
}

/// Denies the creates of exactly these machines.
pub(crate) fn set_read_only(machines: &[IpAddr]) {
    READ_ONLY.set(machines.to_vec());
}

/// Makes an operation fail on the objects whose names `applies` accepts.
pub(crate) fn refuse(operation: Operation, failure: Failure, applies: impl Fn(&str) -> bool + 'static) {
    let reason = if failure == Failure::Refused { "a simulated refusal" } else { "a simulated failure" };
    let refusal = Refusal { operation, applies: Box::new(applies), failure, reason };
    REFUSALS.with_borrow_mut(|all| all.push(refusal));
}

/// Archives the present objects with `text` in their names.
pub(crate) fn archive(text: &str) {
    for operation in [Operation::Get, Operation::GetRange] {
        let names = Vec::from_iter(objects("").into_iter().filter(|it| it.contains(text)));
        let applies = Box::new(move |name: &str| names.iter().any(|it| it == name));
        let refusal =
            Refusal { operation, applies, failure: Failure::Archived, reason: "InvalidObjectState" };
        REFUSALS.with_borrow_mut(|all| all.push(refusal));
    }
}

pub(crate) fn refuse_nothing() {
    REFUSALS.take();
}

/// Loses an object.
pub(crate) fn remove(name: &str) {
    at_once(bucket().delete(name));
}

/// How often objects with `text` in their names were requested whole.
pub(crate) fn gets(text: &str) -> usize {
    GETS.with_borrow(|all| all.iter().filter(|it| it.contains(text)).count())
}

/// Makes a create replace an existing object.
pub(crate) fn ignore_conditions() {
    IGNORES_CONDITIONS.set(true);
}

/// Flips a bit in each batch or compressed unit that contains `text`. Returns the number of such objects.
pub(crate) fn corrupt(text: &str) -> usize {
    let corrupt = |name: &String| {
        let mut bytes = at_once(bucket().get(name)).to_vec();
        let has_text = |at: &usize| {
            let stored = check_batch(&bytes[*at..]).map(|header| &bytes[*at..][..header.len as usize]);
            stored.is_ok_and(|stored| !positions(&unpacked(stored), text).is_empty())
        };
        let in_batches = (0..bytes.len()).step_by(8).filter(has_text).map(|at| at + BATCH_HEADER_BYTES);
        let found = Vec::from_iter(in_batches);
        // WAL objects do not align their batches, and manifests have none.
        let found = if found.is_empty() { positions(&bytes, text) } else { found };
        if !found.is_empty() {
            found.iter().for_each(|at| bytes[*at] ^= 1);
            at_once(bucket().delete(name));
            at_once(bucket().create(name, bytes.into()));
        }
        !found.is_empty()
    };
    objects("").into_iter().filter(corrupt).count()
}

/// Makes this share of the requests fail, take long, or lose their response.
pub(crate) fn set_fault_percent(percent: u32) {
    FAULT_PERCENT.set(percent);
}

/// The bucket at a URL, as one machine reaches it.
pub(super) struct Link(pub IpAddr, pub String);

impl Link {
    /// Holds a request or a response during an outage, and may lose it.
    async fn cross(&self, operation: Operation, name: &str) -> Result<(), StoreError> {
        while !is_connected(self.0, STORE) {
            pass(200).await;
        }
        let refusal = REFUSALS.with_borrow(|all| {
            all.iter()
                .find(|it| it.operation == operation && (it.applies)(name))
                .map(|it| (it.failure, it.reason))
        });
        if let Some((failure, reason)) = refusal {
            let (store, name, reason) = (self.1.clone(), name.to_owned(), reason.to_owned());
            return Err(StoreError { store, operation, name, failure, reason });
        }
        let is_denied = operation == Operation::Create && READ_ONLY.with_borrow(|it| it.contains(&self.0));
        if !is_denied && !is_faulty() {
            return Ok(());
        }
        let failure = fastrand::choice([Failure::Other, Failure::Throttled, Failure::Unreachable]).unwrap();
        let failure = if is_denied { Failure::Refused } else { failure };
        let (store, name, reason) = (self.1.clone(), name.to_owned(), "a simulated fault".to_owned());
        Err(StoreError { store, operation, name, failure, reason })
    }

    fn send<'a, T: Send + 'static>(
        &'a self,
        operation: Operation,
        name: &'a str,
        request: impl AsyncFnOnce(Memory, String) -> Result<T, StoreError> + Send + 'static,
    ) -> StoreFuture<'a, T> {
        Box::pin(async move {
            let _reading = matches!(operation, Operation::Get | Operation::GetRange).then(Reading::begin);
            self.cross(operation, name).await?;
            let delay_ms = fastrand::u64(if is_faulty() { 100..4000 } else { LATENCY_MS })
                + added_delay_ms(operation, name);
            tracing::debug!(?operation, name, delay_ms, "store request");
            REQUESTS.with_borrow_mut(|all| all.push(operation));
            let ((respond, mut response), owned) = (oneshot::channel(), name.to_owned());
            let bucket = bucket_at(&self.1);
            schedule(system::now().plus_us(delay_ms * 1000), move || {
                let _ = respond.send(request(bucket, owned).now_or_never().expect("it does not wait"));
            });
            pass(delay_ms + fastrand::u64(LATENCY_MS)).await;
            self.cross(operation, name).await?;
            loop {
                match response.try_recv() {
                    Ok(response) => return response,
                    // A blocking call has moved the clock past the event.
                    Err(_) => pass(1).await,
                }
            }
        })
    }
}

/// A request has three chances.
/// Counts a read while it is in flight.
struct Reading;

impl Reading {
    fn begin() -> Reading {
        READS.set((READS.get().0 + 1, READS.get().1));
        Reading
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        READS.set((READS.get().0 - 1, Some(Instant::now())));
    }
}

pub(crate) fn was_read_within(time: Duration) -> bool {
    let (in_flight, ended) = READS.get();
    in_flight > 0 || ended.is_some_and(|ended| ended.elapsed() < time)
}

fn is_faulty() -> bool {
    fastrand::u32(..300) < FAULT_PERCENT.get()
}

impl ObjectStore for Link {
    fn url(&self) -> &str {
        &self.1
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> StoreFuture<'a, Created> {
        CREATES_ELSEWHERE.set(CREATES_ELSEWHERE.get() + usize::from(self.1 != URL));
        self.send(Operation::Create, name, async move |bucket, name| {
            if IGNORES_CONDITIONS.get() {
                bucket.delete(&name).await?;
            }
            let created = bucket.create(&name, bytes.clone()).await?;
            CREATES.with_borrow_mut(|all| all.push((name, bytes.len(), created == Created::Yes)));
            Ok(created)
        })
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String> {
        Box::pin(async move {
            let bucket = self.send(Operation::Multipart, name, async |bucket, _| Ok(bucket)).await?;
            bucket.multipart(name, step).await
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Bytes> {
        GETS.with_borrow_mut(|all| all.push(name.to_owned()));
        self.send(Operation::Get, name, async |bucket, name| bucket.get(&name).await)
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        tracing::debug!(name, ?range, "ranged GET");
        RANGE_BYTES.set(RANGE_BYTES.get() + (range.end - range.start) as usize);
        self.send(Operation::GetRange, name, async move |bucket, name| bucket.get_range(&name, range).await)
    }

    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
        self.send(Operation::Info, name, async |bucket, name| bucket.info(&name).await)
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        let after = after.to_owned();
        self.send(Operation::List, prefix, async move |bucket, prefix| {
            bucket.list(&prefix, &after, max).await
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        self.send(Operation::Delete, name, async |bucket, name| bucket.delete(&name).await)
    }
}
