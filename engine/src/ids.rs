//! Offsets, ids and positions, each with its own type. The end of a range is always exclusive.

use std::fmt;
use std::ops::{Add, AddAssign, Sub};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(serde::Serialize, serde::Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number!(
    /// A record's position in its partition, dense from 0. Once acknowledged, only a truncation frees it.
    ///
    /// ```
    /// # use thalweg::*;
    /// assert_eq!(Offset(40).plus(2), Offset(42));
    /// ```
    Offset(u64)
);
number!(
    /// A partition of one data directory. Never reused. Its shard is `id % shards`.
    ///
    /// ```
    /// # use thalweg::*;
    /// # let engine = Engine::open_in_memory(Config::small("unused"))?;
    /// # let orders = engine.create("orders", Default::default())?;
    /// let first: PartitionId = orders.id();
    /// engine.delete("orders")?;
    /// assert_ne!(engine.create("orders", PartitionConfig::default())?.id(), first);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    PartitionId(u32)
);
number!(
    /// One core's part of a data directory: one thread, one ring, one WAL.
    ShardId(u16)
);
number!(
    /// A commit group's sequence number in its shard's WAL, dense from 1.
    GroupNumber(u64)
);
number!(
    /// The number in the name of a shard's file (`%016x.log`). A WAL file may later become a segment.
    FileNumber(u64)
);
number!(
    /// A WAL file's sequence number, dense from 1. A recycled file gets a new one each time it is reused.
    WalSequence(u64)
);
number!(
    /// A position in a shard's WAL: `sequence × maximum file size + byte in the file`. Never stored.
    WalPosition(u64)
);
number!(
    /// The epoch of the leader that appended a batch to a [`Replica`](crate::Replica); 0 in other partitions.
    ///
    /// ```
    /// # use thalweg::*;
    /// assert!(LeaderEpoch(2) > LeaderEpoch(1)); // a write of the later epoch fences the earlier one
    /// ```
    LeaderEpoch(u32)
);

impl Offset {
    /// The highest offset at which a log may begin. It leaves enough offsets for all later appends, even for
    /// clients that use signed 64-bit offsets.
    pub const BEGIN_MAX: Offset = Offset(1 << 62);

    /// The offset `count` records later.
    #[must_use]
    pub fn plus(self, count: u64) -> Offset {
        Offset(self.0.saturating_add(count))
    }
}

/// As [`Offset::plus`].
impl Add<u64> for Offset {
    type Output = Offset;

    fn add(self, count: u64) -> Offset {
        self.plus(count)
    }
}

impl AddAssign<u64> for Offset {
    fn add_assign(&mut self, count: u64) {
        *self = self.plus(count);
    }
}

/// The offset `count` records earlier, or 0.
impl Sub<u64> for Offset {
    type Output = Offset;

    fn sub(self, count: u64) -> Offset {
        Offset(self.0.saturating_sub(count))
    }
}

impl GroupNumber {
    /// The group after this one.
    #[must_use]
    pub fn next(self) -> GroupNumber {
        GroupNumber(self.0.saturating_add(1))
    }
}

impl WalPosition {
    /// The position of `byte` in the WAL file whose sequence number is `sequence`.
    #[must_use]
    pub fn new(sequence: WalSequence, byte: u64, file_bytes: u64) -> WalPosition {
        WalPosition(sequence.0.saturating_mul(file_bytes).saturating_add(byte))
    }

    /// Splits the position into the WAL file's sequence number and the byte within that file.
    #[must_use]
    pub fn split(self, file_bytes: u64) -> (WalSequence, u64) {
        (WalSequence(self.0 / file_bytes), self.0 % file_bytes)
    }
}
