//! The copy of the issuer's keys that lets a broker restart while the issuer is down.
//!
//! A broker with a disk keeps it in a file: release 0.1.1 would refuse a new key in the metadata log, and
//! each node has its own settings. A backup omits the file, so that it cannot restore a withdrawn key.

use std::io;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use thalweg_io::small_file;
use thalweg_remote::internal::threads::spawn_blocking;

use super::jwks::{self, Key};
use crate::config::OAuthConfig;
use crate::metadata::{Change, Journal};
use crate::security::Hash;

const FILE: &str = "issuer-keys.json";
/// The key in a stateless broker's metadata log.
pub(crate) const ISSUER_KEYS: &str = "login/issuer-keys";

pub(crate) enum Storage {
    Directory(PathBuf),
    Metadata(Journal),
}

pub(super) struct SavedKeys {
    storage: Storage,
    /// Identifies the issuer. It is a hash, because the URL may contain a password.
    source: String,
}

impl SavedKeys {
    pub(super) fn new(storage: Storage, config: &OAuthConfig) -> SavedKeys {
        let source = json!([config.issuer, config.jwks_url]).to_string();
        SavedKeys { storage, source: STANDARD.encode(Hash::Sha256.digest(source.as_bytes())) }
    }

    /// What an earlier run has saved, unless it is unreadable or from another issuer.
    pub(super) async fn load(&self) -> Option<Vec<Key>> {
        let set: Value = match &self.storage {
            Storage::Metadata(journal) => journal.get(ISSUER_KEYS)?,
            Storage::Directory(directory) => {
                let directory = directory.clone();
                let read = spawn_blocking(move || small_file::read(&directory, FILE)).await.ok()?;
                serde_json::from_slice(&read.ok()?).ok()?
            }
        };
        jwks::keys_of(&set).ok().filter(|_| set["source"] == self.source)
    }

    pub(super) async fn save(&self, keys: &[Key]) -> io::Result<()> {
        let set = json!({"keys": Vec::from_iter(keys.iter().map(|key| &key.jwk)), "source": self.source});
        match &self.storage {
            Storage::Metadata(journal) => {
                let change = Change::put(ISSUER_KEYS, &set);
                journal.write_without_timeout(vec![change]).await.map_err(io::Error::other)
            }
            Storage::Directory(directory) => {
                let directory = directory.clone();
                let replace = move |text: &str| small_file::replace(&directory, FILE, text.as_bytes());
                // The previous file may have a withdrawn key, and an empty one needs no space on a full disk.
                spawn_blocking(move || replace(&set.to_string()).inspect_err(|_| drop(replace("")))).await?
            }
        }
    }
}
