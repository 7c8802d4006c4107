//! The three services, by the parts of a URL.

use opendal::services::{Azblob, Gcs, S3};

use super::super::url::{Keys, OpenError};
use super::Remote;
use super::address::{Parts, take_apart};
use super::parts::{AzureBlocks, Dialect, S3Uploads};
use super::signed::S3Signer;

/// The region of a store that has none: every such store takes it.
const REGION: &str = "us-east-1";

/// Opens the store that is behind `scheme://`.
///
/// # Errors
/// What is missing in the URL or in the environment.
pub(in super::super) fn open(
    scheme: &'static str,
    rest: &str,
    keys: Option<&Keys>,
) -> Result<Remote, OpenError> {
    let parts = take_apart(scheme, rest)?;
    let get = |name: &str| parts.parameters.get(name).map(String::as_str);
    let mut url = format!("{scheme}://{}/{}", parts.bucket, parts.prefix);
    for (at, (name, value)) in parts.parameters.iter().enumerate() {
        url.extend([if at == 0 { "?" } else { "&" }, name, "=", value]);
    }
    let opened = match scheme {
        "s3" => s3(&parts, get, keys).and_then(|service| Remote::new(url, service)),
        "gs" => gcs(&parts, get, keys).and_then(|service| Remote::new(url, (service, Dialect::Google))),
        _ => azblob(&parts, get, keys).and_then(|service| Remote::new(url, service)),
    };
    opened.map_err(|reason| OpenError::Place { scheme, reason })
}

fn s3<'a>(
    parts: &Parts,
    get: impl Fn(&str) -> Option<&'a str>,
    keys: Option<&Keys>,
) -> Result<(S3, Dialect), String> {
    // The service checks what it was sent before it keeps it.
    let mut service = S3::default().bucket(&parts.bucket).root(&parts.prefix).checksum_algorithm("crc32c");
    if let Some(endpoint) = get("endpoint") {
        service = service.endpoint(endpoint);
    }
    let region = get("region").map(str::to_owned).or_else(|| found(["AWS_REGION", "AWS_DEFAULT_REGION"]));
    let region = region.or_else(|| get("endpoint").map(|_| REGION.to_owned()));
    let region = region.ok_or("the region is missing: add ?region=NAME, or set AWS_REGION")?;
    service = service.region(&region);
    match get("style") {
        None | Some("path") => {}
        Some("virtual") => service = service.enable_virtual_host_style(),
        Some(_) => return Err("style is path, or virtual for the bucket as a part of the host".to_owned()),
    }
    if let Some(keys) = keys {
        service = service.access_key_id(&keys.id).secret_access_key(&keys.secret);
        service = service.disable_config_load().disable_ec2_metadata();
    }
    Ok((service, Dialect::S3(S3Uploads(S3Signer::new(&region, keys)))))
}

fn gcs<'a>(parts: &Parts, get: impl Fn(&str) -> Option<&'a str>, keys: Option<&Keys>) -> Result<Gcs, String> {
    if keys.is_some() {
        return Err("Google has a file with the key: name it in GOOGLE_APPLICATION_CREDENTIALS".to_owned());
    }
    let service = Gcs::default().bucket(&parts.bucket).root(&parts.prefix);
    Ok(match get("endpoint") {
        // An emulator: a token for Google is not to be read by whoever listens on the way.
        Some(endpoint) if endpoint.starts_with("http://") => service.endpoint(endpoint).skip_signature(),
        Some(endpoint) => service.endpoint(endpoint),
        None => service,
    })
}

fn azblob<'a>(
    parts: &Parts,
    get: impl Fn(&str) -> Option<&'a str>,
    keys: Option<&Keys>,
) -> Result<(Azblob, Dialect), String> {
    let account = get("account").map(str::to_owned);
    let account = account.or_else(|| found(["AZBLOB_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT_NAME"]));
    let endpoint = match (get("endpoint"), &account) {
        (Some(endpoint), _) => endpoint.to_owned(),
        (None, Some(account)) => format!("https://{account}.blob.core.windows.net"),
        (None, None) => {
            return Err(
                "the account is missing: add ?account=NAME, or set AZURE_STORAGE_ACCOUNT_NAME".to_owned()
            );
        }
    };
    let mut keys = keys.cloned();
    if keys.is_none() && endpoint.starts_with("http://") {
        // With the key a request is signed. A token is sent as it is, for whoever listens on the way.
        let key = found(["AZBLOB_ACCOUNT_KEY", "AZURE_STORAGE_ACCOUNT_KEY"]);
        let (id, secret) = account.zip(key).ok_or(
            "an endpoint without TLS is sent no token: set AZURE_STORAGE_ACCOUNT_NAME and \
             AZURE_STORAGE_ACCOUNT_KEY",
        )?;
        keys = Some(Keys { id, secret });
    }
    let mut service = Azblob::default().container(&parts.bucket).root(&parts.prefix).endpoint(&endpoint);
    if let Some(keys) = &keys {
        service = service.account_name(&keys.id).account_key(&keys.secret);
    }
    let container_url = format!("{}/{}", endpoint.trim_end_matches('/'), parts.bucket);
    Ok((service, Dialect::Azure(AzureBlocks::new(container_url, keys.as_ref()))))
}

/// The first of these variables that the environment has.
fn found(names: [&str; 2]) -> Option<String> {
    names.iter().find_map(|name| std::env::var(name).ok())
}
