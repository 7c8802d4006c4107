//! A ring of bytes from one thread to another, in which every message is contiguous.
//!
//! Positions count bytes from the start and never wrap. A message that would cross the end of the memory
//! leaves a *gap* and starts at its beginning. The consumer takes [`Slice`]s, and dropping them in order
//! returns their space. Neither side allocates, locks or makes a system call.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, io, slice};

use crate::lazy_map::{HUGE_PAGE_BYTES, LazyMap};

/// How far ahead the producer fetches its memory: enough small messages to outlast a cache miss.
const PREFETCH_BYTES: u64 = 1024;

/// Gives a value cache lines of its own. Processors fetch them in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Padded<T>(pub T);

struct Ring {
    map: LazyMap,
    /// The end of the published messages, and the start of the latest gap.
    produced: Padded<[AtomicU64; 2]>,
    /// The start of the oldest slice that is in use.
    released: Padded<AtomicU64>,
}

impl Ring {
    #[inline]
    fn capacity(&self) -> u64 {
        self.map.len() as u64
    }

    /// The position at which the memory next starts over.
    #[inline]
    fn lap_end(&self, position: u64) -> u64 {
        (position | (self.capacity() - 1)) + 1
    }

    #[inline]
    fn address(&self, position: u64) -> *mut u8 {
        self.map.as_mut_ptr().wrapping_add((position & (self.capacity() - 1)) as usize)
    }
}

/// Maps a ring and makes it resident, so that no write faults, even after a `fork`.
///
/// # Errors
/// The memory could not be mapped.
///
/// # Panics
/// If `capacity` is not a power of two.
pub fn ring(capacity: usize) -> io::Result<(Producer, Consumer)> {
    assert!(capacity.is_power_of_two());
    let map = LazyMap::reserve(capacity, capacity >= HUGE_PAGE_BYTES)?;
    map.try_grow(capacity)?;
    map.wipe_on_fork();
    // SAFETY: the whole map is accessible, and nothing else refers to it yet.
    unsafe { map.as_mut_ptr().write_bytes(0, capacity) };
    let produced = Padded([AtomicU64::new(0), AtomicU64::new(u64::MAX)]);
    let ring = Arc::new(Ring { map, produced, released: Padded::default() });
    let producer = Producer { ring: ring.clone(), end: 0, limit: capacity as u64, claim: (0, 0) };
    Ok((producer, Consumer { ring, taken: 0, end: 0, gap: u64::MAX }))
}

/// The writing side of a [`ring`].
pub struct Producer {
    ring: Arc<Ring>,
    end: u64,
    /// The space up to here is known to be free.
    limit: u64,
    /// The position and the length of the claimed message.
    claim: (u64, usize),
}

impl Producer {
    /// The longest message. An empty ring has room for it, wherever it ends.
    #[must_use]
    pub fn len_max(&self) -> usize {
        self.ring.map.len() / 2
    }

    /// Claims `len` bytes in place of any earlier claim. Returns false if the ring has no room for them.
    #[inline]
    pub fn claim(&mut self, len: usize) -> bool {
        assert!(len <= self.ring.map.len() / 2);
        let lap_end = self.ring.lap_end(self.end);
        let start = if self.end + len as u64 > lap_end { lap_end } else { self.end };
        if start + len as u64 > self.limit {
            self.limit = self.ring.released.0.load(Ordering::Acquire) + self.ring.capacity();
        }
        let has_room = start + len as u64 <= self.limit;
        self.claim = if has_room { (start, len) } else { (self.end, 0) };
        has_room
    }

    /// The claimed bytes. They hold what earlier messages have left there.
    #[inline]
    pub fn claimed(&mut self) -> &mut [u8] {
        let (start, len) = self.claim;
        // SAFETY: the claim lies within one lap. It is not published, and ends before `limit`, so all slices
        // of the previous lap that covered it have been dropped.
        unsafe { slice::from_raw_parts_mut(self.ring.address(start), len) }
    }

    /// Publishes the first `len` bytes of the claim, and ends it.
    #[inline]
    pub fn publish(&mut self, len: usize) {
        let ((start, claimed), [end, gap]) = (self.claim, &self.ring.produced.0);
        assert!(0 < len && len <= claimed);
        if start != self.end {
            // The claim has room only once the consumer has passed the previous gap.
            gap.store(self.end, Ordering::Relaxed);
        }
        self.end = start + len as u64;
        self.claim = (self.end, 0);
        end.store(self.end, Ordering::Release);
        prefetch_for_write(self.ring.address(self.end + PREFETCH_BYTES));
    }
}

/// The consumer's core has read the memory last. A fence after a message would wait to get each line back.
#[inline]
fn prefetch_for_write(address: *const u8) {
    // SAFETY: a prefetch accesses no memory, and never faults.
    unsafe {
        #[cfg(target_arch = "x86_64")]
        std::arch::asm!("prefetchw [{}]", in(reg) address, options(nostack, preserves_flags, readonly));
        #[cfg(target_arch = "aarch64")]
        std::arch::asm!("prfm pstl1keep, [{}]", in(reg) address, options(nostack, preserves_flags, readonly));
    }
}

/// The reading side of a [`ring`].
pub struct Consumer {
    ring: Arc<Ring>,
    taken: u64,
    /// The producer's positions at the last refresh.
    end: u64,
    gap: u64,
}

impl Consumer {
    /// Learns of the messages that have been published. It costs the producer a cache miss.
    pub fn refresh(&mut self) {
        let [end, gap] = &self.ring.produced.0;
        self.end = end.load(Ordering::Acquire);
        self.gap = gap.load(Ordering::Relaxed);
    }

    /// Whether any published message has not been taken, also since the last refresh.
    #[must_use]
    pub fn has_more(&self) -> bool {
        self.ring.produced.0[0].load(Ordering::Acquire) != self.taken
    }

    /// The bytes that were published before the last refresh, and have not been taken.
    #[must_use]
    pub fn backlog(&self) -> u64 {
        self.end - self.taken
    }

    /// The bytes in slices that have not been returned.
    #[must_use]
    pub fn lent(&self) -> u64 {
        self.taken - self.ring.released.0.load(Ordering::Relaxed)
    }

    /// The start and the length of the next contiguous messages.
    fn next(&self) -> (u64, usize) {
        let is_at_gap = self.taken == self.gap && self.taken < self.end;
        let start = if is_at_gap { self.ring.lap_end(self.taken) } else { self.taken };
        let gap = if self.gap >= start { self.gap } else { u64::MAX };
        (start, (self.end.min(self.ring.lap_end(start)).min(gap) - start) as usize)
    }

    /// The next whole messages, as of the last refresh. More may follow at the start of the memory.
    #[must_use]
    pub fn peek(&self) -> &[u8] {
        let (start, len) = self.next();
        // SAFETY: the bytes lie within one lap and are published. The producer reuses them only after they
        // have been taken, which needs `&mut self`.
        unsafe { slice::from_raw_parts(self.ring.address(start), len) }
    }

    /// Takes the first `len` bytes of [`peek`](Self::peek).
    pub fn take(&mut self, len: usize) -> Slice {
        let (start, available) = self.next();
        assert!(0 < len && len <= available);
        let from = std::mem::replace(&mut self.taken, start + len as u64);
        Slice { ring: self.ring.clone(), from, start, len }
    }
}

/// Messages in a [`ring`]. If a slice is dropped before an older one, the ring gets no more space back.
pub struct Slice {
    ring: Arc<Ring>,
    /// Where the previous slice ends.
    from: u64,
    start: u64,
    len: usize,
}

impl Deref for Slice {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the bytes lie within one lap and are published. Only this slice can move `released` past
        // `from`, so the producer does not reuse them while it exists.
        unsafe { slice::from_raw_parts(self.ring.address(self.start), self.len) }
    }
}

impl Drop for Slice {
    fn drop(&mut self) {
        let (released, end) = (&self.ring.released.0, self.start + self.len as u64);
        let _ = released.compare_exchange(self.from, end, Ordering::Release, Ordering::Relaxed);
    }
}

impl fmt::Debug for Slice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Slice({} B)", self.len)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::sim::SimRandom;

    /// Publishes a message whose bytes all hold its length. Returns whether there was room.
    fn send(producer: &mut Producer, len: usize, slack: usize) -> bool {
        let has_room = producer.claim((len + slack).min(producer.len_max()));
        if has_room {
            producer.claimed().fill(len as u8);
            producer.publish(len);
        }
        has_room
    }

    fn receive(consumer: &mut Consumer) -> Option<Slice> {
        let len = *consumer.peek().first()?;
        Some(consumer.take(len.into()))
    }

    fn check(slice: &Slice, len: usize) {
        assert_eq!(**slice, vec![len as u8; len]);
    }

    #[test]
    fn messages_arrive_whole_and_stay_intact_until_they_are_dropped() {
        for seed in 0..200 {
            let (mut producer, mut consumer) = ring(64).unwrap();
            let mut random = SimRandom::new(seed, "ring");
            let (mut sent, mut held) = (VecDeque::new(), VecDeque::new());
            for _ in 0..2000 {
                match random.below(4) {
                    0 => {
                        let (len, slack) = (1 + random.below(32) as usize, random.below(8) as usize);
                        let is_sent = send(&mut producer, len, slack);
                        assert!(is_sent || !sent.is_empty(), "an empty ring has room");
                        sent.extend(is_sent.then_some(len));
                    }
                    1 => consumer.refresh(),
                    2 => held.extend(receive(&mut consumer)),
                    _ => held.pop_front().into_iter().for_each(|it| check(&it, sent.pop_front().unwrap())),
                }
                assert_eq!(consumer.has_more(), sent.len() > held.len());
                assert_eq!(consumer.lent() == 0, held.is_empty());
            }
        }
    }

    #[test]
    fn a_slice_that_is_dropped_early_frees_no_older_one() {
        let (mut producer, mut consumer) = ring(64).unwrap();
        assert!(send(&mut producer, 32, 0) && send(&mut producer, 31, 0));
        consumer.refresh();
        let older = receive(&mut consumer).unwrap();
        drop(receive(&mut consumer));
        assert!(!send(&mut producer, 2, 0));
        check(&older, 32);
    }

    #[test]
    fn two_threads_pass_messages() {
        let (mut producer, mut consumer) = ring(4096).unwrap();
        let lens = (0..200_000).map(|it| 1 + it * 7 % 250);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for len in lens.clone() {
                    while !send(&mut producer, len, 3) {
                        std::thread::yield_now();
                    }
                }
            });
            for len in lens.clone() {
                while consumer.backlog() == 0 {
                    std::thread::yield_now();
                    consumer.refresh();
                }
                check(&receive(&mut consumer).unwrap(), len);
            }
        });
    }
}
