//! A pool of memory, from which connections reserve what they need before they allocate it.

use std::sync::Arc;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, watch};

/// A response up to this size needs no reservation, so it never waits. With 20,000 connections that is 1.3 GB
/// at worst.
const SMALL_BYTES: usize = 64 << 10;

/// All connections share it, and so do its clones.
#[derive(Clone)]
pub(crate) struct Pool {
    memory: Arc<Semaphore>,
    bytes_max: usize,
    /// How many reservations wait.
    waiters: watch::Sender<usize>,
    /// Held by the one large request that may wait among the others.
    large_turn: Arc<Mutex<()>>,
}

/// Counts a reservation that waits, until it is granted or cancelled.
struct Waiter<'a>(&'a watch::Sender<usize>);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// A reservation, released when it is dropped.
#[derive(Debug, Default)]
pub(crate) struct Held(Option<OwnedSemaphorePermit>);

impl Pool {
    pub(crate) fn new(bytes_max: u64) -> Pool {
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        let (waiters, large_turn) = (watch::Sender::new(0), Arc::default());
        Pool { memory: Arc::new(Semaphore::new(bytes_max)), bytes_max, waiters, large_turn }
    }

    pub(crate) fn reserved_bytes(&self) -> usize {
        self.bytes_max - self.memory.available_permits()
    }

    /// Whether over half of it is reserved.
    pub(crate) fn is_short(&self) -> bool {
        self.memory.available_permits() < self.bytes_max / 2
    }

    /// Whether a reservation waits for it.
    pub(crate) fn is_wanted(&self) -> bool {
        self.memory.available_permits() == 0 && *self.waiters.borrow() > 0
    }

    /// Resolves when a reservation waits for it, or finds little to spare.
    pub(crate) async fn wanted(&self) {
        let mut waiters = self.waiters.subscribe();
        if *waiters.borrow() == 0 {
            // `self` keeps the channel open.
            _ = waiters.changed().await;
        }
    }

    pub(crate) fn owns(&self, held: &Held) -> bool {
        held.0.as_ref().is_some_and(|it| it.num_permits() > 0 && Arc::ptr_eq(it.semaphore(), &self.memory))
    }

    /// Reserves these bytes, or the whole pool if that is smaller. None if they are not free.
    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Held> {
        let permit = self.memory.clone().try_acquire_many_owned(permits(bytes.min(self.bytes_max)));
        Some(Held(Some(permit.ok()?)))
    }

    /// As [`try_reserve`](Self::try_reserve), but it waits, in order of arrival. The caller must hold none of
    /// this pool: two callers with a part each could deadlock.
    pub(crate) async fn reserve(&self, bytes: usize) -> Held {
        if let Some(held) = self.try_reserve(bytes) {
            return held;
        }
        self.waiters.send_modify(|count| *count += 1);
        let _waiter = Waiter(&self.waiters);
        // It is never closed.
        Held(self.memory.clone().acquire_many_owned(permits(bytes.min(self.bytes_max))).await.ok())
    }

    /// Waits for the memory of a request. Those that need over a quarter of the pool join the queue one at a
    /// time, so that many of them delay an ordinary request no longer than one does.
    pub(crate) async fn wait_for_request(&self, bytes: usize) -> Held {
        let _turn = if bytes > self.bytes_max / 4 { Some(self.large_turn.lock().await) } else { None };
        self.reserve(bytes).await
    }

    /// Reserves the wanted bytes, or as many as are free. It never waits.
    pub(crate) fn take(&self, wanted: usize) -> Held {
        loop {
            let bytes = permits(wanted.min(self.memory.available_permits()));
            if bytes == 0 {
                return Held(None);
            }
            // Others may have been faster.
            if let Ok(permit) = self.memory.clone().try_acquire_many_owned(bytes) {
                return Held(Some(permit));
            }
        }
    }

    /// As [`take`](Self::take), but it leaves the last quarter of the pool to others.
    pub(crate) fn take_spare(&self, wanted: usize) -> Held {
        let quarter = self.bytes_max / 4;
        let spare = self.memory.available_permits().saturating_sub(quarter);
        if spare < wanted.min(quarter) {
            // Otherwise a few slow clients would keep every other response small.
            self.waiters.send_modify(|_| {});
        }
        self.take(wanted.min(spare))
    }

    /// Resizes `held` for a whole response. If the pool lacks the memory, `held` is released.
    pub(crate) fn fit(&self, mut held: Held, bytes: usize) -> Option<Held> {
        let needed = self.needed(bytes);
        if held.bytes() < needed {
            held.add(self.try_reserve(needed - held.bytes())?);
        }
        held.shrink(needed);
        Some(held)
    }

    /// Waits for the memory of a whole response, in order of arrival. The caller must hold none of this pool.
    pub(crate) async fn wait(&self, bytes: usize) -> Held {
        match self.needed(bytes) {
            0 => Held::default(),
            needed => self.reserve(needed).await,
        }
    }

    /// A response that is larger than the pool reserves all of it.
    fn needed(&self, bytes: usize) -> usize {
        if bytes <= SMALL_BYTES { 0 } else { bytes.min(self.bytes_max) }
    }
}

/// One for each byte.
fn permits(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

impl Held {
    pub(crate) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }

    /// Releases what exceeds `bytes`.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        let spare = self.bytes().saturating_sub(bytes);
        drop(self.0.as_mut().and_then(|held| held.split(spare)));
    }

    /// Keeps only what a response of this size needs.
    pub(crate) fn for_response(mut self, bytes: usize) -> Held {
        self.shrink(bytes);
        if self.bytes() > SMALL_BYTES { self } else { Held::default() }
    }

    /// Moves up to `bytes` into a reservation of their own.
    pub(crate) fn split(&mut self, bytes: usize) -> Held {
        let bytes = bytes.min(self.bytes());
        Held(self.0.as_mut().and_then(|held| held.split(bytes)))
    }

    pub(crate) fn add(&mut self, more: Held) {
        let Some(more) = more.0 else { return };
        match &mut self.0 {
            Some(held) => held.merge(more),
            None => self.0 = Some(more),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn reservations_share_the_pool_until_they_are_dropped() {
        let pool = Pool::new(100);
        let (mut first, second) = (pool.take(70), pool.take(70));
        assert_eq!((first.bytes(), second.bytes(), pool.take(1).bytes()), (70, 30, 0));
        first.shrink(10);
        first.add(second);
        assert_eq!((first.bytes(), pool.take(100).bytes()), (40, 60));
        assert_eq!(pool.reserved_bytes(), 40);
        drop(first);
        assert_eq!(pool.take(100).bytes(), 100);
    }

    #[test]
    fn an_ordinary_request_waits_behind_only_one_large_one() {
        let pool = Pool::new(100);
        let first = pool.try_reserve(1000).unwrap();
        assert!(pool.owns(&first) && !pool.is_wanted());
        let mut waiting = [100, 100, 10].map(|bytes| Box::pin(pool.wait_for_request(bytes)));
        assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
        assert!(pool.is_wanted() && pool.wanted().now_or_never().is_some());
        drop(first);
        for (at, bytes) in [(0, 100), (2, 10), (1, 100)] {
            assert_eq!((&mut waiting[at]).now_or_never().unwrap().bytes(), bytes);
        }
        assert!(pool.wanted().now_or_never().is_none());
    }

    #[test]
    fn a_large_answer_waits_for_all_its_memory_and_is_not_passed_by() {
        let pool = Pool::new(300_000);
        let fits = |bytes| pool.fit(Held::default(), bytes).map(|held| held.bytes());
        let first = pool.fit(Held::default(), 150_000).unwrap();
        assert_eq!((fits(100_000), fits(200_000)), (Some(100_000), None));
        // Larger than all there is: it gets all.
        let mut waits = Box::pin(pool.wait(i32::MAX as usize));
        assert!((&mut waits).now_or_never().is_none());
        assert_eq!((fits(SMALL_BYTES), fits(100_000)), (Some(0), None));
        assert!(pool.wait(SMALL_BYTES).now_or_never().is_some());
        drop(first);
        let all = waits.now_or_never().unwrap();
        assert_eq!(all.bytes(), 300_000);
        // Made anew it has become smaller.
        assert_eq!(pool.fit(all, 100_000).unwrap().bytes(), 100_000);
        assert_eq!(fits(300_000), Some(300_000));
    }
}
