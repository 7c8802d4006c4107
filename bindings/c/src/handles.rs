//! Logs and partitions as the C API and the Python module use them: those of a writer, or read-only ones.

use std::sync::Arc;

use serde_json::Value;
use thalweg::{
    AppendError, AttachError, Log, Offset, Partition, PartitionConfig, PartitionId, PartitionInfo, ReadFrom,
    SharedReader, block_on,
};

use crate::read_only::ReadOnlyLog;
use crate::status::{Failure, Status};
use crate::stream::RecordStream;
use crate::{operations, settings};

/// The calls on a read-only log read files on the caller's thread, also the `async` ones.
#[derive(Clone)]
#[non_exhaustive]
pub enum LogHandle {
    Writer(Log),
    ReadOnly(Arc<ReadOnlyLog>),
}

impl LogHandle {
    pub fn writer(&self) -> Result<&Log, Failure> {
        match self {
            LogHandle::Writer(log) => Ok(log),
            LogHandle::ReadOnly(_) => Err(AppendError::ReadOnly.into()),
        }
    }

    pub fn shards(&self) -> usize {
        match self {
            LogHandle::Writer(log) => log.shards(),
            LogHandle::ReadOnly(log) => log.shards,
        }
    }

    /// The core of each shard; empty if they are not pinned.
    pub fn cores(&self) -> &[usize] {
        self.writer().map_or(&[], Log::cores)
    }

    pub fn partition(&self, name: &str, creates: bool) -> Result<PartitionHandle, Failure> {
        match self {
            LogHandle::Writer(log) if creates => {
                Ok(PartitionHandle::Writer(log.open_or_create(name, PartitionConfig::default())?))
            }
            LogHandle::Writer(log) => Ok(PartitionHandle::Writer(log.partition(name)?)),
            LogHandle::ReadOnly(log) => match log.id_of(name) {
                Err(Failure { status: Status::NotFound, .. }) if creates => Err(AppendError::ReadOnly.into()),
                found => found.map(|id| PartitionHandle::ReadOnly(log.clone(), name.into(), id)),
            },
        }
    }

    pub fn partition_names(&self) -> Result<Vec<String>, Failure> {
        match self {
            LogHandle::Writer(log) => {
                Ok(operations::partitions(log)?.iter().map(|it| it.name().to_owned()).collect())
            }
            LogHandle::ReadOnly(log) => Ok(log.partitions()?.into_iter().map(|info| info.name).collect()),
        }
    }

    pub async fn prepare(&self) -> Result<(), Failure> {
        match self {
            LogHandle::Writer(log) => Ok(log.prepare().await?),
            LogHandle::ReadOnly(_) => Ok(()),
        }
    }

    pub async fn metrics(&self, shard: usize) -> Result<Vec<(String, Value)>, Failure> {
        match self {
            LogHandle::Writer(log) => operations::metrics(log, shard).await,
            LogHandle::ReadOnly(log) => settings::flatten(&log.stats(shard)?),
        }
    }
}

#[derive(Clone)]
#[non_exhaustive]
pub enum PartitionHandle {
    Writer(Partition),
    ReadOnly(Arc<ReadOnlyLog>, Arc<str>, PartitionId),
}

impl PartitionHandle {
    pub fn writer(&self) -> Result<&Partition, Failure> {
        match self {
            PartitionHandle::Writer(partition) => Ok(partition),
            PartitionHandle::ReadOnly(..) => Err(AppendError::ReadOnly.into()),
        }
    }

    /// If it `follows`, the stream waits for more at the partition's end.
    pub fn read(&self, from: ReadFrom, follows: bool) -> Result<RecordStream, Failure> {
        match self {
            PartitionHandle::Writer(partition) => {
                Ok(RecordStream::own(partition, readable(partition)?.read(from), follows))
            }
            PartitionHandle::ReadOnly(log, name, id) => {
                Ok(RecordStream::shared(log.reader(name, *id, from)?, follows).closing_with(log.clone()))
            }
        }
    }

    pub async fn describe(&self) -> Result<PartitionInfo, Failure> {
        match self {
            PartitionHandle::Writer(partition) => operations::describe(partition).await,
            PartitionHandle::ReadOnly(log, name, id) => log.describe(name, *id),
        }
    }

    pub(crate) fn offset_at(&self, timestamp_ms: i64) -> Result<Offset, Failure> {
        match self {
            PartitionHandle::Writer(partition) => {
                block_on(operations::offset_at(readable(partition)?, timestamp_ms))
            }
            PartitionHandle::ReadOnly(log, name, id) => {
                Ok(SharedReader::position(&log.reader(name, *id, ReadFrom::Timestamp(timestamp_ms))?))
            }
        }
    }
}

/// The bindings cannot set a replica's high watermark, so its readers would find it empty.
fn readable(partition: &Partition) -> Result<&Partition, AttachError> {
    partition.as_replica().map_or(Ok(partition), |_| Err(AttachError::Replica(partition.name().to_owned())))
}
