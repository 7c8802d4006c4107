//! A log without a disk. Run it twice: the second run finds the records of the first in the bucket.
//!
//! ```sh
//! cargo run -p thalweg-remote --example diskless -- /tmp/bucket
//! ```

#![forbid(unsafe_code)]

use std::error::Error;
use std::sync::Arc;

use thalweg::ReadFrom;
use thalweg_remote::modes::{ObjectLog, ObjectLogConfig, PartitionOptions, StorageMode};
use thalweg_remote::store::Folder;

fn main() -> Result<(), Box<dyn Error>> {
    let folder = std::env::args_os().nth(1).ok_or("usage: diskless FOLDER")?;
    // `thalweg_remote::store::open` takes the URL of S3, Google Cloud Storage or Azure instead.
    let bucket = Arc::new(Folder::open(folder.as_ref())?);
    let log = ObjectLog::open(bucket, ObjectLogConfig::default())?;
    let orders = log.partition("orders", PartitionOptions::new(StorageMode::Diskless)).wait()?;

    // Appends that are in flight together share one object.
    let appends: Vec<_> = (0..3).map(|number| orders.append(format!("order {number}"))).collect();
    for append in appends {
        println!("in the bucket at offset {}", append.wait()?.start);
    }

    for record in orders.read(ReadFrom::Earliest).to_end().records() {
        let (offset, record) = record?;
        println!("{offset}: {}", String::from_utf8_lossy(&record.value.unwrap_or_default()));
    }
    Ok(log.close()?)
}
