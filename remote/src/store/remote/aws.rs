//! S3: the endpoint, region and credentials, from the URL or from where the AWS CLI finds them.
//!
//! Sources: AWS SDKs and Tools Reference Guide, "Service-specific endpoints" and "Dual-stack and FIPS
//! endpoints"; botocore's `partitions.json`.

mod express;
mod identity;
mod profiles;
mod uploads;

use bytes::Bytes;
use http::{Request, Response, StatusCode, Uri};
use opendal::services::S3;
use reqsign_aws_v4 as aws;
use reqsign_core::time::Timestamp;
use reqsign_core::{Error, HttpSend};

use self::express::Sessions;
use self::identity::Selector;
use self::profiles::{Profile, Profiles};
pub(super) use self::uploads::UploadHeaders;
use super::address::{Parts, endpoint_of};
use super::cache::{Cache, Expiring};
use super::client::Clients;
use super::credentials::{Source, context, reason};
use super::environment::Environment;
use super::parts::Dialect;
use super::services::Service;
use super::transport::{Signing, Transport};
use crate::store::Keys;

/// The region of a store that has none: every such store takes it.
const REGION: &str = "us-east-1";
/// The domains of AWS's partitions, by the start of a region's name. The last is for all other regions.
const DOMAINS: [(&str, &str); 7] = [
    ("cn-", ".amazonaws.com.cn"),
    ("eusc-", ".amazonaws.eu"),
    ("us-iso-", ".c2s.ic.gov"),
    ("us-isob-", ".sc2s.sgov.gov"),
    ("eu-isoe-", ".cloud.adc-e.uk"),
    ("us-isof-", ".csp.hci.ic.gov"),
    ("", ".amazonaws.com"),
];

/// # Errors
/// A parameter of the URL is invalid.
pub(super) fn check(parts: &Parts) -> Result<(), String> {
    let rule = match (parts.get("style"), parts.get("checksums")) {
        (Some("virtual"), _) if parts.bucket.contains('.') => {
            "a bucket with a dot in its name needs style=path"
        }
        (None | Some("path" | "virtual"), None | Some("true" | "false")) => {
            return UploadHeaders::of(parts).map(drop);
        }
        (None | Some("path" | "virtual"), _) => "checksums must be true or false",
        _ => "style must be path, or virtual to put the bucket in the host name",
    };
    Err(rule.to_owned())
}

/// With `keys`, the AWS configuration files and endpoint variables are not used.
///
/// # Errors
/// What is missing or invalid in the environment.
pub(super) fn open(parts: &Parts, keys: Option<&Keys>, env: &Environment) -> Result<Service, String> {
    let profiles = if keys.is_some() { Profiles::default() } else { Profiles::load(env)? };
    let named = env.any(&["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]);
    let settings = Settings { env, profile: profiles.profile(named.unwrap_or("default")) };
    let Location { endpoint, region, is_virtual } = settings.locate(parts, keys.is_none())?;
    let ca_bundle = env.first(&["AWS_CA_BUNDLE"]);
    let ca_bundle = ca_bundle.or_else(|| Some(("ca_bundle", settings.profile.get("ca_bundle")?)));
    let needs_tls = endpoint.starts_with("https://");
    let clients = Clients::new(env, ca_bundle, needs_tls)?;
    let context = context(env, Sts { clients: clients.clone(), endpoint: settings.endpoint("sts")? });
    let source = match keys {
        Some(Keys { id, secret }) => {
            Source::new("the caller", aws::StaticCredentialProvider::new(id, secret))
        }
        None => Selector { env, region: &region }.select(settings.profile, named.is_some())?,
    };
    let keys = Cache::new(source, context.clone());
    let has_only_failed = keys.has_only_failed();
    let is_express = parts.bucket.ends_with("--x-s3");
    // On AWS, such a bucket takes only session credentials.
    let signing = if is_express && is_aws(&endpoint) {
        let sessions = Sessions { bucket: parts.bucket.clone(), region: region.clone(), keys };
        let sessions = Cache::new(Source::new("an S3 Express session", sessions), context);
        Signing::new(aws::RequestSigner::new("s3express", &region), sessions)
    } else {
        Signing::new(aws::RequestSigner::new("s3", &region), keys)
    };
    let service = S3::default().bucket(&parts.bucket).root(&parts.prefix);
    let mut service = service.region(&region).disable_config_load().skip_signature();
    let has_checksums = settings.has_checksums(parts);
    if has_checksums {
        // The service checks what it was sent before it keeps it.
        service = service.checksum_algorithm("crc32c");
    }
    service = if is_virtual {
        service.endpoint(&endpoint).enable_virtual_host_style()
    } else {
        // opendal removes `BUCKET.` after `//`, which would select another host. An empty user name prevents
        // that, and is dropped when opendal parses the URL.
        service.endpoint(&endpoint.replacen("//", "//@", 1))
    };
    let transport = Transport::new(clients, Some(signing)).with_headers(UploadHeaders::of(parts)?);
    let dialect = Dialect::S3 { has_checksums, lists_folders: is_express.into() };
    Service::new(service, dialect, transport, has_only_failed)
}

impl Expiring for aws::Credential {
    fn take_expiry(&mut self) -> Option<Timestamp> {
        self.expires_in.take()
    }

    fn is_same(&self, other: &Self) -> bool {
        self.access_key_id == other.access_key_id
            && self.secret_access_key == other.secret_access_key
            && self.session_token == other.session_token
    }
}

fn is_aws(host: &str) -> bool {
    DOMAINS.iter().any(|(_, domain)| host.ends_with(domain))
}

/// Where a bucket is.
#[derive(Debug, PartialEq, Eq)]
struct Location {
    endpoint: String,
    region: String,
    /// Whether the bucket is a part of the host name.
    is_virtual: bool,
}

/// Settings that are a variable or else a key of the profile.
struct Settings<'a> {
    env: &'a Environment,
    profile: Profile<'a>,
}

impl Settings<'_> {
    fn is_true(&self, key: &str) -> bool {
        let value = self.env.get(&format!("AWS_{}", key.to_uppercase()));
        let value = value.or_else(|| self.profile.get(key)).or_else(|| self.profile.s3(key));
        value.is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Whether requests carry the `x-amz-checksum-*` headers, which some S3-compatible stores reject.
    fn has_checksums(&self, parts: &Parts) -> bool {
        let configured = self.env.get("AWS_REQUEST_CHECKSUM_CALCULATION");
        let configured = configured.or_else(|| self.profile.get("request_checksum_calculation"));
        match parts.get("checksums") {
            Some(value) => value == "true",
            None => !configured.is_some_and(|value| value.eq_ignore_ascii_case("when_required")),
        }
    }

    /// The configured endpoint of `s3` or `sts`.
    fn endpoint(&self, service: &str) -> Result<Option<String>, String> {
        if self.is_true("ignore_configured_endpoint_urls") {
            return Ok(None);
        }
        let specific = format!("AWS_ENDPOINT_URL_{}", service.to_uppercase());
        // The last two are not AWS's own, and have always been accepted for S3.
        let names = [specific.as_str(), "AWS_ENDPOINT_URL", "AWS_ENDPOINT", "AWS_S3_ENDPOINT"];
        let of_profile = self.profile.service_endpoint(service).or_else(|| self.profile.get("endpoint_url"));
        let found = self.env.first(if service == "s3" { &names } else { &names[..2] });
        let found = found.or(of_profile.map(|url| ("endpoint_url in the AWS profile", url)));
        found.map(|(setting, url)| endpoint_of(setting, url, "https")).transpose()
    }

    fn locate(&self, parts: &Parts, uses_configured_endpoint: bool) -> Result<Location, String> {
        let mut endpoint = parts.get("endpoint").map(|endpoint| endpoint.trim_end_matches('/').to_owned());
        if endpoint.is_none() && uses_configured_endpoint {
            endpoint = self.endpoint("s3")?;
        }
        let region = parts.get("region").or_else(|| self.env.any(&["AWS_REGION", "AWS_DEFAULT_REGION"]));
        let region = region.or_else(|| self.profile.get("region")).or(endpoint.as_ref().map(|_| REGION));
        let region = region.ok_or("the region is missing: add ?region=NAME, or set AWS_REGION")?.to_owned();
        let is_fips = endpoint.is_none() && self.is_true("use_fips_endpoint");
        let endpoint = endpoint.unwrap_or_else(|| {
            let fips = if is_fips { "-fips" } else { "" };
            let dual_stack = if self.is_true("use_dualstack_endpoint") { ".dualstack" } else { "" };
            let domain =
                DOMAINS.iter().find(|(start, _)| region.starts_with(start)).map_or("", |found| found.1);
            format!("https://s3{fips}{dual_stack}.{region}{domain}")
        });
        // Consoles show a bucket's own address, such as `https://BUCKET.s3.REGION.amazonaws.com`.
        let names_bucket =
            ["s3.", "s3-"].iter().any(|s3| endpoint.contains(&format!("//{}.{s3}", parts.bucket)));
        let is_virtual = match parts.get("style") {
            Some(style) => style == "virtual",
            // FIPS endpoints do not support path style.
            None => is_fips || names_bucket || self.profile.s3("addressing_style") == Some("virtual"),
        };
        Ok(Location { endpoint, region, is_virtual })
    }
}

/// Sends the providers' requests for STS to the configured endpoint, which reqsign has no setting for.
#[derive(Debug)]
struct Sts<H> {
    clients: H,
    endpoint: Option<String>,
}

impl<H: HttpSend> HttpSend for Sts<H> {
    async fn http_send(&self, mut request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let is_for_sts = |host: &str| host.starts_with("sts.") && is_aws(host);
        if !request.uri().host().is_some_and(is_for_sts) {
            return self.clients.http_send(request).await;
        }
        if let Some(endpoint) = &self.endpoint {
            let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
            let uri = format!("{endpoint}{path}").parse::<Uri>();
            *request.uri_mut() = uri.map_err(|error| Error::config_invalid(error.to_string()))?;
        }
        let sent = self.clients.http_send(request).await;
        Ok(sent.unwrap_or_else(|error| {
            // reqsign drops the cause of a failed request to STS, but reports the body of a response.
            let mut response = Response::new(Bytes::from(reason(&error)));
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            response
        }))
    }
}

#[cfg(test)]
mod tests;
