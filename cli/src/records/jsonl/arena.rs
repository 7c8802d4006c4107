//! Memory for decoded keys, values and headers.

use bytes::{Bytes, BytesMut};

/// Bytes allocated at a time, unless one field needs more.
const BLOCK_BYTES: usize = 64 << 10;

/// Packs fields into shared blocks. Another thread frees them, which costs more than parsing if each field
/// has an allocation of its own.
#[derive(Default)]
pub(super) struct Arena(BytesMut);

impl Arena {
    pub(super) fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if self.0.capacity() < bytes.len() {
            self.0 = BytesMut::with_capacity(bytes.len().max(BLOCK_BYTES));
        }
        self.0.extend_from_slice(bytes);
        self.0.split().freeze()
    }
}
