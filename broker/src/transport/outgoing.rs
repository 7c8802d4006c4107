//! A pool of memory for responses that are not sent yet. It bounds what clients that do not read can hold.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A response up to this size needs no reservation, so it never waits. With 20,000 connections that is 1.3 GB
/// at worst.
const SMALL_BYTES: usize = 64 << 10;

/// All connections share it, and so do its clones.
#[derive(Clone)]
pub(crate) struct Outgoing {
    memory: Arc<Semaphore>,
    bytes_max: usize,
}

/// A reservation, released when it is dropped.
#[derive(Debug, Default)]
pub(crate) struct Held(Option<OwnedSemaphorePermit>);

impl Outgoing {
    pub(crate) fn new(bytes_max: u64) -> Outgoing {
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        Outgoing { memory: Arc::new(Semaphore::new(bytes_max)), bytes_max }
    }

    pub(crate) fn reserved_bytes(&self) -> usize {
        self.bytes_max - self.memory.available_permits()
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
        self.take(wanted.min(self.memory.available_permits().saturating_sub(self.bytes_max / 4)))
    }

    /// Resizes `held` for a whole response. If the pool lacks the memory, `held` is released.
    pub(crate) fn fit(&self, mut held: Held, bytes: usize) -> Option<Held> {
        let needed = self.needed(bytes);
        if held.bytes() < needed {
            let missing = permits(needed - held.bytes());
            held.add(Held(Some(self.memory.clone().try_acquire_many_owned(missing).ok()?)));
        }
        held.shrink(needed);
        Some(held)
    }

    /// Waits for the memory of a whole response, in order of arrival. The caller must hold none: two callers
    /// with a part each could deadlock.
    pub(crate) async fn wait(&self, bytes: usize) -> Held {
        match self.needed(bytes) {
            0 => Held::default(),
            // It is never closed.
            needed => Held(self.memory.clone().acquire_many_owned(permits(needed)).await.ok()),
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
        let outgoing = Outgoing::new(100);
        let (mut first, second) = (outgoing.take(70), outgoing.take(70));
        assert_eq!((first.bytes(), second.bytes(), outgoing.take(1).bytes()), (70, 30, 0));
        first.shrink(10);
        first.add(second);
        assert_eq!((first.bytes(), outgoing.take(100).bytes()), (40, 60));
        assert_eq!(outgoing.reserved_bytes(), 40);
        drop(first);
        assert_eq!(outgoing.take(100).bytes(), 100);
    }

    #[test]
    fn a_large_answer_waits_for_all_its_memory_and_is_not_passed_by() {
        let outgoing = Outgoing::new(300_000);
        let fits = |bytes| outgoing.fit(Held::default(), bytes).map(|held| held.bytes());
        let first = outgoing.fit(Held::default(), 150_000).unwrap();
        assert_eq!((fits(100_000), fits(200_000)), (Some(100_000), None));
        // Larger than all there is: it gets all.
        let mut waits = Box::pin(outgoing.wait(i32::MAX as usize));
        assert!((&mut waits).now_or_never().is_none());
        assert_eq!((fits(SMALL_BYTES), fits(100_000)), (Some(0), None));
        assert!(outgoing.wait(SMALL_BYTES).now_or_never().is_some());
        drop(first);
        let all = waits.now_or_never().unwrap();
        assert_eq!(all.bytes(), 300_000);
        // Made anew it has become smaller.
        assert_eq!(outgoing.fit(all, 100_000).unwrap().bytes(), 100_000);
        assert_eq!(fits(300_000), Some(300_000));
    }
}
