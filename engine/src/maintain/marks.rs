//! The offsets of superseded records, in one bit each where they are dense, and two bytes where they are not.

use std::collections::BTreeMap;

use crate::ids::Offset;

/// The bitmap of one block, which covers the offsets that differ only in their last 16 bits.
const BITMAP_BYTES: usize = (1 << u16::BITS) / 8;
/// What a block takes in the tree and in the allocator, besides its contents.
const BLOCK_BYTES: usize = 96;

enum Block {
    Sorted(Vec<u16>),
    Bitmap(Box<[u8]>),
}

impl Block {
    fn bytes(&self) -> usize {
        match self {
            Block::Sorted(list) => 2 * list.capacity(),
            Block::Bitmap(_) => BITMAP_BYTES,
        }
    }

    fn insert(&mut self, low: u16) {
        match self {
            Block::Bitmap(bits) => bits[usize::from(low / 8)] |= 1 << (low % 8),
            Block::Sorted(list) if 2 * list.len() < BITMAP_BYTES => {
                if let Err(at) = list.binary_search(&low) {
                    list.insert(at, low);
                }
            }
            Block::Sorted(list) => {
                let mut bitmap = Block::Bitmap(vec![0; BITMAP_BYTES].into());
                list.iter().chain([&low]).for_each(|it| bitmap.insert(*it));
                *self = bitmap;
            }
        }
    }
}

/// A set of offsets.
#[derive(Default)]
pub(super) struct Marks {
    blocks: BTreeMap<u64, Block>,
    bytes: usize,
}

fn split(offset: Offset) -> (u64, u16) {
    (offset.0 >> u16::BITS, offset.0 as u16)
}

impl Marks {
    pub(super) fn insert(&mut self, offset: Offset) {
        let (high, low) = split(offset);
        let block = self.blocks.entry(high).or_insert(Block::Sorted(Vec::new()));
        self.bytes -= block.bytes();
        block.insert(low);
        self.bytes += block.bytes();
    }

    pub(super) fn contains(&self, offset: Offset) -> bool {
        let (high, low) = split(offset);
        self.blocks.get(&high).is_some_and(|block| match block {
            Block::Sorted(list) => list.binary_search(&low).is_ok(),
            Block::Bitmap(bits) => bits[usize::from(low / 8)] & (1 << (low % 8)) != 0,
        })
    }

    /// The memory in use.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.blocks.len() * BLOCK_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dense_offsets_take_a_bit_and_sparse_ones_two_bytes() {
        for (step, bytes) in [(3, 2 * BITMAP_BYTES), (128, 2048)] {
            let (mut marks, offsets) = (Marks::default(), 1 << 40..(1 << 40) + (2 << 16));
            for offset in offsets.clone().rev().chain(offsets.clone()).filter(|it| it % step == 0) {
                marks.insert(Offset(offset));
            }
            assert!(offsets.into_iter().all(|it| marks.contains(Offset(it)) == (it % step == 0)));
            assert!(!marks.contains(Offset(0)));
            assert_eq!(marks.bytes(), bytes + 2 * BLOCK_BYTES);
        }
    }
}
