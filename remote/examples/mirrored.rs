//! A program's own storage components: a partition that is committed when two disks have it, and that
//! survives the loss of either.
//!
//! `cargo run -p thalweg-remote --example mirrored`

#![forbid(unsafe_code)]

use std::error::Error;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::{BoxFuture, try_join};
use thalweg::{
    AppendOptions, Batch, Config, Engine, FetchOptions, LeaderEpoch, Log, Offset, Partition, PartitionConfig,
    ReadFrom, Replica,
};
use thalweg_remote::modes::{
    ComponentFactory, Components, ObjectLog, ObjectLogConfig, PartitionOptions, SegmentBackend, StorageMode,
    WalBackend, WalError, Written,
};
use thalweg_remote::store::Memory;

/// Only one process writes, so there is only one epoch.
const EPOCH: LeaderEpoch = LeaderEpoch(0);

/// Gives each partition a second copy in this log.
pub struct Mirror(pub Log);

impl std::fmt::Debug for Mirror {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Mirror")
    }
}

impl ComponentFactory for Mirror {
    fn open<'a>(
        &'a self,
        name: &'a str,
        built_in: Components,
    ) -> BoxFuture<'a, Result<Components, WalError>> {
        Box::pin(async move {
            if built_in.object_wal().is_some() {
                return Ok(built_in);
            }
            let first = built_in.wal.partition().to_replica().await?;
            let second = match self.0.partition(name) {
                Ok(partition) => partition.to_replica().await?,
                Err(_) => self.0.create_replica(name, PartitionConfig::default(), None).await?,
            };
            catch_up(&first, &second).await?;
            let end = catch_up(&second, &first).await?;
            let mirrored = Arc::new(Mirrored { copies: [first, second], order: Mutex::default() });
            commit(&mirrored.copies, end).await?;
            Ok(Components::new(mirrored.clone(), mirrored, built_in.buffer))
        })
    }
}

/// Copies what `target` lacks after a crash or the loss of its disk. Returns its end.
async fn catch_up(target: &Replica, source: &Replica) -> Result<Offset, WalError> {
    let (own, other) = target.describe().await.zip(source.describe().await).ok_or(WalError::Closed)?;
    let mut end = own.log_end;
    if end < other.log_start {
        end = target.write(EPOCH).reset(other.log_start).submit().await?[0].end;
    }
    while end < other.log_end {
        for batch in &source.fetch(end, FetchOptions::default()).await?.batches {
            end = target.write(EPOCH).append_copy(batch).submit().await?[0].end;
        }
    }
    Ok(end)
}

/// Shows the records before `end` to readers.
async fn commit(copies: &[Replica; 2], end: Offset) -> Result<(), WalError> {
    for copy in copies {
        copy.set_high_watermark(end).await.ok_or(WalError::Closed)?;
    }
    Ok(())
}

struct Mirrored {
    copies: [Replica; 2],
    /// Both copies must get the writes in the same order.
    order: Mutex<()>,
}

impl Mirrored {
    /// Writes to both copies, and commits all that both have. Without a batch it only commits.
    fn write_both(&self, batch: Option<Batch>, expected: Option<Offset>) -> Written {
        let _order = self.order.lock().unwrap_or_else(PoisonError::into_inner);
        let [first, second] = self.copies.each_ref().map(|copy| match (batch.clone(), expected) {
            (Some(batch), Some(offset)) => copy.write(EPOCH).append_at(offset, EPOCH, batch).submit(),
            (Some(batch), None) => copy.write(EPOCH).append(batch).submit(),
            (None, _) => copy.write(EPOCH).submit(),
        });
        let copies = self.copies.clone();
        let committing = tokio::spawn(async move {
            let (first, second) = try_join(first, second).await?;
            if first != second {
                return Err(WalError::Invalid("a disk has missed a write: open the log again".to_owned()));
            }
            commit(&copies, first[0].end).await.map(|()| first[0].clone())
        });
        Written::new(async { committing.await.unwrap_or(Err(WalError::Closed)) })
    }
}

impl WalBackend for Mirrored {
    fn partition(&self) -> &Partition {
        self.copies[0].partition()
    }

    fn write(&self, batch: Batch, options: AppendOptions) -> Written {
        self.write_both(Some(batch), options.expected_offset)
    }

    fn flush(&self) -> BoxFuture<'_, Result<(), WalError>> {
        Box::pin(async { self.write_both(None, None).await.map(drop) })
    }
}

impl SegmentBackend for Mirrored {
    fn trim<'a>(&'a self, _: &'a Partition, to: Offset) -> BoxFuture<'a, Result<(), WalError>> {
        let [first, second] = self.copies.each_ref().map(|copy| copy.partition().trim(to));
        Box::pin(async { Ok(try_join(first, second).await.map(drop)?) })
    }
}

/// Appends a record, and returns how many the partition has then.
fn append(
    bucket: &Memory,
    first: &Path,
    second: &Path,
    record: &'static str,
) -> Result<usize, Box<dyn Error>> {
    let (mirror, mut config) = (Engine::open(Config::new(second))?, ObjectLogConfig::default());
    (config.data_dir, config.engine) = (Some(first.to_owned()), Config::new(first));
    config.components = Some(Arc::new(Mirror(mirror.log().clone())));
    let log = ObjectLog::open(Arc::new(bucket.clone()), config)?;
    let orders = log.partition("orders", PartitionOptions::new(StorageMode::Local)).wait()?;
    orders.append(record).wait()?;
    Ok(orders.read(ReadFrom::Earliest).to_end().records().count())
}

/// Appends a record, loses the first disk, and finds the record again.
pub fn main() -> Result<(), Box<dyn Error>> {
    let (bucket, [first, second, spare]) = (Memory::default(), [(); 3].map(|()| tempfile::tempdir()));
    let second = second?;
    append(&bucket, first?.path(), second.path(), "before the first disk is lost")?;
    let records = append(&bucket, spare?.path(), second.path(), "afterwards")?;
    assert_eq!(records, 2);
    println!("{records} records, on a new first disk");
    Ok(())
}
