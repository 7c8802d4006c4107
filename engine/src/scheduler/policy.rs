//! The classes of background I/O, and each one's share of the device while commits are active.

use std::sync::atomic::{AtomicU8, Ordering};

use serde::{Deserialize, Serialize};

/// The largest background request, bytes. Devices gain nothing from larger ones.
pub(crate) const REQUEST_BYTES_MAX: usize = 1 << 20;

/// The smallest share of the device's time that any class gets, percent.
pub(crate) const PERCENT_MIN: u32 = 2;

/// What a background request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// A read that a fetch is waiting for.
    Read,
    /// Sealing, merging, compaction, and creating or removing files.
    Maintenance,
    /// Zeros for a spare WAL file.
    Prewrite,
    /// A read for an upload to tiered storage.
    Upload,
    /// Linking or copying a file for a backup.
    Backup,
}

impl Class {
    pub(super) const ALL: [Class; 5] =
        [Class::Read, Class::Maintenance, Class::Prewrite, Class::Upload, Class::Backup];
}

/// How a log trades commit latency against the speed of reads from disk, maintenance and uploads.
///
/// Under every policy these run faster than records arrive, as long as the device has room.
///
/// ```
/// # use thalweg::*;
/// # let engine = Engine::open_in_memory(Config::small("unused"))?;
/// engine.set_io_policy(IoPolicy::Latency);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum IoPolicy {
    /// Background I/O gets little more than its guaranteed minimum.
    Latency,
    /// Readers may keep the device busy for 80 % of the time, uploads for 20 % and maintenance for 10 %.
    #[default]
    Balanced,
    /// Background I/O may take all of the device's time, in the largest requests.
    Throughput,
}

/// What a class gets while commits are active, before its guaranteed minimum.
pub(super) struct Share {
    /// The share of the device's time.
    pub percent: u32,
    pub request_bytes: usize,
    /// How many such requests' worth of bytes a shard may have in flight.
    pub depth: usize,
}

impl IoPolicy {
    pub(super) fn share(self, class: Class) -> Share {
        let (percent, request_kib) = match (self, class) {
            (IoPolicy::Latency, _) => (PERCENT_MIN, 64),
            (IoPolicy::Balanced, Class::Read) => (80, 256),
            (IoPolicy::Balanced, Class::Upload) => (20, 256),
            (IoPolicy::Balanced, Class::Maintenance | Class::Prewrite) => (10, 64),
            (IoPolicy::Balanced, Class::Backup) => (20, 64),
            (IoPolicy::Throughput, _) => (100, REQUEST_BYTES_MAX >> 10),
        };
        let depth = if self == IoPolicy::Throughput { 4 } else { 1 };
        Share { percent, request_bytes: request_kib << 10, depth }
    }
}

/// The policy of one shard, which any thread may change.
#[derive(Debug)]
pub(crate) struct SharedPolicy(AtomicU8);

impl Default for SharedPolicy {
    fn default() -> SharedPolicy {
        SharedPolicy(AtomicU8::new(IoPolicy::default() as u8))
    }
}

impl SharedPolicy {
    pub(crate) fn set(&self, policy: IoPolicy) {
        self.0.store(policy as u8, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> IoPolicy {
        let all = [IoPolicy::Latency, IoPolicy::Balanced, IoPolicy::Throughput];
        all[usize::from(self.0.load(Ordering::Relaxed))]
    }
}
