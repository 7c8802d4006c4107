//! Lists the named positions in a directory, beside the readers that hold them.

use std::path::{Path, PathBuf};

use serde::Serialize;
use thalweg_io::locked_file;

use super::checkpoint::{Checkpoint, Witness};
use super::view::ViewExt;
use super::{AttachError, LogView, PositionError, position, prefix};
use crate::ids::Offset;

/// How often a file is read before it counts as corrupt. Its reader may be replacing its contents.
const READS_MAX: usize = 3;

/// Where a [`NamedReader`](crate::NamedReader) is, or a named [`PrefixReader`](crate::prefix::PrefixReader)
/// in one of its partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NamedPosition {
    /// The reader's name.
    pub reader: String,
    /// The partition's name. None if the position does not hold for this log: it is another log's, its
    /// partition was deleted, or the log has lost records before it.
    pub partition: Option<String>,
    /// The reader has processed everything before this offset.
    pub offset: Offset,
    /// The offsets from there to the partition's durable end; 0 without a partition.
    pub lag: u64,
}

/// The log that a file belongs to, and its positions.
fn read(path: PathBuf) -> Result<Option<(u128, Vec<Checkpoint>)>, PositionError> {
    let mut reason = String::new();
    for _ in 0..READS_MAX {
        let bytes = locked_file::read_durable(&path)
            .map_err(|source| PositionError::Io { path: path.clone(), source })?;
        let single = position::read_stored(&bytes).map(|it| it.map(|it| (it.directory, vec![it.checkpoint])));
        match single.or_else(|error| prefix::read_stored(&bytes).map(Some).map_err(|_| error)) {
            Ok(found) => return Ok(found),
            Err(error) => reason = error.to_string(),
        }
    }
    Err(PositionError::Corrupt { path, reason })
}

impl LogView {
    /// The stored positions in the directory `positions`, by their readers' names. It delays no reader. Each
    /// position survives a power cut by now, so the records before it can be trimmed.
    ///
    /// ```
    /// # use thalweg::*;
    /// # let dir = tempfile::tempdir()?;
    /// # let (data, positions) = (dir.path().join("data"), dir.path().join("positions"));
    /// # let engine = Engine::open(Config::small(&data))?;
    /// engine.create("orders", Default::default())?.append_blocking("buy 5")?;
    /// let _billing = NamedReader::open(&data, "orders", &positions, "billing", ReadFrom::Earliest)?;
    /// let all = LogView::open(&data)?.positions(&positions)?;
    /// assert_eq!((all[0].reader.as_str(), all[0].lag), ("billing", 1));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`PositionError`], if the directory is missing, or a position or the log cannot be read.
    pub fn positions(&self, positions: impl AsRef<Path>) -> Result<Vec<NamedPosition>, PositionError> {
        let dir = positions.as_ref();
        let names =
            locked_file::names_in(dir).map_err(|source| PositionError::Io { path: dir.into(), source })?;
        let mut stored = Vec::new();
        for (reader, file) in names.iter().filter_map(|file| Some((position::reader_name(file)?, file))) {
            stored.extend(read(dir.join(file))?.map(|found| (reader, found)));
        }
        // Refresh after reading them, so that no position is ahead of the view.
        let (partitions, failure) = self.local_partitions()?;
        failure.map_or(Ok(()), Err)?;
        let names = rustc_hash::FxHashMap::from_iter(partitions.into_iter().map(|info| (info.id, info.name)));
        let mut all = Vec::new();
        for (reader, (directory, checkpoints)) in stored {
            for checkpoint in checkpoints {
                let name = names.get(&checkpoint.partition).filter(|_| directory == self.identity());
                let lag = name.map_or(Ok(None), |name| self.lag(name, checkpoint))?;
                let (partition, offset) = (lag.and(name).cloned(), checkpoint.next());
                all.push(NamedPosition { reader: reader.clone(), partition, offset, lag: lag.unwrap_or(0) });
            }
        }
        all.sort_by(|a, b| (&a.reader, &a.partition).cmp(&(&b.reader, &b.partition)));
        Ok(all)
    }

    /// None if the partition does not have the records that were read before `checkpoint`.
    fn lag(&self, name: &str, mut checkpoint: Checkpoint) -> Result<Option<u64>, AttachError> {
        let found = match self.find_readable(name, Some(checkpoint.partition)) {
            Err(AttachError::NoSuchPartition(_) | AttachError::Replica(_)) => return Ok(None),
            found => found?,
        };
        let on_disk = found.info.local_start..found.info.flushed;
        let is_rolled_back = checkpoint.is_rolled_back(
            (self, &found.partition),
            on_disk.clone(),
            &found.history,
            Witness::checksum,
        )?;
        Ok((!is_rolled_back).then(|| on_disk.end.0 - checkpoint.next().0))
    }
}
