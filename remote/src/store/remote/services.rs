//! Selects and opens the service that a URL names.

use super::super::url::{Keys, OpenError};
use super::address::take_apart;
use super::{Environment, Remote, aws, azure, google};

/// Opens the store that is behind `scheme://`.
///
/// # Errors
/// What is missing in the URL or in the environment.
pub(in super::super) fn open(
    scheme: &'static str,
    rest: &str,
    keys: Option<&Keys>,
    env: &Environment,
) -> Result<Remote, OpenError> {
    let parts = take_apart(scheme, rest)?;
    let mut url = format!("{scheme}://{}/{}", parts.bucket, parts.prefix);
    // The URL identifies the store to its owner, so it has only the parameters that say where that is.
    let locates = |name: &str| matches!(name, "account" | "endpoint" | "region" | "style");
    for (at, (name, value)) in parts.parameters.iter().filter(|(name, _)| locates(name)).enumerate() {
        url.extend([if at == 0 { "?" } else { "&" }, name, "=", value]);
    }
    let opened = match scheme {
        "s3" => aws::open(&parts, keys, env).and_then(|service| Remote::new(url, service)),
        "gs" => google::open(&parts, keys, env).and_then(|service| Remote::new(url, service)),
        _ => azure::open(&parts, keys, env).and_then(|service| Remote::new(url, service)),
    };
    opened.map_err(|reason| OpenError::Place { scheme, reason })
}
