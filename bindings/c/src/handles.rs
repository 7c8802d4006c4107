//! Logs and partitions as the C API and the Python module use them: those of a writer, or read-only ones.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde_json::Value;
use thalweg::config::PartitionSettings;
use thalweg::internal::{LogExt, block_on};
use thalweg::{
    AppendError, AttachError, Engine, Log, Offset, Partition, PartitionId, PartitionInfo, ReadFrom, Record,
    SharedReader,
};
use thalweg_remote::internal::tiered::has_given_up;

use crate::open::Request;
use crate::read_only::ReadOnlyLog;
use crate::status::{Failure, Status};
use crate::stream::RecordStream;
use crate::{operations, settings};

/// The owner of an open log.
pub struct OpenLog {
    pub handle: LogHandle,
    /// None if the log is read-only.
    engine: Option<Engine>,
}

impl OpenLog {
    pub fn open(directory: &Path, flags: u32, settings: &str) -> Result<OpenLog, Failure> {
        let request = Request::parse(directory, flags, settings)?;
        if request.is_read_only {
            return ReadOnlyLog::open(directory, request.store).map(OpenLog::read_only);
        }
        let engine = request.start_engine()?;
        Ok(OpenLog { handle: LogHandle::Writer(engine.log().clone()), engine: Some(engine) })
    }

    /// The records in the store at `url`.
    pub fn archive(url: &str) -> Result<OpenLog, Failure> {
        ReadOnlyLog::open_archive(url).map(OpenLog::read_only)
    }

    fn read_only(log: ReadOnlyLog) -> OpenLog {
        OpenLog { handle: LogHandle::ReadOnly(Arc::new(log)), engine: None }
    }

    pub fn close(self) -> Result<(), Failure> {
        if let LogHandle::ReadOnly(log) = &self.handle {
            log.close()?;
        }
        self.engine.map_or(Ok(()), Engine::close).map_err(|error| match (&error, &self.handle) {
            // No later opening would upload these records.
            (AppendError::NotUploaded(_), LogHandle::Writer(log)) if log.tiered_refusal().is_some() => {
                Failure::new(Status::NotOwner, error)
            }
            _ => error.into(),
        })
    }
}

/// The calls on a read-only log read files on the caller's thread, also the `async` ones.
#[derive(Clone)]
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

    /// Gives the log's close at most `timeout`, even if it has begun.
    pub fn limit_close(&self, timeout: Duration) {
        if let LogHandle::Writer(log) = self {
            log.limit_close(timeout);
        }
    }

    pub fn is_guest(&self) -> bool {
        self.writer().is_ok_and(Log::is_guest)
    }

    /// The core of each shard; empty if they are not pinned.
    pub fn cores(&self) -> &[usize] {
        self.writer().map_or(&[], Log::cores)
    }

    /// As [`Log::open_or_create`].
    pub fn create(&self, name: &str, settings: &str) -> Result<PartitionHandle, Failure> {
        let config = settings::of_partition(settings)?;
        let is_tiered = PartitionSettings::from(config).tiered;
        let log = self.writer()?;
        // A log that has ended has no store either.
        log.ended().filter(|_| is_tiered).map_or(Ok(()), Err)?;
        // A program still states `tiered` after it has given its store up.
        operations::check_tiered(is_tiered, || {
            thalweg_remote::status(log).is_some() || has_given_up(log) || log.is_guest_with_store()
        })?;
        Ok(PartitionHandle::Writer(log.open_or_create(name, config)?.into()))
    }

    pub fn partition(&self, name: &str, creates: bool) -> Result<PartitionHandle, Failure> {
        match self {
            LogHandle::Writer(_) if creates => self.create(name, ""),
            LogHandle::Writer(log) => Ok(PartitionHandle::Writer(log.partition(name)?.into())),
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
            LogHandle::ReadOnly(log) => log.partition_names(),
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
pub enum PartitionHandle {
    Writer(OwnPartition),
    ReadOnly(Arc<ReadOnlyLog>, Arc<str>, PartitionId),
}

impl PartitionHandle {
    pub fn writer(&self) -> Result<&Partition, Failure> {
        match self {
            PartitionHandle::Writer(own) => Ok(&own.partition),
            PartitionHandle::ReadOnly(..) => Err(AppendError::ReadOnly.into()),
        }
    }

    /// If it `follows`, the stream waits for more at the partition's end.
    pub fn read(&self, from: ReadFrom, follows: bool) -> Result<RecordStream, Failure> {
        match self {
            PartitionHandle::Writer(own) => {
                Ok(RecordStream::own(&own.partition, own.readable()?.read(from), follows))
            }
            PartitionHandle::ReadOnly(log, ..) if log.is_archive() => {
                let partition = self.current()?;
                Ok(RecordStream::own(&partition, partition.read(from), follows).closing_with(log.clone()))
            }
            PartitionHandle::ReadOnly(log, name, id) => {
                Ok(RecordStream::shared(log.reader(name, *id, from)?, follows).closing_with(log.clone()))
            }
        }
    }

    /// Newest first, from below `before`.
    pub fn read_backward(&self, before: ReadFrom) -> Result<RecordStream, Failure> {
        let stream = RecordStream::backward(&self.current()?, before);
        Ok(match self {
            PartitionHandle::Writer(_) => stream,
            PartitionHandle::ReadOnly(log, ..) => stream.closing_with(log.clone()),
        })
    }

    /// None if the record was trimmed, compacted away or not written yet.
    pub async fn get(&self, offset: Offset) -> Result<Option<Record>, Failure> {
        match self.get_without_refresh(offset).await {
            Some(record) => Ok(Some(record)),
            None => Ok(self.current()?.get(offset).await?),
        }
    }

    /// Looks in the view of a read-only log as it is. A refresh takes longer than the lookup, and blocks.
    pub async fn get_without_refresh(&self, offset: Offset) -> Option<Record> {
        let PartitionHandle::ReadOnly(log, name, id) = self else { return None };
        log.known_partition(name, *id).ok()??.get(offset).await.ok()?
    }

    /// Oldest first.
    pub async fn last(&self, count: usize) -> Result<Vec<(Offset, Record)>, Failure> {
        Ok(self.current()?.last(count).await?)
    }

    /// The partition, with every record that is durable by now.
    fn current(&self) -> Result<Partition, Failure> {
        match self {
            PartitionHandle::Writer(own) => Ok(own.readable()?.clone()),
            PartitionHandle::ReadOnly(log, name, id) => log.partition(name, *id),
        }
    }

    pub async fn describe(&self) -> Result<PartitionInfo, Failure> {
        match self {
            PartitionHandle::Writer(own) => operations::describe(&own.partition).await,
            PartitionHandle::ReadOnly(log, name, id) => log.describe(name, *id),
        }
    }

    pub(crate) fn offset_at(&self, timestamp_ms: i64) -> Result<Offset, Failure> {
        match self {
            PartitionHandle::ReadOnly(log, name, id) if !log.is_archive() => {
                Ok(SharedReader::position(&log.reader(name, *id, ReadFrom::Timestamp(timestamp_ms))?))
            }
            _ => block_on(operations::offset_at(&self.current()?, timestamp_ms)),
        }
    }
}

/// A partition of the log that this process writes.
#[derive(Clone)]
pub struct OwnPartition {
    partition: Partition,
    /// The shard is asked once, because that takes longer than a lookup. The bindings create no replicas.
    is_replica: Arc<OnceLock<bool>>,
}

impl From<Partition> for OwnPartition {
    fn from(partition: Partition) -> OwnPartition {
        OwnPartition { partition, is_replica: Arc::default() }
    }
}

impl OwnPartition {
    /// The bindings cannot set a replica's high watermark, so its readers would find it empty.
    pub fn readable(&self) -> Result<&Partition, AttachError> {
        // `get_or_init` would leave a lock that a forked child could wait for.
        let is_replica =
            self.is_replica.get().copied().unwrap_or_else(|| self.partition.as_replica().is_some());
        let _ = self.is_replica.set(is_replica);
        if is_replica {
            Err(AttachError::Replica(self.partition.name().to_owned()))
        } else {
            Ok(&self.partition)
        }
    }
}
