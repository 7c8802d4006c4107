//! The components of an open partition, and what keeps its records once they are committed.

use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use thalweg::internal::PartitionExt;
use thalweg::{FetchOptions, Fetching, Offset, Partition, ReadFrom, Reader};

use super::WalBackend;
use crate::tier::Tier;
use crate::wal::{BufferStrategy, WalError, WalPartition, WriteThrough};

/// Keeps committed records for the long term, and reads them.
///
/// The provided methods are right for records that the engine's partition reaches: on its disk, or through
/// its [`RemoteLog`](thalweg::internal::RemoteLog). A backend can override them to read from another copy.
pub trait SegmentBackend: Send + Sync + 'static {
    /// The offsets of the committed records that it keeps.
    fn offsets<'a>(&'a self, partition: &'a Partition) -> BoxFuture<'a, Result<Range<Offset>, WalError>> {
        Box::pin(async {
            let marks = partition.watermarks().await.ok_or(WalError::Closed)?;
            Ok(marks.log_start()..marks.high_watermark())
        })
    }

    /// Reads the next committed batches, beginning with the one that has the offset `from`.
    fn fetch(&self, partition: &Partition, from: Offset, options: FetchOptions) -> Fetching {
        partition.fetch(from, options)
    }

    /// As [`fetch`](Self::fetch), with the strict limit of [`PartitionExt::fetch_within`].
    /// Override both or neither.
    fn fetch_within(&self, partition: &Partition, from: Offset, options: FetchOptions) -> Fetching {
        partition.fetch_within(from, options)
    }

    /// Reads committed records in order, from an offset or a time.
    fn read(&self, partition: &Partition, from: ReadFrom) -> Reader {
        partition.read(from)
    }

    /// Permanently removes the records below `to`. `to` must not be above the high watermark.
    fn trim<'a>(&'a self, partition: &'a Partition, to: Offset) -> BoxFuture<'a, Result<(), WalError>>;
}

/// The engine's segments on disk, and those that it has in tiered storage.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct LocalSegments;

impl SegmentBackend for LocalSegments {
    fn trim<'a>(&'a self, partition: &'a Partition, to: Offset) -> BoxFuture<'a, Result<(), WalError>> {
        Box::pin(async move { Ok(partition.trim(to).await.map(drop)?) })
    }
}

/// Segments in the object store, and what the engine still has of them.
impl SegmentBackend for Tier {
    fn trim<'a>(&'a self, partition: &'a Partition, to: Offset) -> BoxFuture<'a, Result<(), WalError>> {
        Box::pin(async move {
            if to > self.offsets(partition).await?.end {
                return Err(WalError::Invalid(format!(
                    "offset {to} is beyond the end of {}",
                    partition.name()
                )));
            }
            // A replay would bring back records that are only in WAL objects.
            if self.remote_range(partition.id()).is_none_or(|range| range.end < to) {
                self.flush().await?;
            }
            if to > self.remote_range(partition.id()).map_or(Offset(0), |range| range.end) {
                return Err(WalError::Closed);
            }
            Tier::trim(self, partition.id(), to).await?;
            Ok(partition.save_and_trim(to).await.map(drop)?)
        })
    }
}

/// The parts of an open partition, which depend on its mode.
#[derive(Clone)]
#[non_exhaustive]
pub struct Components {
    /// Commits its records.
    pub wal: Arc<dyn WalBackend>,
    /// Keeps them.
    pub segments: Arc<dyn SegmentBackend>,
    /// Decides how long they wait for their upload. It has no effect in local mode, where the engine's
    /// group commit does that.
    pub buffer: Arc<dyn BufferStrategy>,
    pub(super) object_wal: Option<WalPartition>,
    pub(super) has_own_buffer: bool,
}

impl Components {
    /// Components of a program's own.
    #[must_use]
    pub fn new(
        wal: Arc<dyn WalBackend>,
        segments: Arc<dyn SegmentBackend>,
        buffer: Arc<dyn BufferStrategy>,
    ) -> Components {
        Components { wal, segments, buffer, object_wal: None, has_own_buffer: false }
    }

    /// The built-in backend of a hybrid or diskless partition.
    #[must_use]
    pub fn object_wal(&self) -> Option<&WalPartition> {
        self.object_wal.as_ref()
    }

    /// A factory's strategy takes precedence over the partition's options.
    pub(super) fn apply_own_buffer(&self) {
        self.object_wal
            .iter()
            .filter(|_| self.has_own_buffer)
            .for_each(|wal| wal.set_buffer(self.buffer.clone()));
    }
}

/// Those of local mode.
impl From<Partition> for Components {
    fn from(partition: Partition) -> Components {
        Components::new(Arc::new(partition), Arc::new(LocalSegments), Arc::new(WriteThrough))
    }
}

/// Those of hybrid and diskless mode.
impl From<WalPartition> for Components {
    fn from(partition: WalPartition) -> Components {
        let both = Arc::new(partition.clone());
        let components = Components::new(both.clone(), both, partition.buffer());
        Components { object_wal: Some(partition), ..components }
    }
}

/// Puts a program's own components in place of the built-in ones. `remote/examples/mirrored.rs` has one.
pub trait ComponentFactory: Debug + Send + Sync + 'static {
    /// The components of the partition that has `name` in its engine. They may wrap the `built_in` ones.
    fn open<'a>(&'a self, name: &'a str, built_in: Components)
    -> BoxFuture<'a, Result<Components, WalError>>;
}

/// The segments into which the object WAL is merged.
impl SegmentBackend for WalPartition {
    fn trim<'a>(&'a self, _: &'a Partition, to: Offset) -> BoxFuture<'a, Result<(), WalError>> {
        Box::pin(WalPartition::trim(self, to))
    }
}

impl WalPartition {
    /// Permanently removes the records below `to`.
    ///
    /// # Errors
    /// [`WalError`]. The records may still be there.
    pub async fn trim(&self, to: Offset) -> Result<(), WalError> {
        self.check_root().await?;
        SegmentBackend::trim(&**self.tier(), self.partition(), to).await
    }
}
