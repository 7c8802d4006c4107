//! The baseline for uploads: the same objects as plain files, copied to the same store.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use rustix::fs::{Advice, fadvise};
use thalweg_remote::store::{Created, ObjectStore};
use thalweg_remote::tier::TierConfig;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::bed::Bed;
use crate::{Error, Result};

/// The folder of the copies in the store.
pub(super) const COPIES: &str = "copy/";

/// What follows the copy of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    Nothing,
    /// As after an upload: the store is asked for its checksum, and where it has none the copy is read back.
    Checksum,
}

/// Files that are copied again and again.
pub(super) struct PlainCopy {
    pub store: Arc<dyn ObjectStore>,
    files: Vec<PathBuf>,
    /// Copies made so far: each has a name of its own.
    copies: u64,
    /// Buffers that the copies reuse, as uploads do.
    memory: Vec<Vec<u8>>,
}

impl PlainCopy {
    /// Writes a tier's objects into files in `folder`, to be copied to `store`.
    pub(super) fn of_objects(bed: &Bed, store: Arc<dyn ObjectStore>, folder: &Path) -> Result<PlainCopy> {
        fs::create_dir(folder)?;
        let mut files = Vec::new();
        for object in bed.runtime.block_on(bed.store.list("segment/", "", 10_000))? {
            let file = folder.join(files.len().to_string());
            fs::write(&file, bed.runtime.block_on(bed.store.get(&object.name))?)?;
            fs::File::open(&file)?.sync_all()?;
            files.push(file);
        }
        Ok(PlainCopy { store, files, copies: 0, memory: Vec::new() })
    }

    /// Copies the files from disk to the store, with the concurrency and read-ahead of an upload. Returns
    /// the bytes per second.
    pub(super) fn run(&mut self, runtime: &Handle, check: Check) -> Result<f64> {
        for file in &self.files {
            fadvise(fs::File::open(file)?, 0, None, Advice::DontNeed)?;
        }
        let config = TierConfig::default().resolved();
        let slots = Arc::new(Semaphore::new(config.uploads_max as usize));
        let begin = Instant::now();
        let bytes = runtime.block_on(async {
            let (mut copying, mut bytes, mut files) = (JoinSet::new(), 0, self.files.iter());
            loop {
                while copying.len() < config.objects_in_memory()
                    && let Some(file) = files.next()
                {
                    self.copies += 1;
                    let (name, used) =
                        (format!("{COPIES}{}", self.copies), self.memory.pop().unwrap_or_default());
                    copying.spawn(copy_one(
                        self.store.clone(),
                        slots.clone(),
                        file.clone(),
                        name,
                        check,
                        used,
                    ));
                }
                let Some(done) = copying.join_next().await else { return Ok::<_, Error>(bytes) };
                let (len, used) = done??;
                bytes += len;
                self.memory.push(used);
            }
        })?;
        Ok(bytes as f64 / begin.elapsed().as_secs_f64())
    }
}

/// Copies a file through `memory`, once it has one of the `slots`; returns its length, and the memory.
async fn copy_one(
    store: Arc<dyn ObjectStore>,
    slots: Arc<Semaphore>,
    file: PathBuf,
    name: String,
    check: Check,
    mut memory: Vec<u8>,
) -> Result<(u64, Vec<u8>)> {
    let read = move || {
        memory.clear();
        fs::File::open(file)?.read_to_end(&mut memory).map(|_| memory)
    };
    let bytes = Bytes::from(tokio::task::spawn_blocking(read).await??);
    let _slot = slots.acquire().await?;
    if store.create(&name, bytes.clone()).await? == Created::Exists {
        return Err(format!("the object {name} already exists").into());
    }
    if check == Check::Checksum && store.attest(&name).await?.is_none() {
        store.read_back(&name).await?;
    }
    Ok((bytes.len() as u64, bytes.try_into_mut().map(Vec::from).unwrap_or_default()))
}
