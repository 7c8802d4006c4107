//! Reads the issuer's keys from a file or over HTTP.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use thalweg_remote::internal::store::Download;
use thalweg_remote::internal::text_file;
use thalweg_remote::internal::threads::spawn_blocking;

use crate::config::ConfigError;
use crate::config::security::{Location, OAuthConfig, invalid};

const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// Reads the JWKS document once.
pub(super) type Fetch = Box<dyn Fn() -> BoxFuture<'static, Result<Vec<u8>, String>> + Send + Sync>;

pub(super) fn fetch_from(location: Location<'_>, config: &OAuthConfig) -> Result<Fetch, ConfigError> {
    let url = match location {
        Location::File(path) => return Ok(Box::new(move || from_file(path.clone()).boxed())),
        Location::Http(url) => url,
    };
    let (ca, token_file) =
        (config.jwks_ca.as_deref().map(Path::to_string_lossy), config.jwks_token_file.clone());
    let download = Download::new(url, ca.as_deref().map(|file| ("security.oauth.jwks_ca", file)));
    let download = Arc::new(download.map_err(|reason| invalid("jwks_url", url, &reason))?);
    if download.is_exposed() {
        if token_file.is_some() {
            return Err(invalid("jwks_url", url, "must use https with security.oauth.jwks_token_file"));
        }
        tracing::warn!(
            "security.oauth.jwks_url uses plain http, so anyone on the network path can replace the keys \
             and log in as any user: use https"
        );
    }
    Ok(Box::new(move || from_url(download.clone(), token_file.clone()).boxed()))
}

async fn from_url(download: Arc<Download>, token_file: Option<PathBuf>) -> Result<Vec<u8>, String> {
    let token = OptionFuture::from(token_file.map(|file| read(file, text_file::token))).await.transpose();
    let token = token.map_err(|error| format!("security.oauth.jwks_token_file: {error}"))?;
    download.get_with_token(token.as_deref(), DOCUMENT_BYTES_MAX).await
}

async fn from_file(path: PathBuf) -> Result<Vec<u8>, String> {
    let file = read(path.clone(), text_file::read).await;
    file.map(|file| file.text.into()).map_err(|error| format!("{}: {error}", path.display()))
}

async fn read<T: Send + 'static>(path: PathBuf, reader: fn(&Path) -> io::Result<T>) -> io::Result<T> {
    let reading = spawn_blocking(move || {
        let metadata = path.metadata()?;
        if !metadata.is_file() || metadata.len() > DOCUMENT_BYTES_MAX as u64 {
            return Err(io::Error::other(format!(
                "not a regular file of at most {DOCUMENT_BYTES_MAX} bytes"
            )));
        }
        reader(&path)
    });
    reading.await?
}
