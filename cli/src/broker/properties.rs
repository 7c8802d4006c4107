//! The syntax of `java.util.Properties`, except that a login keeps its backslashes, as it does for kcat.
//! Java's clients take their login from `sasl.jaas.config` instead.

use anyhow::{anyhow, ensure};
use java_properties::{LineContent, PropertiesIter};

pub(super) const JAAS: &str = "sasl.jaas.config";
/// A key of another form may be a part of a secret that was pasted over several lines.
const KEY_BYTES_MAX: usize = 64;
/// All that librdkafka takes from a file.
const KEYS_WITHOUT_DOT: [&str; 6] =
    ["acks", "debug", "enabled_events", "log_level", "partitioner", "retries"];
/// How the lines start in which a backslash is an ordinary character. The library unescapes comments too.
const LITERAL_LINES: [&str; 4] = ["sasl.username", "sasl.password", "#", "!"];

/// The line's number, the key and the value of each entry. Values are trimmed, as Kafka trims them.
pub(super) fn entries(text: &str) -> anyhow::Result<Vec<(usize, String, String)>> {
    let lines = || text.lines().map(str::trim_start);
    let escaped = String::from_iter(lines().map(|line| {
        let is_literal = LITERAL_LINES.iter().any(|start| line.to_lowercase().starts_with(start));
        line.replace('\\', if is_literal { r"\\" } else { r"\" }) + "\n"
    }));
    let mut found = Vec::new();
    for line in PropertiesIter::new_with_encoding(escaped.as_bytes(), encoding_rs::UTF_8) {
        let line = line.map_err(|error| {
            anyhow!(r"line {}: invalid \u escape: write \\ for a backslash", error.line_number().unwrap_or(0))
        })?;
        if let LineContent::KVPair(key, value) = line.content() {
            found.push((line.line_number(), key.clone(), value.trim().to_owned()));
        }
    }
    // A value for kcat may end in a backslash. If that swallowed the next setting, it could turn TLS off.
    for (line, number) in lines().zip(1..) {
        let entry = found[..found.partition_point(|(first, ..)| *first <= number)].last();
        let is_swallowed = entry.is_some_and(|(first, key, _)| *first < number && key != JAAS);
        let is_setting =
            line.starts_with("security.") || line.split_once('=').is_some_and(|(key, _)| is_key(key.trim()));
        ensure!(
            !(is_swallowed && is_setting),
            r"line {number}: the line before ends in a backslash: write \\ there"
        );
    }
    Ok(found)
}

/// The entries as kcat reads them, for a file whose backslashes are not valid in Java's syntax. None unless
/// each line is a whole setting.
pub(super) fn kcat_entries(text: &str) -> Option<Vec<(usize, String, String)>> {
    let lines = (1..).zip(text.lines().map(str::trim));
    let settings =
        lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(|(number, line)| {
            let (key, value) = line.split_once('=').filter(|(key, _)| is_key(key))?;
            Some((number, key.to_owned(), value.to_owned()))
        });
    settings.collect()
}

/// Whether a key has the form of a client's setting.
pub(super) fn is_key(key: &str) -> bool {
    let is_word = key.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
    is_word && key.len() <= KEY_BYTES_MAX && (key.contains('.') || KEYS_WITHOUT_DOT.contains(&key))
}

/// Resolves the escapes in a quoted value of JAAS, which are those of a property.
pub(super) fn unescape(text: &str) -> anyhow::Result<String> {
    // The quotes keep the spaces around the value.
    let found = entries(&format!("key='{}'", text.replace('\n', r"\n").replace('\r', r"\r")));
    let value = found
        .ok()
        .and_then(|found| Some(found.first()?.2.strip_prefix('\'')?.strip_suffix('\'')?.to_owned()));
    value.ok_or_else(|| anyhow!(r"invalid \u escape: write \\\\ for a backslash"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, want: &[&str]) {
        let found =
            entries(text).unwrap().into_iter().map(|(line, key, value)| format!("{line} {key}={value}"));
        assert_eq!(Vec::from_iter(found), want, "{text}");
    }

    #[test]
    fn separators_escapes_and_continued_lines_are_those_of_java() {
        for line in ["a.b=c:1", " a.b : c\\:1 ", "a.b\tc:1", "a\\.b c:\\u0031", "a.\\\n  b=c\\\n\t:1\\"] {
            check(line, &["1 a.b=c:1"]);
        }
        check("# C:\\users\\\n! b\\\n\na.b\nc.d==\\\\\ne.f=\\ ", &["4 a.b=", "5 c.d==\\", "6 e.f="]);
        check("a.b=x,\\\n  y.z:1,\\\n#2\n\nc.d=e", &["1 a.b=x,y.z:1,#2", "5 c.d=e"]);
        check("a.b=ö\\t😀", &["1 a.b=ö\t😀"]);
        assert!(entries("\na.b=\\users").unwrap_err().to_string().starts_with("line 2: invalid \\u"));
        assert_eq!(unescape(" a\n\\\"'\\\\ ").unwrap(), " a\n\"'\\ ");
    }

    #[test]
    fn a_backslash_does_not_hide_a_setting() {
        for next in ["security.protocol=ssl", "security.protocol: ssl", "ssl.ca.location = ca.pem"] {
            let error = entries(&format!("ssl.key.password=a\\\n{next}")).unwrap_err().to_string();
            assert!(error.starts_with("line 2") && error.contains("backslash"), "{error}");
        }
        check("a.b=x,\\\n ssl.example:1", &["1 a.b=x,ssl.example:1"]);
        check("sasl.jaas.config=a \\\n ssl.protocol=b;", &["1 sasl.jaas.config=a ssl.protocol=b;"]);
    }

    #[test]
    fn a_login_for_kcat_keeps_its_backslashes() {
        check(
            "sasl.username=corp\\user\nsasl.password=a\\\\b\\\nsecurity.protocol=ssl",
            &["1 sasl.username=corp\\user", "2 sasl.password=a\\\\b\\", "3 security.protocol=ssl"],
        );
    }
}
