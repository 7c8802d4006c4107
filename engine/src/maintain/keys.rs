//! The last offset of each key, in 17 bytes whatever the key's length.

use std::hash::{BuildHasher, Hasher, RandomState};

use rustc_hash::FxHashMap;

use crate::config::memory::KEYS_MAX;
use crate::ids::Offset;

/// The tables grow one at a time, so that none stops the shard for long.
const TABLES: usize = 256;

/// Keys are known by 104 bits of a keyed SipHash, so no producer can choose two that collide. By chance, that
/// happens in fewer than one of 10^15 compactions of ten million keys.
pub(super) struct Keys {
    secret: RandomState,
    /// Offsets are stored relative to `first`.
    tables: Vec<FxHashMap<[u32; 3], u32>>,
    first: Option<Offset>,
    len: usize,
    len_max: usize,
}

impl Default for Keys {
    fn default() -> Keys {
        Keys::new(KEYS_MAX)
    }
}

impl Keys {
    pub(super) fn new(len_max: usize) -> Keys {
        let tables = vec![FxHashMap::default(); TABLES];
        Keys { secret: RandomState::new(), tables, first: None, len: 0, len_max }
    }

    fn place(&self, key: &[u8]) -> (usize, [u32; 3]) {
        let mut hasher = self.secret.build_hasher();
        hasher.write_usize(key.len());
        hasher.write(key);
        let low = hasher.finish();
        hasher.write_u8(1);
        let high = hasher.finish();
        ((high >> 32) as usize % TABLES, [low as u32, (low >> 32) as u32, high as u32])
    }

    /// Whether the keys of the next batch fit. The first batch always does, or compaction would never end.
    pub(super) fn admit(&mut self, base_offset: Offset, offset_span: u32, records: u32) -> bool {
        let first = *self.first.get_or_insert(base_offset);
        let span = (base_offset.0 - first.0).saturating_add(offset_span.into());
        first == base_offset || self.len + records as usize <= self.len_max && span <= u32::MAX.into()
    }

    /// Notes a key of a batch that was admitted.
    pub(super) fn insert(&mut self, key: &[u8], offset: Offset) {
        let relative = self.first.and_then(|first| u32::try_from(offset.0 - first.0).ok());
        let (table, hash) = self.place(key);
        let known = self.tables[table].insert(hash, relative.expect("the batch was admitted"));
        self.len += usize::from(known.is_none());
    }

    /// Forgets all keys, and keeps the tables for the next ones.
    pub(super) fn clear(&mut self) {
        self.tables.iter_mut().for_each(FxHashMap::clear);
        (self.first, self.len) = (None, 0);
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Offset> {
        let (table, hash) = self.place(key);
        Some(self.first?.plus((*self.tables[table].get(&hash)?).into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_keep_their_last_offset() {
        let mut keys = Keys::default();
        assert!(keys.admit(Offset(1 << 40), 20_000, 20_000));
        for at in 0..20_000u64 {
            keys.insert(&(at % 10_000).to_le_bytes(), Offset((1 << 40) + at));
        }
        assert!(
            (0..10_000u64).all(|key| keys.get(&key.to_le_bytes()) == Some(Offset((1 << 40) + 10_000 + key)))
        );
        assert_eq!((keys.len, keys.get(b"")), (10_000, None));
    }

    #[test]
    fn only_the_first_batch_may_exceed_the_limits() {
        let mut keys = Keys::default();
        assert!(keys.admit(Offset(5), u32::MAX, u32::MAX));
        assert!(keys.admit(Offset(6), u32::MAX - 1, 1));
        assert!(!keys.admit(Offset(6), u32::MAX, 1));
        assert!(!keys.admit(Offset(6), 1, KEYS_MAX as u32 + 1));
    }

    #[test]
    fn only_distinct_keys_count_against_the_bound() {
        let mut keys = Keys::new(10);
        for at in 0..1000u64 {
            assert!(keys.admit(Offset(at), 1, 1));
            keys.insert(&(at % 9).to_le_bytes(), Offset(at));
        }
        assert!(!keys.admit(Offset(1000), 2, 2));
    }
}
