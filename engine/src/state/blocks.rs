//! The blocks that fetches have just read from disk, kept for the partitions that lie beside theirs.
//!
//! A commit group and a shared segment are sorted by partition. So a program that reads many small partitions
//! in turn needs the same blocks, or the next ones, for each of them.
//!
//! The blocks take one reader's share of the read-ahead budget, and are dropped after a second. They are not
//! verified: each fetch checks its batches as if it had read them itself.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use thalweg_io::{BLOCK, Reactor, View};

use crate::ids::{FileNumber, PartitionId, WalSequence};
use crate::mailbox::ahead::{AHEAD_BYTES_MIN, Ahead, AheadBudget};

/// How long blocks are kept at most, µs.
const KEPT_FOR_US: u64 = 1_000_000;

/// What a file holds. Its number alone does not tell, because files are recycled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Contents {
    Wal(WalSequence),
    Segment { file: FileNumber, footer_crc: u32 },
}

/// The blocks of one read.
struct Span {
    bytes: View,
    /// The partition that read them, and has no further use for them. None if they include read-ahead.
    used_by: Option<PartitionId>,
}

impl Span {
    /// Aligning a buffer can cost the allocator another block.
    fn memory_bytes(&self) -> usize {
        self.bytes.len() + BLOCK
    }
}

#[derive(Default)]
struct Kept {
    /// The spans by their file and first byte.
    spans: BTreeMap<(Contents, u64), Span>,
    /// Their keys, oldest first.
    order: VecDeque<(Contents, u64)>,
    memory_bytes: usize,
}

/// One shard's recently read blocks.
pub(crate) struct SharedBlocks {
    reactor: Reactor,
    budget: Arc<AheadBudget>,
    /// Held from the first span until the timer drops all spans.
    share: RefCell<Option<Ahead>>,
    kept: RefCell<Kept>,
}

impl SharedBlocks {
    pub(crate) fn new(reactor: Reactor, budget: Arc<AheadBudget>) -> Rc<SharedBlocks> {
        Rc::new(SharedBlocks { reactor, budget, share: RefCell::default(), kept: RefCell::default() })
    }

    /// The last span that starts at or before `position`, and the offset of `position` from its start. A
    /// partition that repeats its own read gets none, so that it finds new corruption on the disk.
    fn span_before(&self, partition: PartitionId, of: Contents, position: u64) -> Option<(View, usize)> {
        let kept = self.kept.borrow();
        let ((_, start), span) = kept.spans.range((of, 0)..=(of, position)).next_back()?;
        let at = usize::try_from(position - start).ok()?;
        (span.used_by != Some(partition) && at <= span.bytes.len()).then(|| (span.bytes.clone(), at))
    }

    /// The `len` bytes at `position`, if one span has them all.
    pub(crate) fn find(
        &self,
        partition: PartitionId,
        of: Contents,
        position: u64,
        len: usize,
    ) -> Option<View> {
        let (bytes, at) = self.span_before(partition, of, position)?;
        (at + len <= bytes.len()).then(|| bytes.slice(at..at + len))
    }

    /// The length of the span that a read at `position` continues, if there is one.
    pub(crate) fn continued_bytes(
        &self,
        partition: PartitionId,
        of: Contents,
        position: u64,
    ) -> Option<usize> {
        self.span_before(partition, of, position).map(|(bytes, _)| bytes.len())
    }

    /// Keeps the blocks at `start` and evicts the oldest, unless readers may need the budget.
    pub(crate) fn keep(self: &Rc<Self>, of: Contents, start: u64, bytes: View, used_by: Option<PartitionId>) {
        if self.share.borrow().is_none() {
            // Leave a share for a reader that catches up.
            let Some((share, _spare)) = self.budget.take().zip(self.budget.take()) else { return };
            self.share.replace(Some(share));
            let blocks = self.clone();
            self.reactor.spawn(async move {
                blocks.reactor.sleep_us(KEPT_FOR_US).await;
                blocks.clear();
                blocks.share.take();
            });
        }
        let (kept, span) = (&mut *self.kept.borrow_mut(), Span { bytes, used_by });
        kept.memory_bytes += span.memory_bytes();
        match kept.spans.insert((of, start), span) {
            Some(replaced) => kept.memory_bytes -= replaced.memory_bytes(),
            None => kept.order.push_back((of, start)),
        }
        while kept.memory_bytes > AHEAD_BYTES_MIN
            && let Some(oldest) = kept.order.pop_front()
        {
            kept.memory_bytes -= kept.spans.remove(&oldest).map_or(0, |span| span.memory_bytes());
        }
    }

    pub(crate) fn clear(&self) {
        self.kept.take();
    }
}

#[cfg(test)]
mod tests {
    use thalweg_io::sim::SimDisk;

    use super::*;

    const WAL: Contents = Contents::Wal(WalSequence(1));
    const MIB: u64 = 1 << 20;

    #[test]
    fn the_blocks_stay_within_one_share_of_the_budget_and_return_it() {
        let reactor = Reactor::new(SimDisk::new(1).backend()).erased();
        let budget = AheadBudget::new(2 * AHEAD_BYTES_MIN as u64, 0);
        let blocks = SharedBlocks::new(reactor.clone(), budget.clone());
        let (own, other, bytes) = (PartitionId(0), PartitionId(1), View::copy_of(&vec![7; MIB as usize]));
        let keep = |nth| blocks.keep(WAL, nth * MIB, bytes.clone(), Some(own));
        let found = |by, of| Vec::from_iter((0..8).filter(|nth| blocks.find(by, of, nth * MIB, 8).is_some()));
        let reader = budget.take();
        keep(0);
        assert!(found(other, WAL).is_empty());
        drop(reader);
        (0..8).for_each(keep);
        assert_eq!(found(other, WAL), [4, 5, 6, 7]);
        assert!(found(own, WAL).is_empty() && found(other, Contents::Wal(WalSequence(2))).is_empty());
        let free_shares = || Vec::from_iter(std::iter::from_fn(|| budget.take())).len();
        assert_eq!(free_shares(), 1);
        reactor.block_on(reactor.sleep_us(2 * KEPT_FOR_US));
        assert!(found(other, WAL).is_empty() && free_shares() == 2);
    }
}
