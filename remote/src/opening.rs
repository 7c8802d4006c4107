//! What the writers and the readers of a program's store share when they open it: its URL, and the errors.

use std::io;
use std::path::PathBuf;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::store;
use crate::tier::{RecoverError, StartError, TierError};

/// What a path must not have in a `file:` URL.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b'?').add(b'#');

/// Why a log did not open with its store. No message shows a credential.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The data directory did not open.
    #[error(transparent)]
    Engine(#[from] thalweg::OpenError),
    /// The URL leads to no store.
    #[error(transparent)]
    Url(#[from] store::OpenError),
    /// A setting is invalid, or tiered storage cannot start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The data directory is new, and the store has a log.
    #[error(
        "{store} already holds a log, and this data directory is new. To resume that log here, open with the \
         option `recover` (in Rust: `open_or_recover`), or run `thalweg recover`. Otherwise give this log a \
         store or a prefix of its own"
    )]
    HasLog {
        /// The store's URL.
        store: String,
    },
    /// A recovery or a change of ownership was refused, or could not change a partition.
    #[error(transparent)]
    Recover(RecoverError),
    /// This log cannot use this store.
    #[error("{0}")]
    Refused(&'static str),
    /// A file in the data directory cannot be read or written.
    #[error("{path}: {source}")]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

impl From<RecoverError> for OpenError {
    fn from(error: RecoverError) -> OpenError {
        if let RecoverError::Tier(error) = error { error.into() } else { OpenError::Recover(error) }
    }
}

impl From<TierError> for OpenError {
    fn from(error: TierError) -> OpenError {
        OpenError::Start(error.into())
    }
}

pub(crate) fn failed_at(path: PathBuf) -> impl FnOnce(io::Error) -> OpenError {
    |source| OpenError::Io { path, source }
}

/// The URL of a store that is given as a URL or as the path of a directory.
///
/// # Errors
/// [`OpenError`].
pub fn absolute_url(url: &str) -> Result<String, OpenError> {
    if url.contains("://") {
        return Ok(url.to_owned());
    }
    // A mistyped URL or a connection string must not become the name of a directory.
    if url.is_empty() || url.split('/').next().is_some_and(|first| first.contains([':', '='])) {
        return Err(OpenError::Refused(
            "the store must be the path of a directory, or begin with file:///, s3://, gs:// or azblob://",
        ));
    }
    let path = std::path::absolute(url).map_err(failed_at(".".into()))?;
    let path = path.to_str().ok_or(OpenError::Refused("the store's path is not valid UTF-8"))?;
    Ok(format!("file://{}", utf8_percent_encode(path, ESCAPED)))
}
