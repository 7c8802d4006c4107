//! Connection settings from a properties file, such as those of kcat and of Kafka's own tools.
//!
//! No message repeats a line or a value, because the file may hold a password.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use clap::ValueEnum;
use thalweg_remote::internal::text_file;

use crate::broker::args::Sasl;
use crate::broker::bootstrap::Brokers;
use crate::broker::properties::{JAAS, entries, is_key, kcat_entries, unescape};
use crate::terminal::output::warn;
use crate::values::path;

const PROTOCOL: &str = "security.protocol";
/// Each protocol, and whether it has SASL and TLS.
const PROTOCOLS: [(&str, (bool, bool)); 4] = [
    ("PLAINTEXT", (false, false)),
    ("SSL", (false, true)),
    ("SASL_PLAINTEXT", (true, false)),
    ("SASL_SSL", (true, true)),
];

/// What a file says. Flags and variables take precedence over it.
#[derive(Default)]
pub(super) struct ClientFile {
    pub brokers: Option<Brokers>,
    /// Whether `security.protocol` asks for TLS, and for SASL.
    pub is_tls: bool,
    pub is_sasl: bool,
    pub ca: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub sasl: Option<Sasl>,
    pub user: Option<String>,
    pub password: Option<String>,
    /// The kind of login that `sasl.mechanism` names, if the commands lack it, and what to do instead.
    pub lacking_login: Option<&'static str>,
    has_protocol: bool,
}

impl ClientFile {
    pub(super) fn read(path: &Path) -> anyhow::Result<ClientFile> {
        let file = text_file::read(path).with_context(|| match path.to_string_lossy() {
            name if name.contains(['=', '\n']) => {
                "cannot read the client configuration, which must be a file's name, not its settings"
                    .to_owned()
            }
            name => format!("cannot read the client configuration {name}"),
        })?;
        ClientFile::parse(&file.text, file.is_lossy).with_context(|| path.display().to_string())
    }

    /// Refuses a new version with other keys. A file that is half written must not turn TLS off, or have the
    /// system's CAs trusted.
    pub(super) fn replacing(self, old: &ClientFile) -> anyhow::Result<ClientFile> {
        let keys = |it: &ClientFile| {
            let files = [&it.ca, &it.cert, &it.key].map(Option::is_some);
            (it.is_tls, it.is_sasl, files, it.sasl.is_some(), it.user.is_some(), it.password.is_some())
        };
        ensure!(keys(&self) == keys(old), "the client configuration has gained or lost security settings");
        Ok(self)
    }

    fn parse(text: &str, is_lossy: bool) -> anyhow::Result<ClientFile> {
        let mut file = ClientFile::default();
        let mut entries = entries(text).or_else(|error| kcat_entries(text).ok_or(error))?;
        // As in every client, the protocol decides which of the other settings apply.
        entries.sort_by_key(|(_, key, _)| !key.eq_ignore_ascii_case(PROTOCOL));
        for (number, key, value) in entries {
            ensure!(
                is_key(&key),
                "line {number}: expected KEY=VALUE, such as bootstrap.servers=localhost:9092"
            );
            let name = key.to_lowercase();
            let is_used = file.set(&name, &value).with_context(|| format!("line {number}: {key}"))?;
            ensure!(
                !(is_used && is_lossy && value.contains(char::REPLACEMENT_CHARACTER)),
                "line {number}: the value of {key} is not valid UTF-8: save the file as UTF-8"
            );
            if !is_used {
                // A word alone may be a secret.
                let key = if value.is_empty() { "a key without a value" } else { &key };
                let why = lacking_feature(&name).map(|it| format!(", because {it}")).unwrap_or_default();
                warn(format_args!("line {number} of the client configuration: {key} is ignored{why}"));
            }
        }
        Ok(file)
    }

    /// Returns false for a key that the commands have no use for.
    fn set(&mut self, key: &str, value: &str) -> anyhow::Result<bool> {
        let text = || Some(value.to_owned()).filter(|it| !it.is_empty());
        let path = || text().map(|it| path::expand(it.into())).transpose().map_err(anyhow::Error::msg);
        // kcat drops the backslash that Java's tools write before these two characters.
        let login = || text().map(|it| it.replace(r"\=", "=").replace(r"\:", ":"));
        let (has_no_tls, has_no_sasl) =
            (self.has_protocol && !self.is_tls, self.has_protocol && !self.is_sasl);
        match key {
            "bootstrap.servers" | "metadata.broker.list" => self.brokers = self.parse_brokers(value)?,
            PROTOCOL => {
                (self.is_sasl, self.is_tls) =
                    protocol(value).context("expected PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")?;
                self.has_protocol = true;
            }
            _ if has_no_tls && key.starts_with("ssl.") => {}
            "sasl.username" | "sasl.password" | JAAS if has_no_sasl => {}
            // librdkafka then looks for the system's certificates.
            "ssl.ca.location" if value == "probe" => self.ca = None,
            "ssl.ca.location" | "ssl.truststore.location" => self.ca = path()?,
            "ssl.certificate.location" | "ssl.keystore.location" => self.cert = path()?,
            "ssl.key.location" => self.key = path()?,
            "ssl.truststore.type" | "ssl.keystore.type" => {
                ensure!(value.eq_ignore_ascii_case("PEM"), "only PEM is supported: convert the store");
            }
            "sasl.mechanism" | "sasl.mechanisms" => {
                (self.sasl, self.lacking_login) = (Sasl::from_str(value, true).ok(), lacking_login(value));
                ensure!(
                    self.sasl.is_some() || self.lacking_login.is_some() || value.is_empty() || has_no_sasl,
                    "expected SCRAM-SHA-512, SCRAM-SHA-256, PLAIN or OAUTHBEARER"
                );
            }
            "sasl.username" => self.user = login(),
            "sasl.password" => self.password = login(),
            JAAS => (self.user, self.password) = jaas_login(value)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// librdkafka also takes spaces between brokers, the protocol before each, and a port without a host.
    fn parse_brokers(&self, list: &str) -> anyhow::Result<Option<Brokers>> {
        let each = list.split([',', ' ', '\t']).filter(|it| !it.is_empty()).map(|broker| {
            let address = match broker.split_once("://") {
                Some((scheme, rest)) if protocol(scheme) == Some((self.is_sasl, self.is_tls)) => rest,
                _ => broker,
            };
            if address.starts_with(':') && address.matches(':').count() == 1 {
                format!("localhost{address}")
            } else {
                address.to_owned()
            }
        });
        let list = Vec::from_iter(each).join(",");
        let rule =
            "expected HOST:PORT, or a list of them; a prefix such as SSL:// must match security.protocol";
        (!list.is_empty()).then(|| Brokers::parse(&list).map_err(|_| anyhow!(rule))).transpose()
    }
}

fn protocol(name: &str) -> Option<(bool, bool)> {
    PROTOCOLS.iter().find(|it| it.0.eq_ignore_ascii_case(name)).map(|it| it.1)
}

fn lacking_login(mechanism: &str) -> Option<&'static str> {
    match mechanism.to_uppercase().as_str() {
        "GSSAPI" => Some("Kerberos (GSSAPI), which is not supported: give --user or --token-file"),
        "OAUTHBEARER" => {
            Some("OAUTHBEARER, but the commands cannot fetch or make a token: give --token-file")
        }
        _ => None,
    }
}

/// Why a key of kcat is ignored, if that may keep a command from connecting, or changes whom it trusts.
fn lacking_feature(key: &str) -> Option<&'static str> {
    Some(match key {
        "enable.ssl.certificate.verification" | "ssl.endpoint.identification.algorithm" => {
            "the broker's certificate and host name are always verified"
        }
        "ssl.ca.pem" | "ssl.certificate.pem" | "ssl.key.pem" => {
            "certificates and keys are only read from files"
        }
        "ssl.crl.location" => "certificate revocation lists are not supported",
        "ssl.key.password" | "ssl.keystore.password" => "encrypted keys and PKCS #12 are not supported",
        "ssl.cipher.suites" | "ssl.curves.list" | "ssl.sigalgs.list" => "the algorithms of TLS are fixed",
        "ssl.engine.location" | "ssl.providers" | "plugin.library.paths" => "plugins are not supported",
        _ if key.starts_with("sasl.kerberos.") => "Kerberos is not supported",
        _ if key.starts_with("sasl.oauthbearer.") => "a token comes only from --token-file",
        _ if key.starts_with("schema.registry.") => "schema registries are not supported",
        _ => return None,
    })
}

/// The user and the password in `Module required username="alice" password="pencil";`. Within quotes, JAAS
/// has escapes of its own.
fn jaas_login(text: &str) -> anyhow::Result<(Option<String>, Option<String>)> {
    let (mut user, mut password, mut rest) = (None, None, text);
    while let Some((before, after)) = rest.split_once('=') {
        let after = after.trim_start();
        let value;
        (value, rest) = match after.chars().next() {
            Some(quote @ ('"' | '\'')) => {
                let mut is_escaped = false;
                let is_end = |it: char| {
                    let is_end = it == quote && !is_escaped;
                    is_escaped = it == '\\' && !is_escaped;
                    is_end
                };
                after[1..].split_once(is_end).context("a quote is not closed")?
            }
            _ => after.split_once([' ', '\t', '\n', ';']).unwrap_or((after, "")),
        };
        match before.split_whitespace().next_back() {
            Some("username") => user = Some(unescape(value)?),
            Some("password") => password = Some(unescape(value)?),
            _ => {}
        }
    }
    Ok((user, password))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(text: &str) -> (Option<String>, Option<String>) {
        let file = ClientFile::parse(text, false).unwrap();
        (file.user, file.password)
    }

    #[test]
    fn the_logins_of_kcat_and_of_java_are_read() {
        let want = (Some("alice".to_owned()), Some("a=b; #c".to_owned()));
        assert_eq!(login("# kcat\nsasl.username = alice\nsasl.password=a=b; #c \n"), want);
        let java = "sasl.jaas.config=org.Module required \\\n  username=alice \\\n  password=\"a=b; #c\";\n";
        assert_eq!(login(java), want);
        assert_eq!(login(&format!("{java}security.protocol=ssl")), (None, None));
        assert!(ClientFile::parse(&java.replace("\\\n", "\\ \n"), false).is_err());
        let escaped = r#"sasl.jaas.config=Module required password\="a\\"b\\\\" username\=alice;"#;
        assert_eq!(login(escaped), (want.0, Some(r#"a"b\"#.to_owned())));
    }

    #[test]
    fn the_keys_and_values_that_kcat_takes_are_read() {
        let parse = |text: &str| ClientFile::parse(text, true).unwrap();
        parse("acks=1\ndebug=all\nenabled_events=0\nlog_level=3\npartitioner=murmur2\nretries=1");
        parse(
            "client.id=\u{fffd}\nsasl.mechanism=other\nssl.truststore.type=JKS\nsecurity.protocol=plaintext",
        );
        let file = parse("bootstrap.servers=SSL://a:1 b,, ssl://:3 [::1]:4\nsecurity.protocol=ssl");
        assert_eq!(file.brokers.unwrap().addresses(), ["a:1", "b:9092", "localhost:3", "[::1]:4"]);
        let file = parse("bootstrap.servers=\nssl.ca.location=probe");
        assert!(file.brokers.is_none() && file.ca.is_none());
        for line in [r"client.id=corp\user", r"ssl.key.password=a\"] {
            assert!(parse(&format!("{line}\nsecurity.protocol=ssl")).is_tls, "{line}");
        }
        assert_eq!(parse(r"sasl.password=a\:b\c\=").password.unwrap(), r"a:b\c=");
    }

    #[test]
    fn a_file_that_is_half_written_does_not_replace_the_whole_one() {
        let text = "sasl.username=a\nsasl.password=b\nsecurity.protocol=SASL_SSL\nssl.ca.location=ca.pem";
        let parse = |text: &str| ClientFile::parse(text, false).unwrap();
        for (end, _) in text.match_indices('\n') {
            assert!(parse(&text[..end]).replacing(&parse(text)).is_err());
        }
        assert!(parse(&text.replace("=b", "=c")).replacing(&parse(text)).is_ok());
    }

    #[test]
    fn an_error_has_the_line_and_the_cause_but_no_value() {
        for (line, cause) in [
            ("hunter2", "KEY=VALUE"),
            ("hunter2==", "KEY=VALUE"),
            ("security.protocol=hunter2", "SASL_SSL"),
            ("sasl.mechanism=hunter2", "SCRAM-SHA-512"),
            ("bootstrap.servers=alice:hunter2", "HOST:PORT"),
            ("bootstrap.servers=SSL://hunter2:1", "must match"),
            ("sasl.jaas.config=Module required password=\"hunter2;", "not closed"),
        ] {
            let error = format!("{:#}", ClientFile::parse(&format!("\n{line}"), false).err().unwrap());
            assert!(
                error.starts_with("line 2") && error.contains(cause) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
