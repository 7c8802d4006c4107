//! The one source that a store's credentials come from.
//!
//! reqsign's default chains skip a source that fails and go on with the next one, which hides the reason and
//! may sign as another identity. Here one source is selected from what is configured, and `cache.rs` decides
//! when it is asked. Its failures are the failures of the requests. All of them count as transient, because
//! neither reqsign nor the token services reliably tell an outage from a refusal.
//!
//! - Temporary credentials are renewed at half of their remaining lifetime, and requests do not wait for
//!   that. If a renewal fails, the previous ones are used until they expire. A role's `source_profile` is
//!   read at each renewal.
//! - If the store refuses the credentials, they are renewed at most once in 5 s, and the request is repeated
//!   if they have changed. It waits up to 3 s for that. A second refusal is reported, unless S3 or Azure says
//!   that they have expired, which counts as an outage.
//! - Until there have been credentials once, a request reads the profiles and CA bundles again, at most once
//!   a second.

use std::fmt;

use bytes::Bytes;
use http::{Request, Response};
use reqsign_core::{Context, Error, HttpSend, ProvideCredential, ProvideCredentialDyn, Result};
use reqsign_file_read_tokio::TokioFileRead;

use super::client::{Clients, describe, with_causes};
use super::command::Commands;
use super::environment::Environment;

/// A credential provider, with the name by which messages refer to it.
pub(super) struct Source<K> {
    name: String,
    provider: Box<dyn ProvideCredentialDyn<Credential = K>>,
    is_file: bool,
}

impl<K: Send + Sync + Unpin + 'static> Source<K> {
    pub(super) fn new(name: impl Into<String>, provider: impl ProvideCredential<Credential = K>) -> Self {
        Source { name: name.into(), provider: Box::new(provider), is_file: false }
    }

    /// Keys in a file, which may be replaced at any time and is cheap to read.
    pub(super) fn of_file(name: &str, provider: impl ProvideCredential<Credential = K>) -> Self {
        Source { is_file: true, ..Source::new(name, provider) }
    }

    #[cfg(test)]
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn is_file(&self) -> bool {
        self.is_file
    }

    pub(super) async fn fetch(&self, context: &Context) -> Result<K> {
        let fetched = self.provider.provide_credential_dyn(context).await;
        let none = || Error::credential_invalid("it returned no credentials");
        fetched.and_then(|fetched| fetched.ok_or_else(none)).map_err(|error| self.failure(&error))
    }

    /// The error with the name of this source.
    pub(super) fn failure(&self, error: &Error) -> Error {
        Error::new(error.kind(), format!("cannot get credentials from {}: {}", self.name, reason(error)))
    }
}

impl<K> fmt::Debug for Source<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source").field("name", &self.name).finish_non_exhaustive()
    }
}

impl<K: Send + Sync + Unpin + 'static> ProvideCredential for Source<K> {
    type Credential = K;

    async fn provide_credential(&self, context: &Context) -> Result<Option<K>> {
        self.fetch(context).await.map(Some)
    }
}

/// The message of an error with its causes and its details, such as the HTTP status.
pub(super) fn reason(error: &Error) -> String {
    match error.context() {
        // The rest of that message quotes the key.
        _ if error.to_string().contains("Failed to parse PEM") => "the file is not valid PEM".to_owned(),
        [] => with_causes(error),
        details => format!("{} ({})", with_causes(error), details.join(", ")),
    }
}

/// What providers may use: files, programs, the environment and HTTP.
pub(super) fn context(env: &Environment, http: impl HttpSend) -> Context {
    let variables = env.for_providers();
    let context = Context::new().with_command_execute(Commands(variables.envs.clone()));
    context.with_env(variables).with_file_read(TokioFileRead).with_http_send(http)
}

impl HttpSend for Clients {
    async fn http_send(&self, request: Request<Bytes>) -> Result<Response<Bytes>> {
        // Metadata services use plain HTTP, and token services on the internet never do.
        let client = if request.uri().scheme_str() == Some("http") { &self.direct } else { &self.proxied };
        let failed = |error| Error::unexpected(describe(error));
        let response = client.execute(request.try_into().map_err(failed)?).await.map_err(failed)?;
        let mut head = Response::new(());
        (*head.status_mut(), *head.headers_mut()) = (response.status(), response.headers().clone());
        let body = response.bytes().await.map_err(failed)?;
        Ok(head.map(|()| body))
    }
}
