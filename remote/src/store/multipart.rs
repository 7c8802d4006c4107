//! Multipart uploads, for objects that are too large for memory.
//!
//! An upload's state is its id and the receipts of its parts. Any process that has those can resume it.

use bytes::Bytes;

use super::{ObjectStore, StoreError, delete_all};

/// Bytes of each part but the last, which may have fewer. S3 wants 5 MiB at least, and some services want all
/// of one size.
pub const PART_BYTES: usize = 8 << 20;

/// The prefix of the notes and parts of unfinished uploads. The object's name and a `/` follow it.
pub const UPLOADS: &str = "upload/";

/// A step of an upload in parts.
#[derive(Clone, Debug)]
pub enum Multipart<'a> {
    /// Begins an upload. The response is the upload's id.
    Begin,
    /// Sends a part. Parts may be sent in any order, concurrently, and repeatedly. The response is the part's
    /// receipt.
    Part {
        /// The upload.
        id: &'a str,
        /// Its place in the object: from 1, and 10,000 at most.
        number: u32,
        /// The part's contents: [`PART_BYTES`] long, unless this is the last part.
        bytes: Bytes,
    },
    /// Creates the object atomically and durably, unless the name is taken. Only a read tells who wrote the
    /// object.
    Complete {
        /// The upload.
        id: &'a str,
        /// The last receipt of each part, in order.
        receipts: &'a [String],
    },
    /// Frees the parts of all uploads for this name, complete or not. A completed object stays.
    Close {
        /// An upload that may be incomplete. The caller names it, because not every service lists uploads.
        id: Option<&'a str>,
    },
}

/// For a store that has no uploads of its own: parts are objects, and their names are their receipts.
/// `compose` makes the object of those.
///
/// # Errors
/// The store's.
pub(super) async fn staged<'a, F: Future<Output = Result<(), StoreError>>>(
    store: &dyn ObjectStore,
    name: &str,
    step: Multipart<'a>,
    compose: impl FnOnce(&'a [String]) -> F,
) -> Result<String, StoreError> {
    match step {
        Multipart::Begin => return Ok(new_id()),
        Multipart::Part { bytes, .. } => {
            let part = new_part(name);
            return store.create(&part, bytes).await.map(|_| part);
        }
        Multipart::Complete { receipts, .. } => compose(receipts).await?,
        Multipart::Close { .. } => {
            delete_all(store, &store.list(&parts_of(name), "", usize::MAX).await?).await?;
        }
    }
    Ok(String::new())
}

/// The prefix of an object's parts, in a store that keeps parts as objects.
pub(crate) fn parts_of(name: &str) -> String {
    format!("{UPLOADS}{name}/part/")
}

/// A name for a part of an object, which nothing else has.
pub(super) fn new_part(name: &str) -> String {
    parts_of(name) + &new_id()
}

/// 32 hexadecimal digits.
pub(super) fn new_id() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}
