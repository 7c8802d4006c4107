//! Connection settings from a properties file, such as those of kcat and of Kafka's own tools.
//!
//! No message repeats a line or a value, because the file may hold a password.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use clap::ValueEnum;
use thalweg_remote::text_file;

use crate::broker::args::Sasl;
use crate::broker::bootstrap::Brokers;
use crate::broker::properties::{JAAS, entries, is_key, unescape};
use crate::terminal::output::warn;
use crate::values::path;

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
        for (number, key, value) in entries(text) {
            ensure!(
                is_key(&key),
                "line {number}: expected KEY=VALUE, such as bootstrap.servers=localhost:9092"
            );
            ensure!(
                !(is_lossy && value.contains(char::REPLACEMENT_CHARACTER)),
                "line {number}: the value of {key} is not valid UTF-8: save the file as UTF-8"
            );
            if !file.set(&key.to_lowercase(), &value).with_context(|| format!("line {number}: {key}"))? {
                // A word alone may be a secret.
                let key = if value.is_empty() { "a key without a value" } else { &key };
                warn(format_args!("line {number} of the client configuration: {key} is ignored"));
            }
        }
        // As in every client, the protocol decides which of the other settings apply.
        if file.has_protocol && !file.is_tls {
            (file.ca, file.cert, file.key) = (None, None, None);
        }
        if file.has_protocol && !file.is_sasl {
            (file.user, file.password) = (None, None);
        }
        Ok(file)
    }

    /// Returns false for a key that the commands have no use for.
    fn set(&mut self, key: &str, value: &str) -> anyhow::Result<bool> {
        let text = || Some(value.to_owned()).filter(|it| !it.is_empty());
        let path = || text().map(|it| path::expand(it.into())).transpose().map_err(anyhow::Error::msg);
        match key {
            "bootstrap.servers" | "metadata.broker.list" => {
                let brokers =
                    Brokers::parse(value).map_err(|_| anyhow!("expected HOST:PORT, or a list of them"));
                self.brokers = Some(brokers?);
            }
            "security.protocol" => {
                (self.is_sasl, self.is_tls) = match value.to_uppercase().as_str() {
                    "PLAINTEXT" => (false, false),
                    "SSL" => (false, true),
                    "SASL_PLAINTEXT" => (true, false),
                    "SASL_SSL" => (true, true),
                    _ => bail!("expected PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL"),
                };
                self.has_protocol = true;
            }
            "ssl.ca.location" | "ssl.truststore.location" => self.ca = path()?,
            "ssl.certificate.location" | "ssl.keystore.location" => self.cert = path()?,
            "ssl.key.location" => self.key = path()?,
            "ssl.truststore.type" | "ssl.keystore.type" => {
                ensure!(value.eq_ignore_ascii_case("PEM"), "only PEM is supported: convert the store");
            }
            "sasl.mechanism" | "sasl.mechanisms" if value.eq_ignore_ascii_case("OAUTHBEARER") => {}
            "sasl.mechanism" | "sasl.mechanisms" => {
                let rule = "expected SCRAM-SHA-512, SCRAM-SHA-256, PLAIN or OAUTHBEARER";
                self.sasl = Some(Sasl::from_str(value, true).map_err(|_| anyhow!(rule))?);
            }
            "sasl.username" => self.user = text(),
            "sasl.password" => self.password = text(),
            JAAS => (self.user, self.password) = jaas_login(value)?,
            _ => return Ok(false),
        }
        Ok(true)
    }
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
            Some("username") => user = Some(unescape(value)),
            Some("password") => password = Some(unescape(value)),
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
        assert_eq!(login(&java.replace("\\\n", "\\ \n")), want);
        let escaped = r#"sasl.jaas.config=Module required password\="a\\"b\\\\" username\=alice;"#;
        assert_eq!(login(escaped), (want.0, Some(r#"a"b\"#.to_owned())));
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
