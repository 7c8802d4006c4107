//! Multipart uploads, for objects that are too large for memory.
//!
//! An upload's state is its id and the receipts of its parts. Any process that has those can resume it.

use bytes::Bytes;

use super::{ObjectStore, StoreError, delete_all};

/// Bytes of each part but the last, which may have fewer. S3 wants 5 MiB at least, and some services want all
/// of one size.
pub const PART_BYTES: usize = 8 << 20;

/// Above what belongs to uploads that are not over: then comes the name of the object, and a `/`.
pub const UPLOADS: &str = "upload/";

/// A step of an upload in parts.
#[derive(Clone, Debug)]
pub enum Multipart<'a> {
    /// Begins one. The response is its id.
    Begin,
    /// Sends a part: in any order, beside others, and again. The response is its receipt.
    Part {
        /// The upload.
        id: &'a str,
        /// Its place in the object: from 1, and 10,000 at most.
        number: u32,
        /// [`PART_BYTES`] of them, unless it is the last.
        bytes: Bytes,
    },
    /// Makes the object, whole and durable, unless the name is taken: only reading it tells whose it is.
    Complete {
        /// The upload.
        id: &'a str,
        /// The last receipt of each part, in order.
        receipts: &'a [String],
    },
    /// Gives back what uploads for this name hold, complete or not. An object stays.
    Close {
        /// One that may not be complete: not every service tells which there are.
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

/// Above the parts of an object, where those are objects.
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
