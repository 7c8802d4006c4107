//! Parses the bucket, prefix and parameters of a URL.

use std::collections::BTreeMap;

use super::super::name;
use super::super::url::{KEYS, OpenError, decode};

/// A URL in its parts, without escapes.
pub(super) struct Parts {
    /// Bucket or container.
    pub(super) bucket: String,
    /// What comes before all names, without `/` at its ends.
    pub(super) prefix: String,
    pub(super) parameters: BTreeMap<String, String>,
}

impl Parts {
    /// The value of a parameter.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(String::as_str)
    }
}

/// The endpoint that a setting outside the URL names, without a slash at its end. `scheme` is the default.
///
/// # Errors
/// It is no endpoint. The value is not repeated, because it may hold a key.
pub(super) fn endpoint_of(setting: &str, value: &str, scheme: &str) -> Result<String, String> {
    let value = value.trim().trim_end_matches('/');
    let endpoint = if value.contains("://") { value.to_owned() } else { format!("{scheme}://{value}") };
    if is_endpoint(&endpoint) {
        Ok(endpoint)
    } else {
        Err(format!("{setting} must be http://host:port or https://host:port"))
    }
}

pub(super) fn take_apart(scheme: &'static str, rest: &str) -> Result<Parts, OpenError> {
    let known: &[&str] = match scheme {
        "s3" => &["endpoint", "region", "style", "sse", "sse_kms_key_id", "storage_class", "checksums"],
        "gs" => &["endpoint"],
        _ => &["account", "endpoint"],
    };
    let place = |reason: String| OpenError::Place { scheme, reason };
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    if bucket.contains(['@', ':', '&', ';', '=']) {
        return Err(place(format!("only a bucket name may follow the scheme. {KEYS}")));
    }
    if bucket.is_empty() {
        return Err(place(format!("the bucket is missing: {scheme}://bucket/prefix")));
    }
    let prefix = decode(scheme, prefix.trim_matches('/'))?;
    if !name::can_begin(&prefix) {
        return Err(place(
            "a prefix may contain only letters, digits and -_.= in parts separated by /".to_owned(),
        ));
    }
    let mut parameters = BTreeMap::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if !known.contains(&name) {
            let is_word = name.chars().all(|c| c.is_ascii_lowercase() || "_-".contains(c));
            let name = if is_word { name } else { "***" };
            return Err(OpenError::Parameter { scheme, name: name.to_owned(), known: known.join(", ") });
        }
        let value = decode(scheme, value)?;
        if value.is_empty() || parameters.contains_key(name) {
            return Err(place(format!("the parameter {name} needs exactly one value")));
        }
        if name == "endpoint" && !is_endpoint(&value) {
            return Err(place(format!("endpoint must be http://host:port or https://host:port. {KEYS}")));
        }
        parameters.insert(name.to_owned(), value);
    }
    let bucket = decode(scheme, bucket)?;
    if bucket.contains(|c: char| !c.is_ascii_graphic() || "/\\?#@".contains(c)) {
        return Err(place("the bucket's name contains a character that no store allows".to_owned()));
    }
    // Without an endpoint, these become a part of the host name.
    for name in ["account", "region"].into_iter().filter(|_| !parameters.contains_key("endpoint")) {
        if parameters.get(name).is_some_and(|value| value.contains(['/', '\\', '?', '#', '@'])) {
            return Err(place(format!("the parameter {name} must be a name; give a URL as endpoint")));
        }
    }
    Ok(Parts { bucket, prefix, parameters })
}

fn is_endpoint(value: &str) -> bool {
    let host = value.strip_prefix("http://").or_else(|| value.strip_prefix("https://"));
    host.is_some_and(|host| !host.is_empty() && !host.contains(['@', '?', '#', ';']))
        && value.parse::<http::Uri>().is_ok()
        && reqwest::Url::parse(value).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn refused(rest: &str) -> String {
        let error = take_apart("s3", rest).err().expect("it leads nowhere").to_string();
        assert!(!error.contains("SECRET"), "{error}");
        error
    }

    #[test]
    fn a_bad_bucket_is_told_what_to_do() {
        assert!(refused("/prefix").contains("the bucket is missing"));
        assert!(
            refused("bucket?regio=x")
                .contains("unknown parameter \"regio\"; supported: endpoint, region, style")
        );
        assert!(refused("bucket?region=").contains("region needs exactly one value"));
        for endpoint in ["host:9000", "HTTP://host:9000", "http://host:port", "http://a%20b"] {
            assert!(
                refused(&format!("bucket?endpoint={endpoint}"))
                    .contains("endpoint must be http://host:port or https://host:port")
            );
        }
        assert!(refused("host%2F?style=virtual").contains("no store allows"));
        assert!(refused("bucket?region=host/").contains("region must be a name"));
        assert!(refused("bucket/a b").contains("a prefix may contain only"));
    }

    #[test]
    fn a_key_is_refused_and_not_repeated() {
        for rest in [
            "id:SECRET@bucket/prefix",
            "bucket?SECRET==",
            "bucket&key=SECRET",
            "bucket?secret_access_key=SECRET",
            "bucket?endpoint=http://id:SECRET@host",
        ] {
            assert!(refused(rest).contains("never from the URL"), "{rest}");
        }
    }
}
