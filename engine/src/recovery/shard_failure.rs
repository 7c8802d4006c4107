//! Why a view cannot follow a shard. Every reader that needs the shard gets a copy of the error.

use std::io;

use crate::ids::ShardId;
use crate::mailbox::fetch::FetchError;
use crate::manifest::ManifestError;
use crate::recovery::open::OpenError;
use crate::recovery::recover::RecoverError;
use crate::segment::Origin;

#[derive(Debug)]
pub(crate) struct ShardFailure {
    pub shard: ShardId,
    pub source: RecoverError,
}

impl ShardFailure {
    pub(crate) fn open_error(&self) -> OpenError {
        let copy = |error: &io::Error| match error.raw_os_error() {
            Some(code) => io::Error::from_raw_os_error(code),
            None => io::Error::new(error.kind(), error.to_string()),
        };
        let source = match &self.source {
            RecoverError::Io { path, source } => {
                RecoverError::Io { path: path.clone(), source: copy(source) }
            }
            RecoverError::Damaged { path, position, reason } => {
                RecoverError::Damaged { path: path.clone(), position: *position, reason: reason.clone() }
            }
            RecoverError::Manifest(error) => RecoverError::Manifest(match error {
                ManifestError::Io { path, source } | ManifestError::Uncertain { path, source } => {
                    ManifestError::Io { path: path.clone(), source: copy(source) }
                }
                ManifestError::Damaged { path, position, reason } => {
                    ManifestError::Damaged { path: path.clone(), position: *position, reason: reason.clone() }
                }
                ManifestError::Conflict(conflict) => ManifestError::Conflict(*conflict),
                ManifestError::Poisoned(reason) => ManifestError::Poisoned(reason.clone()),
            }),
        };
        OpenError::Shard { shard: self.shard, source }
    }
}

/// What a fetch gets if its view has failed with `error`.
pub(crate) fn fetch_error(error: &OpenError) -> FetchError {
    let is_corrupt = |source: &RecoverError| match source {
        RecoverError::Io { source, .. } | RecoverError::Manifest(ManifestError::Io { source, .. }) => {
            Origin::of(source) == Origin::Data
        }
        RecoverError::Damaged { .. } | RecoverError::Manifest(_) => true,
    };
    match error {
        OpenError::Shard { shard, source } if is_corrupt(source) => {
            FetchError::CorruptShard { shard: *shard, reason: error.to_string() }
        }
        _ => FetchError::Unreadable(error.to_string()),
    }
}
