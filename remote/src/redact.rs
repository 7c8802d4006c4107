//! Hides the secrets that users put into URLs, or give in place of a file's name.

const HIDDEN: &str = "***";
/// A line of a PEM file.
const BASE64_CHARS_MIN: usize = 64;
/// What comes before a parameter, in a URL or a connection string.
const SEPARATORS: [char; 5] = ['?', '&', ';', '#', ' '];
/// The parameters of stores and token issuers that are known to be public. Any other may be a key.
const PUBLIC_PARAMETERS: [&str; 10] = [
    "account",
    "appid",
    "checksums",
    "endpoint",
    "p",
    "region",
    "sse",
    "sse_kms_key_id",
    "storage_class",
    "style",
];

/// The value of a setting, as it may be shown.
#[must_use]
pub fn setting(key: &str, value: &str) -> String {
    if key.ends_with("url") || key.ends_with("etcd") { url(value) } else { text(value) }
}

/// A value that should be a URL, without its user, its password and its unknown parameters. The value may be
/// malformed: secret keys contain `/`, and users do not escape it.
fn url(value: &str) -> String {
    let (scheme, rest) = match value.split_once("://") {
        _ if value.starts_with("file:") => return value.to_owned(),
        Some((scheme, rest)) if scheme.chars().all(char::is_alphanumeric) => (format!("{scheme}://"), rest),
        _ => (String::new(), value),
    };
    let (place, query) = rest.split_at(rest.find(SEPARATORS).unwrap_or(rest.len()));
    // Either a password has one of those separators, or a parameter has the `@`.
    if query.contains('@') || query.contains("%40") || (scheme.is_empty() && place.contains('=')) {
        return format!("{scheme}{HIDDEN}");
    }
    let query: String = query.split_inclusive(SEPARATORS).map(parameter).collect();
    format!("{scheme}{}{query}", without_user(place))
}

/// The host and the path.
fn without_user(place: &str) -> String {
    let host = place.split('/').next().unwrap_or_default();
    let port = host.rsplit(']').next().and_then(|rest| rest.split_once(':')).map(|(_, port)| port);
    // Messages have the placeholder `host:port`.
    let is_port = |it: &str| it.chars().all(|c| c.is_ascii_digit()) || it.eq_ignore_ascii_case("port");
    match place.rsplit_once('@') {
        Some((_, rest)) if host.contains([':', '@']) => format!("{HIDDEN}@{rest}"),
        _ if port.is_none_or(is_port) => place.to_owned(),
        _ => HIDDEN.to_owned(),
    }
}

/// A parameter, with the separator that follows it.
fn parameter(text: &str) -> String {
    let (pair, separator) = text.split_at(text.trim_end_matches(SEPARATORS).len());
    let is_public = |(name, value): (&str, &str)| {
        PUBLIC_PARAMETERS.contains(&name) && !value.contains('=') && !value.to_lowercase().contains("%3d")
    };
    let is_shown = pair.is_empty() || pair.split_once('=').is_some_and(is_public);
    format!("{}{separator}", if is_shown { pair } else { HIDDEN })
}

/// A message without the keys and tokens in it, and without the secrets in its URLs.
#[must_use]
pub fn text(message: &str) -> String {
    let message = without_base64(&without_private_keys(message));
    let word = |word: &str| {
        let Some(colon) = word.find("://") else { return word.to_owned() };
        let start = word[..colon].trim_end_matches(char::is_alphanumeric).len();
        let end = word.trim_end().trim_end_matches(['"', '\'', '`', ',', '.', ':', ')', ']']).len();
        format!("{}{}{}", &word[..start], url(&word[start..end]), &word[end..])
    };
    message.split_inclusive(char::is_whitespace).map(word).collect()
}

fn without_private_keys(message: &str) -> String {
    let Some((before, key)) = message.split_once("PRIVATE KEY-----") else { return message.to_owned() };
    let after = key.rfind("-----END").map_or("", |end| &key[end..]);
    format!("{before}PRIVATE KEY-----{HIDDEN}{after}")
}

/// Hides what looks like a line of a key, an encoded file or a token. Names have fewer capitals.
fn without_base64(message: &str) -> String {
    let is_other = |c: char| !(c.is_ascii_alphanumeric() || c == '+' || c == '/');
    let pieces = message.split_inclusive(is_other).flat_map(|piece| {
        let (run, rest) = piece.split_at(piece.trim_end_matches(is_other).len());
        let has_many = |is_kind: fn(&u8) -> bool| 5 * run.bytes().filter(is_kind).count() >= run.len();
        let is_base64 = run.len() >= BASE64_CHARS_MIN
            && has_many(u8::is_ascii_uppercase)
            && has_many(u8::is_ascii_lowercase);
        [if is_base64 { HIDDEN } else { run }, rest]
    });
    pieces.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_hidden_wherever_a_url_has_it() {
        for given in [
            "s3://id:SECRET@bucket/prefix",
            "s3://id:SECRET/SECRET+SECRET@bucket",
            "https://user:SECRET?SECRET#@SECRET@host",
            "https://SECRET@host",
            "s3://id:SECRET/bucket",
            "s3://bucket?region=r,key=SECRET",
            "s3://bucket?region=a&secret_access_key=SECRET",
            "s3://bucket?key=SECRET@SECRET",
            "s3://bucket?SECRET==",
            "s3://bucket?endpoint=http://id:SECRET@host",
            "s3://bucket?endpoint=http%3A%2F%2Fid%3ASECRET%40host",
            "azblob://container?endpoint=https://host/?sv=1&sig=SECRET",
            "azblob://container?endpoint=https://host/%3Fsig%3DSECRET",
            "BlobEndpoint=https://host;AccountKey=SECRET",
        ] {
            for shown in [url(given), text(&format!("store.url={given:?}: refused"))] {
                assert!(!shown.contains("SECRET"), "{shown}");
            }
        }
        for given in ["id:SECRET@bucket", "AccountKey=SECRET;AccountName=a", "s3://id:a SECRET@bucket"] {
            assert!(!url(given).contains("SECRET"), "{given}");
        }
        assert_eq!(text("`s3://a:b@bucket?region=r&k=v`: no"), "`s3://***@bucket?region=r&***`: no");
    }

    #[test]
    fn other_urls_and_messages_stay_as_they_are() {
        for given in [
            "memory:",
            "file:/a@b c",
            "https://host/keys/a@b",
            "s3://b/day=1?endpoint=http://[::1]:9000&region=r",
            "host:1",
        ] {
            assert_eq!([url(given), text(given)], [given; 2]);
        }
        for message in
            ["User:a@example.org may not", "s3://: use http://host:port. Or ://", "größe:\u{a0}ü://é\n"]
        {
            assert_eq!(text(message), message);
        }
    }

    #[test]
    fn a_key_in_place_of_a_path_is_hidden() {
        let shown =
            text("key=-----BEGIN EC PRIVATE KEY-----\nSECRET\n-----END EC PRIVATE KEY-----: too long");
        assert!(!shown.contains("SECRET") && shown.ends_with(": too long"), "{shown}");
        assert!(!text("-----BEGIN PRIVATE KEY----- SECRET").contains("SECRET"));
        assert_eq!(text(&format!("key={}==: too long", "U0VjcmV0/+".repeat(7))), "key=***==: too long");
        let path = "/var/lib/Thalweg1".repeat(5);
        assert_eq!(text(&path), path);
    }
}
