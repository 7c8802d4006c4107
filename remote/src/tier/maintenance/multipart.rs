//! A resumable multipart upload. Its state is saved in the store itself, so the next owner can finish or
//! abort it, even from another disk.
//!
//! Source: `docs/internals/format.md`, "Uploads in parts".

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thalweg::detail::FileNumber;
use tokio::task::JoinSet;

use crate::store::{Failure, Multipart, ObjectStore, PART_BYTES, StoreError, UPLOADS, delete_all, parts_of};
use crate::stretches;
use crate::tier::error::TierError;
use crate::tier::manifest::edit::{object_file, object_name};
use crate::tier::manifest::file_set::epoch_of;

const VERSION: u32 = 1;

/// The source of an object's records. It is stored before the upload begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Intent {
    version: u32,
    /// Only the same data directory may resume the upload: another one might still be running.
    owner: String,
    partition: u32,
    /// The object that has the partition's first run.
    first: u64,
}

/// A part that the store has.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Sent {
    bytes: usize,
    crc32c: u32,
    receipt: String,
}

impl Intent {
    pub(crate) fn new(owner: u128, partition: u32, first: FileNumber) -> Intent {
        Intent { version: VERSION, owner: format!("{owner:032x}"), partition, first: first.0 }
    }
}

/// The notes of the upload for one object.
#[derive(Clone)]
struct Notes {
    store: Arc<dyn ObjectStore>,
    object: String,
}

impl Notes {
    fn of(store: &Arc<dyn ObjectStore>, file: FileNumber) -> Notes {
        Notes { store: store.clone(), object: object_name(file) }
    }

    fn name(&self, note: &str) -> String {
        format!("{UPLOADS}{}/{note}", self.object)
    }

    /// An unreadable note counts as missing, so its work is repeated.
    async fn read<T: DeserializeOwned>(&self, note: &str) -> Result<Option<T>, StoreError> {
        match self.store.get(&self.name(note)).await {
            Err(error) if error.failure == Failure::NotFound => Ok(None),
            bytes => Ok(serde_json::from_slice(&bytes?).ok()),
        }
    }

    async fn write(&self, note: &str, value: &impl Serialize) -> Result<(), StoreError> {
        let bytes = serde_json::to_vec(value).expect("texts and numbers are JSON");
        self.store.create(&self.name(note), bytes.into()).await.map(drop)
    }

    /// Ends the upload, complete or not. The note with the upload's id is deleted last.
    async fn close(&self) -> Result<(), StoreError> {
        let id: Option<String> = self.read("id").await?;
        // An upload without an id cannot be resumed. Its intent stays, as the only sign that the upload
        // exists.
        if id.is_some() {
            self.store.delete(&self.name("intent")).await?;
        }
        self.delete_below(&self.name("sent/")).await?;
        // Closing would delete the parts too, but all of them within the timeout of one request.
        self.delete_below(&parts_of(&self.object)).await?;
        match self.store.multipart(&self.object, Multipart::Close { id: id.as_deref() }).await {
            Ok(_) => self.delete_below(&self.name("")).await,
            // A missing permission must not block other work.
            Err(error) if error.failure == Failure::Refused => {
                tracing::warn!(
                    %error,
                    "cannot abort a multipart upload, so its parts remain; give the credentials permission \
                     to abort uploads"
                );
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    async fn delete_below(&self, prefix: &str) -> Result<(), StoreError> {
        delete_all(&*self.store, &self.store.list(prefix, "", usize::MAX).await?).await
    }

    /// Uploads a part, unless an earlier process did. Returns its number and receipt.
    async fn send(self, id: String, number: u32, bytes: Bytes) -> Result<(u32, String), StoreError> {
        let (note, len, crc32c) = (format!("sent/{number:05}"), bytes.len(), stretches::checksum(&bytes));
        match self.read::<Sent>(&note).await? {
            Some(sent) if (sent.bytes, sent.crc32c) == (len, crc32c) => return Ok((number, sent.receipt)),
            // This was the last part, and the partition has grown since.
            Some(_) => self.store.delete(&self.name(&note)).await?,
            None => {}
        }
        let receipt = self.store.multipart(&self.object, Multipart::Part { id: &id, number, bytes }).await?;
        let sent = Sent { bytes: len, crc32c, receipt };
        self.write(&note, &sent).await?;
        Ok((number, sent.receipt))
    }
}

/// A multipart upload in progress.
pub(crate) struct Session {
    /// The object that the upload creates.
    pub file: FileNumber,
    notes: Notes,
    id: String,
    /// The store's receipt for each part; empty while the part is in flight.
    receipts: Vec<String>,
    sending: JoinSet<Result<(u32, String), StoreError>>,
}

impl Session {
    /// Resumes an upload that has this intent and a usable number, or else begins an upload for the object
    /// `new`.
    pub(crate) async fn open(
        store: &Arc<dyn ObjectStore>,
        intent: &Intent,
        new: FileNumber,
        is_usable: impl Fn(FileNumber) -> bool,
    ) -> Result<Session, StoreError> {
        let session =
            |file, notes, id| Session { file, notes, id, receipts: Vec::new(), sending: JoinSet::new() };
        for file in unfinished(&**store, epoch_of(new)).await? {
            let notes = Notes::of(store, file);
            if is_usable(file)
                && notes.read("intent").await?.as_ref() == Some(intent)
                && let Some(id) = notes.read("id").await?
            {
                return Ok(session(file, notes, id));
            }
        }
        let notes = Notes::of(store, new);
        notes.write("intent", intent).await?;
        let id = store.multipart(&notes.object, Multipart::Begin).await?;
        notes.write("id", &id).await?;
        Ok(session(new, notes, id))
    }

    /// Sends the next parts, and after each waits until fewer than `at_once` are in flight.
    ///
    /// # Errors
    /// [`TierError`] if any part fails.
    pub(crate) async fn send(&mut self, mut bytes: Bytes, at_once: usize) -> Result<(), TierError> {
        while !bytes.is_empty() {
            let part = bytes.split_to(PART_BYTES.min(bytes.len()));
            self.receipts.push(String::new());
            self.sending.spawn(self.notes.clone().send(self.id.clone(), self.receipts.len() as u32, part));
            self.wait_for_fewer(at_once).await?;
        }
        Ok(())
    }

    async fn wait_for_fewer(&mut self, than: usize) -> Result<(), TierError> {
        while self.sending.len() >= than
            && let Some(ended) = self.sending.join_next().await
        {
            let (number, receipt) = ended.map_err(|error| TierError::UploadPanicked(error.to_string()))??;
            self.receipts[number as usize - 1] = receipt;
        }
        Ok(())
    }

    /// Assembles the object from its parts, unless an earlier process did.
    pub(crate) async fn complete(&mut self) -> Result<(), TierError> {
        self.wait_for_fewer(1).await?;
        let Notes { store, object } = &self.notes;
        if store.info(object).await?.is_none() {
            store.multipart(object, Multipart::Complete { id: &self.id, receipts: &self.receipts }).await?;
        }
        Ok(())
    }

    /// Prevents the upload from being resumed. [`close`] deletes its leftovers.
    pub(crate) async fn end(self) -> Result<(), StoreError> {
        self.notes.store.delete(&self.notes.name("intent")).await
    }

    /// Waits for the parts in flight, so that they are neither sent again nor arrive after the cleanup.
    pub(crate) async fn settle(&mut self) {
        while self.sending.join_next().await.is_some() {}
    }
}

/// The objects that have notes or parts left from an upload, by owners up to this epoch.
pub(crate) async fn unfinished(
    store: &dyn ObjectStore,
    epoch: u32,
) -> Result<BTreeSet<FileNumber>, StoreError> {
    let object = UPLOADS.len()..UPLOADS.len() + object_name(FileNumber(0)).len();
    let all = store.list(UPLOADS, "", usize::MAX).await?;
    let files = all.iter().filter_map(|each| object_file(each.name.get(object.clone())?));
    Ok(files.filter(|file| epoch_of(*file) <= epoch).collect())
}

/// Ends the upload for an object, complete or not, and deletes its notes and parts.
pub(crate) async fn close(store: &Arc<dyn ObjectStore>, file: FileNumber) -> Result<(), StoreError> {
    Notes::of(store, file).close().await
}

/// Ends all uploads of owners up to this epoch. No upload can be resumed afterwards, so a caller that is
/// still the owner may delete unreferenced objects.
pub(crate) async fn close_all(store: &Arc<dyn ObjectStore>, epoch: u32) -> Result<(), StoreError> {
    let mut outcome = Ok(());
    for file in unfinished(&**store, epoch).await? {
        match close(store, file).await {
            Err(error) if error.is_retryable() => return Err(error),
            closed => outcome = outcome.and(closed),
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_as_the_format_says() {
        let intent = r#"{"version":1,"owner":"000000000000000000000000000000ab","partition":2,"first":3}"#;
        assert_eq!(serde_json::to_string(&Intent::new(0xab, 2, FileNumber(3))).unwrap(), intent);
        let sent = Sent { bytes: 4, crc32c: 5, receipt: "r".to_owned() };
        assert_eq!(serde_json::to_string(&sent).unwrap(), r#"{"bytes":4,"crc32c":5,"receipt":"r"}"#);
    }
}
