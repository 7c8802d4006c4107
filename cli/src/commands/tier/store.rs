//! Opens an object store from its URL, and adds a hint to each of its errors.

use std::sync::Arc;

use anyhow::anyhow;
use thalweg_remote::OpenError;
use thalweg_remote::internal::store::folder_of;
use thalweg_remote::internal::tier::catalog::Catalog;
use thalweg_remote::internal::tier::read_catalog_root;
use thalweg_remote::internal::tiered::absolute_url;
use thalweg_remote::store::{self, Failure, ObjectStore, RetryConfig, RetryingStore, StoreOptions};
use thalweg_remote::tier::{StartError, TierError};
use tokio::runtime::{Builder, Runtime};

use crate::terminal::errors::{Hint, WithHint};
use crate::terminal::output::remark;

/// The deadline of one request with all its retries, ms. It is short, because a user is waiting.
const DEADLINE_MS: u64 = 45_000;

/// The object store that a command reads.
#[derive(Debug, clap::Args)]
pub(crate) struct FromArgs {
    /// The object store: a directory, s3://bucket/prefix, gs://bucket/prefix or azblob://container/prefix
    #[arg(long, value_name = "URL")]
    pub from: String,
}

impl FromArgs {
    /// Opens the store, with retries.
    pub(crate) fn open(&self) -> anyhow::Result<Arc<dyn ObjectStore>> {
        open_retrying(&self.from)
    }

    /// Opens the store and reads its manifest, for a command that only reads. A stateless broker and diskless
    /// topics keep their manifest in a folder, which is used if the store's root has no manifest.
    pub(super) fn find(&self, runtime: &Runtime) -> anyhow::Result<(Arc<dyn ObjectStore>, Catalog)> {
        let store = self.open()?;
        let read = |store: &dyn ObjectStore| runtime.block_on(read_catalog_root(store)).map_err(explain);
        let root = read(&*store)?;
        let url = absolute_url(&self.from)?;
        let (path, query) = url.split_at(url.find('?').unwrap_or(url.len()));
        for folder in ["stateless", "diskless"] {
            let listed = runtime.block_on(store.list(&format!("{folder}/"), "", 1));
            if listed.map_err(|error| explain(error.into()))?.is_empty() {
                continue;
            }
            if root.number > 0 {
                remark(format_args!("this leaves out the diskless topics: add /{folder} to the URL's path"));
                continue;
            }
            remark(format_args!(
                "reading the folder {folder}; records that are still in WAL objects are left out"
            ));
            let store = open_retrying(&format!("{}/{folder}{query}", path.trim_end_matches('/')))?;
            return read(&*store).map(|root| (store, root));
        }
        require_log(&*store, root).map(|root| (store, root))
    }
}

/// Opens a store, and retries its failed requests until `DEADLINE_MS`.
pub(super) fn open_retrying(url: &str) -> anyhow::Result<Arc<dyn ObjectStore>> {
    let config = RetryConfig { deadline_ms: DEADLINE_MS, ..RetryConfig::default() };
    Ok(Arc::new(RetryingStore::new(open(&absolute_url(url)?)?, config)?))
}

/// Opens a store without retries. A local folder must exist, so that a mistyped path creates no new store.
pub(crate) fn open(url: &str) -> anyhow::Result<Arc<dyn ObjectStore>> {
    if let Some(folder) = folder_of(url).filter(|folder| folder.is_absolute() && !folder.is_dir()) {
        return Err(anyhow!("there is no directory {}", folder.display())).hint("give the log's store.url");
    }
    Ok(store::open(url, &StoreOptions::default())?)
}

/// Builds the runtime for requests to a store.
pub(crate) fn runtime() -> std::io::Result<Runtime> {
    Builder::new_multi_thread().worker_threads(2).enable_all().build()
}

/// Reads the root of a store's remote manifest. Fails if the store has no manifest.
pub(crate) async fn catalog(store: &dyn ObjectStore) -> anyhow::Result<Catalog> {
    require_log(store, read_catalog_root(store).await.map_err(explain)?)
}

fn require_log(store: &dyn ObjectStore, catalog: Catalog) -> anyhow::Result<Catalog> {
    if catalog.number == 0 {
        return Err(anyhow!("{}: no tiered log was found", store.url()))
            .hint("give the log's store.url, with its prefix");
    }
    Ok(catalog)
}

/// Adds a hint to an error of the store, if the user can do something about it.
pub(crate) fn explain(error: TierError) -> anyhow::Error {
    let hint = match &error {
        TierError::Store(error) => advice(error.failure),
        TierError::Damaged { .. } => {
            "the objects cannot be read without this manifest version: restore it from a backup"
        }
        _ => return anyhow!(error),
    };
    anyhow!(error).context(Hint(hint.to_owned()))
}

/// As [`explain`], for a program's directory.
pub(crate) fn explain_opening(error: OpenError) -> anyhow::Error {
    match error {
        OpenError::Start(StartError::Tier(error)) => explain(error),
        other => anyhow!(other),
    }
}

/// The hint for each kind of failure.
pub(crate) fn advice(failure: Failure) -> &'static str {
    match failure {
        Failure::Refused => {
            "check the bucket's name, and the credentials in the environment: they must allow read, write, \
             list and delete"
        }
        Failure::Archived => "restore the object from the store's archive class",
        Failure::Unreachable => "check the endpoint, the region, the proxy (HTTPS_PROXY) and the network",
        Failure::Throttled => "the store is throttling requests: retry later, or raise its rate limit",
        Failure::NotFound => "give the log's store.url, with its prefix",
        Failure::Short | Failure::Damaged | Failure::Other => {
            "retry; if the error persists, check the object store itself"
        }
    }
}
