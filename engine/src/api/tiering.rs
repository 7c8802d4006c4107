//! What an engine knows of the tiered storage that was opened with it: how to end it, and where its store is.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use thalweg_io::small_file;

/// The file in a data directory whose first line is the URL of its object store.
pub const STORE_NAME: &str = "STORE";

/// Tiered storage that an [`Engine`](crate::Engine) owns.
pub trait OwnedTier: Send + Sync {
    /// Uploads the log's records, does the store's maintenance that is due, and stops. It keeps to the log's
    /// [limit](crate::internal::LogExt::close_limit). The shards serve reads, and have no append left.
    ///
    /// # Errors
    /// Why the store lacks some of them.
    fn close(self: Box<Self>) -> Result<(), Arc<str>>;
}

/// The URL of the object store that a data directory was last opened with. It has no credentials.
///
/// # Errors
/// An I/O error.
pub fn store_url(data_dir: impl AsRef<Path>) -> io::Result<Option<String>> {
    match small_file::read(data_dir.as_ref(), STORE_NAME) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => Ok(String::from_utf8_lossy(&read?).lines().next().map(str::to_owned)),
    }
}
