//! Cloud object stores and compatible servers: S3, Google Cloud Storage and Azure Blob Storage.
//!
//! Each operation is one attempt; `retrying.rs` adds retries. A checksum is stored with each object and
//! verified when the entire object is read. Ranges have none, and multipart objects have one only on Google.

mod address;
mod attest;
mod aws;
mod azure;
mod cache;
mod client;
mod command;
mod connections;
mod create;
mod credentials;
mod download;
mod environment;
mod google;
mod pages;
mod parts;
mod requests;
mod responses;
mod services;
mod transport;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures_util::TryFutureExt;
use opendal::{ErrorKind, Metadata};
use tokio::sync::OnceCell;

pub use self::download::Download;
pub(super) use self::environment::Environment;
use self::parts::{Dialect, S3Uploads, compose};
use self::responses::Cause;
pub(super) use self::services::open;
use self::services::{Service, Setup};
use super::listing::list_of_pages;
use super::multipart::staged;
use super::trial::creates_once;
use super::{
    Created, Failure, Multipart, ObjectInfo, ObjectStore, Operation, Page, StoreError, StoreFuture, name,
};
use crate::throttle::LogThrottle;

/// Most characters of a reason. A proxy may respond with a whole web page.
const REASON_CHARS_MAX: usize = 1000;

/// A bucket or container, or what is below a prefix of it.
pub(super) struct Remote {
    url: String,
    setup: Setup,
    warnings: LogThrottle,
    /// The result of the trial. A failure stays too, because a later race might pass by chance.
    is_conditional: OnceCell<bool>,
}

impl Remote {
    /// `url` is for messages.
    fn new(url: String, setup: Setup) -> Self {
        Self { url, setup, warnings: LogThrottle::default(), is_conditional: OnceCell::new() }
    }

    /// # Errors
    /// What is missing or invalid in the environment.
    pub(super) fn check_setup(&self) -> Result<(), String> {
        self.setup.service().map(drop)
    }

    /// A retry does not supply a missing setting, so that is a refusal.
    fn service(&self, operation: Operation, name: &str) -> Result<Arc<Service>, StoreError> {
        let refused = |reason: String| {
            StoreError::new(&self.url, operation, name, Failure::Refused, &one_line(&reason))
        };
        self.setup.service().map_err(refused)
    }

    fn error(&self, operation: Operation, name: &str, error: &opendal::Error) -> StoreError {
        let reason = match std::error::Error::source(error) {
            Some(source) if source.is::<Cause>() => format!("{source}: {}", error.message()),
            Some(source) => format!("{}: {source}", error.message()),
            // Some requests are answered without a body.
            None if error.message().is_empty() => error.kind().to_string(),
            None => error.message().to_owned(),
        };
        let failed = StoreError::new(&self.url, operation, name, classify(error), &one_line(&reason));
        // A wrong secret is retried like an outage, so the operator would wait for the caller's deadline.
        if Cause::of(error) == Some(Cause::Unsigned) && self.warnings.allows() {
            tracing::warn!(error = %failed, "there are no credentials for the object store");
        }
        failed
    }

    async fn create_now(&self, name: &str, bytes: Bytes) -> Result<Created, StoreError> {
        name::check(&self.url, Operation::Create, name, bytes.len())?;
        let service = self.service(Operation::Create, name)?;
        match create::create(&service.operator, &service.dialect, name, bytes).await {
            Ok(()) => Ok(Created::Yes),
            Err(error) if error.kind() == ErrorKind::ConditionNotMatch => Ok(Created::Exists),
            Err(error) => Err(self.error(Operation::Create, name, &error)),
        }
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        const OPERATION: Operation = Operation::GetRange;
        name::check(&self.url, OPERATION, name, 0)?;
        let operator = &self.service(OPERATION, name)?.operator;
        let failed = |error: &opendal::Error| self.error(OPERATION, name, error);
        let mut refused = None;
        // No service can be asked for nothing.
        if !range.is_empty() {
            match operator.read_with(name).range(range.clone()).await {
                Ok(bytes) => return Ok(bytes.to_bytes()),
                Err(error) if !may_be_short(&error) => return Err(failed(&error)),
                Err(error) => refused = Some(error),
            }
        }
        // Only the object's length shows that data is missing. An error response alone does not.
        let length = operator.stat(name).await.map(|metadata| metadata.content_length());
        match (length, refused) {
            (Ok(length), _) if range.end > length => {
                let Range { start, end } = range;
                let reason = format!("the object has {length} B, but bytes {start}..{end} were requested");
                Err(StoreError::new(&self.url, OPERATION, name, Failure::Short, &reason))
            }
            (Ok(_), None) => Ok(Bytes::new()),
            (Ok(_), Some(error)) if is_partial(&error) => {
                Err(StoreError { failure: Failure::Damaged, ..failed(&error) })
            }
            (Err(error), Some(refused)) if is_partial(&refused) => Err(failed(&error)),
            (_, Some(error)) | (Err(error), None) => Err(failed(&error)),
        }
    }
}

/// Text from a server or a program, made safe for a log line or a terminal.
fn one_line(text: &str) -> String {
    let text = crate::redact::text(text);
    let words = text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join(" ").chars().take(REASON_CHARS_MAX).collect()
}

fn describe(name: String, metadata: &Metadata) -> ObjectInfo {
    let modified_ms = metadata.last_modified().map_or(0, |time| time.into_inner().as_millisecond());
    ObjectInfo { name, bytes: metadata.content_length(), modified_ms }
}

/// Whether this can be the answer to a range that ends behind the object. Some services refuse it, and some
/// send what there is.
fn may_be_short(error: &opendal::Error) -> bool {
    error.kind() == ErrorKind::RangeNotSatisfied
        || (error.kind() == ErrorKind::Unexpected && !error.is_temporary())
}

/// Whether the service reported success and sent fewer bytes than the range has. Only the message tells.
fn is_partial(error: &opendal::Error) -> bool {
    error.message() == "reader got too little data"
}

fn classify(error: &opendal::Error) -> Failure {
    let source = std::error::Error::source(error);
    match (error.kind(), Cause::of(error)) {
        (_, Some(Cause::Broken | Cause::Unsigned | Cause::Expired)) => Failure::Unreachable,
        (_, Some(Cause::Damaged)) => Failure::Damaged,
        (_, Some(Cause::Archived)) => Failure::Archived,
        (ErrorKind::NotFound, _) => Failure::NotFound,
        (ErrorKind::RateLimited, _) => Failure::Throttled,
        (ErrorKind::PermissionDenied | ErrorKind::ConfigInvalid | ErrorKind::Unsupported, _) => {
            Failure::Refused
        }
        // What the service itself calls wrong has no source, and is as wrong the next time. With one, it is
        // an answer that could not be read.
        (ErrorKind::Unexpected, _) if !error.is_temporary() && source.is_none() => Failure::Refused,
        _ => Failure::Other,
    }
}

impl ObjectStore for Remote {
    fn url(&self) -> &str {
        &self.url
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> StoreFuture<'a, Created> {
        Box::pin(self.create_now(name, bytes))
    }

    fn enforces_conditional_create(&self) -> StoreFuture<'_, bool> {
        Box::pin(async { self.is_conditional.get_or_try_init(|| creates_once(self)).await.copied() })
    }

    fn get<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Bytes> {
        Box::pin(async move {
            name::check(&self.url, Operation::Get, name, 0)?;
            let read = self.service(Operation::Get, name)?.operator.read(name).await;
            read.map(|bytes| bytes.to_bytes()).map_err(|error| self.error(Operation::Get, name, &error))
        })
    }

    fn attest<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<(u64, u32)>> {
        Box::pin(async move {
            name::check(&self.url, Operation::Info, name, 0)?;
            let service = self.service(Operation::Info, name)?;
            let attested = service.checksums.of(&service.operator, &service.dialect, name).await;
            attested.map_err(|error| self.error(Operation::Info, name, &error))
        })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> StoreFuture<'a, Bytes> {
        Box::pin(self.read_range(name, range))
    }

    fn info<'a>(&'a self, name: &'a str) -> StoreFuture<'a, Option<ObjectInfo>> {
        Box::pin(async move {
            name::check(&self.url, Operation::Info, name, 0)?;
            match self.service(Operation::Info, name)?.operator.stat(name).await {
                Ok(metadata) => Ok(Some(describe(name.to_owned(), &metadata))),
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                Err(error) => Err(self.error(Operation::Info, name, &error)),
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> StoreFuture<'a, Vec<ObjectInfo>> {
        Box::pin(list_of_pages(self, prefix, after, max))
    }

    fn list_page<'a>(
        &'a self,
        prefix: &'a str,
        after: &'a str,
        max: usize,
        token: Option<&'a str>,
    ) -> StoreFuture<'a, Page> {
        Box::pin(async move {
            if !name::can_begin(prefix) || max == 0 {
                return Ok(Page::default());
            }
            let service = self.service(Operation::List, prefix)?;
            let page = pages::page(&service.operator, &service.dialect, (prefix, after), token).await;
            page.map_err(|error| self.error(Operation::List, prefix, &error))
        })
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> StoreFuture<'a, String> {
        Box::pin(async move {
            name::check(&self.url, Operation::Multipart, name, 0)?;
            let service = self.service(Operation::Multipart, name)?;
            let (operator, failed) =
                (&service.operator, |error| self.error(Operation::Multipart, name, &error));
            match &service.dialect {
                Dialect::S3 { lists_folders, .. } => {
                    S3Uploads::step(operator, lists_folders.load(Relaxed), name, step).await.map_err(failed)
                }
                Dialect::Azure(blocks) => blocks.step(operator, name, step).await.map_err(failed),
                Dialect::Google { .. } => {
                    staged(self, name, step, |all| compose(operator, name, all.to_vec()).map_err(failed))
                        .await
                }
            }
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            name::check(&self.url, Operation::Delete, name, 0)?;
            requests::delete(&self.service(Operation::Delete, name)?.operator, name)
                .await
                .map_err(|error| self.error(Operation::Delete, name, &error))
        })
    }
}
