//! The small files in which a data directory records its dealings with a store, apart from `STORE`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thalweg::Retention;
use thalweg::internal::{STORE_NAME, StoreRecord, StoreRole};
use thalweg_io::small_file;

use crate::opening::{OpenError, failed_at};
use crate::store::Folder;
use crate::tier::Held;
use crate::tier::handle::GARBAGE_NAME;
use crate::tier::manifest::local_copy::MANIFEST_COPY;

/// This file lists the ranges lost in a takeover until a call has returned them. A repeated takeover could
/// not compute them again.
pub(super) const LOSS_NAME: &str = "STORE-LOSS";
/// The file that holds [`GivenUp`].
pub(super) const GIVEN_UP_NAME: &str = "STORE-GIVEN-UP";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct GivenUp {
    pub url: String,
    /// The partitions that were tiered, each with the `retention` that it had.
    pub partitions: BTreeMap<String, Retention>,
}

pub(super) fn read<T: DeserializeOwned>(data_dir: &Path, name: &str) -> Result<Option<T>, OpenError> {
    if !small_file::exists(data_dir, name) {
        return Ok(None);
    }
    let parsed = small_file::read(data_dir, name).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    parsed.map(Some).map_err(failed_at(data_dir.join(name)))
}

pub(super) fn write(data_dir: &Path, name: &str, value: &impl Serialize) -> Result<(), OpenError> {
    let bytes = serde_json::to_vec(value).expect("it is plain data");
    small_file::replace(data_dir, name, &bytes).map_err(failed_at(data_dir.join(name)))
}

pub(super) fn write_empty(data_dir: &Path, name: &str) -> Result<(), OpenError> {
    small_file::replace(data_dir, name, &[]).map_err(failed_at(data_dir.join(name)))
}

/// Removes a file durably, if it exists.
pub(super) fn remove(data_dir: &Path, name: &str) -> Result<(), OpenError> {
    let path = data_dir.join(name);
    match fs::remove_file(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| File::open(data_dir)?.sync_all()).map_err(failed_at(path)),
    }
}

/// Adds these ranges to those that no call has returned yet.
pub(super) fn add_loss(data_dir: &Path, more: &[Held]) -> Result<(), OpenError> {
    let mut lost: Vec<Held> = read(data_dir, LOSS_NAME)?.unwrap_or_default();
    lost.extend_from_slice(more);
    lost.sort_by_key(|it| (it.partition.clone(), it.from, it.to));
    lost.dedup();
    write(data_dir, LOSS_NAME, &lost)
}

/// Returns the ranges that takeovers have lost since the last call.
pub(super) fn take_loss(data_dir: &Path) -> Result<Vec<Held>, OpenError> {
    let lost = read(data_dir, LOSS_NAME)?.unwrap_or_default();
    remove(data_dir, LOSS_NAME)?;
    Ok(lost)
}

/// Leaves an empty copy of the manifest, which tells the directory from an old backup.
fn empty_manifest_copy(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Folder::open_journaled(folder).map(drop),
    }
}

/// Replaces all that the directory knows of its store with the note that it has given that store up.
pub(super) fn replace_store_files(data_dir: &Path, url: &str) -> Result<(), OpenError> {
    let is_noted = small_file::exists(data_dir, GIVEN_UP_NAME);
    if is_noted && !small_file::exists(data_dir, STORE_NAME) {
        return Ok(());
    }
    let note = GivenUp { url: url.to_owned(), partitions: BTreeMap::new() };
    // On a full disk, both writes may fail until the copy of the manifest has freed its space. The second
    // keeps an interrupted call from leaving an owner that seems never to have used its store.
    let is_noted = is_noted || write(data_dir, GIVEN_UP_NAME, &note).is_ok();
    drop(StoreRecord { url: url.to_owned(), role: StoreRole::Copy }.write(data_dir));
    let copy = data_dir.join(MANIFEST_COPY);
    empty_manifest_copy(&copy).map_err(failed_at(copy))?;
    remove(data_dir, GARBAGE_NAME)?;
    if !is_noted {
        write(data_dir, GIVEN_UP_NAME, &note)?;
    }
    remove(data_dir, STORE_NAME)
}
