//! Stores in a cloud, and whatever speaks like one: S3, Google Cloud Storage, Azure Blob Storage.
//!
//! Each operation is one request, tried once; `patient.rs` tries again. A checksum is kept beside each
//! object, so that who reads it whole is given what was written, or an error. A range has none, nor has
//! an object that was written in parts.

mod address;
mod attest;
mod parts;
mod services;
mod signed;
mod transport;

use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;
use futures_util::{TryFutureExt, TryStreamExt};
use opendal::options::{ListOptions, WriteOptions};
use opendal::{Builder, ErrorKind, HttpTransporter, Metadata, OperationContext, Operator};

use self::attest::Checksums;
use self::parts::{Dialect, S3Uploads, compose};
pub(super) use self::services::open;
use self::transport::{CHECKSUM, NoAnswer, Transport};
use super::multipart::staged;
use super::{Answer, Created, Failure, Multipart, ObjectInfo, ObjectStore, Operation, StoreError, name};
use crate::stretches;

/// Most objects that a service lists at once.
const PAGE_MAX: usize = 1000;

/// A bucket or container, or what is below a prefix of it.
pub(super) struct Remote {
    url: String,
    operator: Operator,
    dialect: Dialect,
    checksums: Checksums,
}

impl Remote {
    /// A store by a service of opendal's. `url` is for messages.
    ///
    /// # Errors
    /// What is missing to reach it. Nothing is asked of the service yet.
    fn new(url: String, (service, dialect): (impl Builder, Dialect)) -> Result<Self, String> {
        let transport = Transport::new(url.contains("endpoint=http://")).map_err(|error| {
            format!("install ca-certificates, or name a file of them in SSL_CERT_FILE: {error}")
        })?;
        let context = OperationContext::new().with_http_transport(HttpTransporter::new(transport));
        let operator = Operator::new(service).map_err(|error| error.message().to_owned())?;
        Ok(Self { url, operator: operator.with_context(context), dialect, checksums: Checksums::default() })
    }

    fn error(&self, operation: Operation, name: &str, error: &opendal::Error) -> StoreError {
        let reason = match std::error::Error::source(error) {
            Some(source) if source.is::<NoAnswer>() => format!("{source}: {}", error.message()),
            Some(source) => format!("{}: {source}", error.message()),
            // Some requests are answered without a body.
            None if error.message().is_empty() => error.kind().to_string(),
            None => error.message().to_owned(),
        };
        StoreError {
            store: self.url.clone(),
            operation,
            name: name.to_owned(),
            failure: classify(error),
            reason,
        }
    }

    async fn create_now(&self, name: &str, bytes: Bytes) -> Result<Created, StoreError> {
        name::check(&self.url, Operation::Create, name, bytes.len())?;
        let checksum = format!("{:08x}", stretches::checksum(&bytes));
        let options = WriteOptions {
            if_not_exists: true,
            user_metadata: Some(HashMap::from([(CHECKSUM.to_owned(), checksum)])),
            ..WriteOptions::default()
        };
        match self.operator.write_options(name, bytes, options).await {
            Ok(_) => Ok(Created::Yes),
            Err(error) if error.kind() == ErrorKind::ConditionNotMatch => Ok(Created::Exists),
            Err(error) => Err(self.error(Operation::Create, name, &error)),
        }
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        const OPERATION: Operation = Operation::GetRange;
        name::check(&self.url, OPERATION, name, 0)?;
        let mut failed = None;
        // No service can be asked for nothing.
        if !range.is_empty() {
            match self.operator.read_with(name).range(range.clone()).await {
                Ok(bytes) => return Ok(bytes.to_bytes()),
                Err(error) if !may_be_short(&error) => return Err(self.error(OPERATION, name, &error)),
                Err(error) => failed = Some(error),
            }
        }
        let metadata = self.operator.stat(name).await.map_err(|error| self.error(OPERATION, name, &error))?;
        let length = metadata.content_length();
        let (failure, reason) = match failed {
            _ if range.end > length => {
                (Failure::Short, format!("{length} B, asked for {}..{}", range.start, range.end))
            }
            Some(error) => (Failure::Damaged, error.message().to_owned()),
            None => return Ok(Bytes::new()),
        };
        Err(StoreError {
            store: self.url.clone(),
            operation: OPERATION,
            name: name.to_owned(),
            failure,
            reason,
        })
    }

    async fn list_now(&self, prefix: &str, after: &str, max: usize) -> Result<Vec<ObjectInfo>, StoreError> {
        if !name::can_begin(prefix) || max == 0 {
            return Ok(Vec::new());
        }
        // Azure can't begin in the middle; there all names of the prefix go by.
        let begins = self.operator.info().capability().list_with_start_after && !after.is_empty();
        let options = ListOptions {
            recursive: true,
            limit: Some(max.min(PAGE_MAX)),
            start_after: begins.then(|| after.to_owned()),
            ..ListOptions::default()
        };
        let failed = |error| self.error(Operation::List, prefix, &error);
        let mut entries = self.operator.lister_options(prefix, options).await.map_err(failed)?;
        let mut found = Vec::new();
        while found.len() < max
            && let Some(entry) = entries.try_next().await.map_err(failed)?
        {
            let (name, metadata) = entry.into_parts();
            if metadata.is_file() && name.starts_with(prefix) && name.as_str() > after {
                found.push(describe(name, &metadata));
            }
        }
        Ok(found)
    }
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

fn classify(error: &opendal::Error) -> Failure {
    let source = std::error::Error::source(error);
    match (error.kind(), source.and_then(|source| source.downcast_ref())) {
        (_, Some(NoAnswer::Broken)) => Failure::Unreachable,
        (_, Some(NoAnswer::Damaged)) => Failure::Damaged,
        (ErrorKind::NotFound, _) => Failure::NotFound,
        (ErrorKind::RangeNotSatisfied, _) => Failure::Short,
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

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> Answer<'a, Created> {
        Box::pin(self.create_now(name, bytes))
    }

    fn get<'a>(&'a self, name: &'a str) -> Answer<'a, Bytes> {
        Box::pin(async move {
            name::check(&self.url, Operation::Get, name, 0)?;
            let read = self.operator.read(name).await;
            read.map(|bytes| bytes.to_bytes()).map_err(|error| self.error(Operation::Get, name, &error))
        })
    }

    fn attest<'a>(&'a self, name: &'a str) -> Answer<'a, Option<(u64, u32)>> {
        Box::pin(async move {
            name::check(&self.url, Operation::Info, name, 0)?;
            let Dialect::S3(S3Uploads(s3)) = &self.dialect else { return Ok(None) };
            let attested = self.checksums.of(s3, &self.operator, name).await;
            attested.map_err(|error| self.error(Operation::Info, name, &error))
        })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Answer<'a, Bytes> {
        Box::pin(self.read_range(name, range))
    }

    fn info<'a>(&'a self, name: &'a str) -> Answer<'a, Option<ObjectInfo>> {
        Box::pin(async move {
            name::check(&self.url, Operation::Info, name, 0)?;
            match self.operator.stat(name).await {
                Ok(metadata) => Ok(Some(describe(name.to_owned(), &metadata))),
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                Err(error) => Err(self.error(Operation::Info, name, &error)),
            }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str, max: usize) -> Answer<'a, Vec<ObjectInfo>> {
        Box::pin(self.list_now(prefix, after, max))
    }

    fn multipart<'a>(&'a self, name: &'a str, step: Multipart<'a>) -> Answer<'a, String> {
        Box::pin(async move {
            name::check(&self.url, Operation::Multipart, name, 0)?;
            let (operator, failed) = (&self.operator, |error| self.error(Operation::Multipart, name, &error));
            match &self.dialect {
                Dialect::S3(uploads) => uploads.step(operator, name, step).await.map_err(failed),
                Dialect::Azure(blocks) => blocks.step(operator, name, step).await.map_err(failed),
                Dialect::Google => {
                    staged(self, name, step, |all| compose(operator, name, all.to_vec()).map_err(failed))
                        .await
                }
            }
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> Answer<'a, ()> {
        Box::pin(async move {
            name::check(&self.url, Operation::Delete, name, 0)?;
            self.operator.delete(name).await.map_err(|error| self.error(Operation::Delete, name, &error))
        })
    }
}
