//! Opens the object store that a URL names.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use percent_encoding::percent_decode_str;

use super::fs::MountCheck;
use super::{Folder, Memory, ObjectStore};

/// The options of a store that are too secret for its URL.
#[derive(Clone, Debug, Default)]
pub struct StoreOptions {
    /// The keys. Without keys, the client tries the cloud's usual sources: environment variables, settings
    /// files, and the machine's identity.
    pub keys: Option<Keys>,
}

/// A name and a secret: access key of S3, account and key of Azure.
#[derive(Clone)]
pub struct Keys {
    /// The access key's id, or the account.
    pub id: String,
    /// The secret key.
    pub secret: String,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("id", &self.id).finish_non_exhaustive()
    }
}

/// A URL that leads to no store. It is not repeated here: it may contain credentials.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The scheme is unknown.
    #[error(
        "an object store URL must begin with memory:, file:///path, s3://bucket/prefix, gs://bucket/prefix \
         or azblob://container/prefix{0}"
    )]
    Scheme(String),
    /// The URL names no valid location.
    #[error("{scheme}://: {reason}")]
    Place {
        /// What the URL begins with.
        scheme: &'static str,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// It has a parameter that this kind of store does not.
    #[error("{scheme}://: unknown parameter {name:?}; supported: {known}. {KEYS}")]
    Parameter {
        /// What the URL begins with.
        scheme: &'static str,
        /// The parameter, without its value.
        name: String,
        /// The supported parameters.
        known: String,
    },
    /// This program was built for local stores only.
    #[error("{scheme}:// needs the feature `remote`: build with `--features remote`")]
    Feature {
        /// What the URL begins with.
        scheme: &'static str,
    },
    /// The folder can't be used.
    #[error("{path}: {source}")]
    Folder {
        /// Where it is.
        path: String,
        /// What the file system says.
        source: std::io::Error,
    },
}

pub(super) const KEYS: &str =
    "Credentials come from the environment, as for the cloud's own tools, and never from the URL";

/// Opens the store that a URL names:
///
/// | URL | parameters |
/// |---|---|
/// | `memory:` | each opened is another one, and empty |
/// | `file:///path` | |
/// | `s3://bucket/prefix` | `endpoint`, `region`, `style` (`path`, or `virtual` for the bucket as a host) |
/// | | `sse`, `sse_kms_key_id`, `storage_class`, `checksums` (`true` or `false`) |
/// | `gs://bucket/prefix` | `endpoint`; one with `http://` is for emulators, and is sent no credentials |
/// | `azblob://container/prefix` | `account`, or `endpoint`; one with `http://` needs the account's key |
///
/// # Errors
/// [`OpenError`] says what to change. Of a remote store, only the URL is checked. If credentials or other
/// settings are missing from the environment, its requests fail and say so.
pub fn open(url: &str, options: &StoreOptions) -> Result<Arc<dyn ObjectStore>, OpenError> {
    open_in_process(url, options, Check::Url)
}

/// Like [`open`], for a server that should not start if a setting is missing from its environment.
///
/// # Errors
/// As [`open`], and what is missing or invalid in the environment. Credentials are not fetched yet.
pub fn open_configured(url: &str) -> Result<Arc<dyn ObjectStore>, OpenError> {
    open_in_process(url, &StoreOptions::default(), Check::Environment)
}

/// What must be valid for a remote store to open.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    Url,
    Environment,
}

fn open_in_process(
    url: &str,
    options: &StoreOptions,
    check: Check,
) -> Result<Arc<dyn ObjectStore>, OpenError> {
    #[cfg(feature = "sim")]
    if let Some(stores) = thalweg_io::sim::Process::service::<super::simulated::SimulatedStores>() {
        return Ok(stores.remote.clone());
    }
    // A service may have a home directory and no variable for it.
    let home = std::env::home_dir().map(|home| ("HOME".into(), home.into_os_string()));
    let variables = std::env::vars_os().chain(home);
    let variables =
        variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    open_in(url, options, &variables.collect::<Vec<_>>(), check)
}

/// Like [`open`], with these variables instead of the process's environment. They select the endpoint, proxy,
/// CA bundle and credentials. The system's CA certificates are trusted in either case.
///
/// # Errors
/// As [`open`].
pub fn open_with_environment(
    url: &str,
    options: &StoreOptions,
    variables: &[(String, String)],
) -> Result<Arc<dyn ObjectStore>, OpenError> {
    open_in(url, options, variables, Check::Url)
}

fn open_in(
    url: &str,
    options: &StoreOptions,
    variables: &[(String, String)],
    check: Check,
) -> Result<Arc<dyn ObjectStore>, OpenError> {
    if url == "memory:" {
        return Ok(Arc::new(Memory::default()));
    }
    let Some((scheme, rest)) = url.split_once("://") else {
        return Err(OpenError::Scheme(String::new()));
    };
    match scheme {
        "file" => open_folder(rest, Folder::open),
        "s3" => open_remote("s3", rest, options, variables, check),
        "gs" => open_remote("gs", rest, options, variables, check),
        "azblob" => open_remote("azblob", rest, options, variables, check),
        other if other.chars().all(char::is_alphanumeric) => {
            Err(OpenError::Scheme(format!(", not with {other}://")))
        }
        // Such as a connection string, whose key comes before its endpoint.
        _ => Err(OpenError::Scheme(String::new())),
    }
}

/// As [`open`], for a reader: a directory must exist, and nothing in it is changed.
pub(crate) fn open_read_only(url: &str) -> Result<Arc<dyn ObjectStore>, OpenError> {
    match url.strip_prefix("file://") {
        Some(path) => open_folder(path, Folder::open_read_only),
        None => open(url, &StoreOptions::default()),
    }
}

/// As [`open`], but a directory need not be there yet, and only a write that `check` allows creates it.
pub(crate) fn open_on_demand(url: &str, check: MountCheck) -> Result<Arc<dyn ObjectStore>, OpenError> {
    match url.strip_prefix("file://") {
        Some(path) => open_folder(path, |root| Folder::open_on_demand(root, check)),
        None => open(url, &StoreOptions::default()),
    }
}

fn open_folder(
    path: &str,
    open: impl FnOnce(&Path) -> std::io::Result<Folder>,
) -> Result<Arc<dyn ObjectStore>, OpenError> {
    let place = |reason: &str| Err(OpenError::Place { scheme: "file", reason: reason.to_owned() });
    if !path.starts_with('/') {
        return place("the path must be absolute: file:///path, with three slashes");
    }
    if path.contains(['?', '#']) {
        return place("parameters are not supported; write ? and # in a path as %3F and %23");
    }
    let path = decode("file", path)?;
    match open(Path::new(&path)) {
        Ok(folder) => Ok(Arc::new(folder)),
        Err(source) => Err(OpenError::Folder { path, source }),
    }
}

/// The folder that a `file:` URL names. Opening creates it, so a read-only caller first checks that it
/// exists.
#[must_use]
pub fn folder_of(url: &str) -> Option<PathBuf> {
    decode("file", url.strip_prefix("file://")?).ok().map(PathBuf::from)
}

/// A part of a URL without its escapes.
pub(super) fn decode(scheme: &'static str, text: &str) -> Result<String, OpenError> {
    let decoded = percent_decode_str(text).decode_utf8();
    let decoded =
        decoded.map_err(|_| OpenError::Place { scheme, reason: "the path is not valid UTF-8".to_owned() })?;
    Ok(decoded.into_owned())
}

#[cfg(not(feature = "remote"))]
fn open_remote(
    scheme: &'static str,
    _: &str,
    _: &StoreOptions,
    _: &[(String, String)],
    _: Check,
) -> Result<Arc<dyn ObjectStore>, OpenError> {
    Err(OpenError::Feature { scheme })
}

#[cfg(feature = "remote")]
fn open_remote(
    scheme: &'static str,
    rest: &str,
    options: &StoreOptions,
    variables: &[(String, String)],
    check: Check,
) -> Result<Arc<dyn ObjectStore>, OpenError> {
    let env = super::remote::Environment::new(variables);
    let store = super::remote::open(scheme, rest, options.keys.clone(), env)?;
    if check == Check::Environment {
        store.check_setup().map_err(|reason| OpenError::Place { scheme, reason })?;
    }
    Ok(Arc::new(store))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn refused(url: &str) -> String {
        open(url, &StoreOptions::default()).err().expect("it leads nowhere").to_string()
    }

    #[test]
    fn a_bad_url_is_told_what_to_do() {
        assert!(refused("bucket").contains("must begin with memory:, file:///path"));
        assert!(refused("http://x").contains("not with http://"));
        assert!(refused("file://relative").contains("three slashes"));
        assert!(
            refused("file:///x?y=z")
                .contains("parameters are not supported; write ? and # in a path as %3F and %23")
        );
    }

    #[test]
    fn a_key_is_not_shown() {
        let keys = Keys { id: "id".to_owned(), secret: "SECRET".to_owned() };
        assert!(!format!("{keys:?}").contains("SECRET"));
    }
}
