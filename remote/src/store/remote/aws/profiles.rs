//! AWS's shared `config` and `credentials` files.
//!
//! Sources: AWS SDKs and Tools Reference Guide, "Shared config and credentials files"; botocore's
//! `configloader.py`, which reads them with Python's `configparser`.

use std::collections::HashMap;
use std::path::PathBuf;

use configparser::ini::{Ini, IniDefault};

use super::super::environment::Environment;

/// The section whose keys all others inherit. It is not the profile `default`.
const INHERITED: &str = "DEFAULT";

/// Values by key, in lower case.
type Section = HashMap<String, String>;
/// Sections by name.
type File = HashMap<String, Section>;

/// The paths of both files.
#[derive(Clone, Debug, Default)]
pub(super) struct Paths {
    config: Option<PathBuf>,
    credentials: Option<PathBuf>,
}

impl Paths {
    /// # Errors
    /// A file exists and cannot be read or parsed.
    pub(super) fn read(self) -> Result<Profiles, String> {
        let read = |path: Option<&PathBuf>| {
            let Some(path) = path.filter(|path| path.is_file()) else { return Ok(File::new()) };
            let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
            text.and_then(|text| parse(&text)).map_err(|why| format!("cannot read {}: {why}", path.display()))
        };
        let (config, credentials) = (read(self.config.as_ref())?, read(self.credentials.as_ref())?);
        Ok(Profiles { paths: self, config, credentials })
    }
}

/// Both files. One that does not exist is empty.
#[derive(Default)]
pub(super) struct Profiles {
    paths: Paths,
    config: File,
    credentials: File,
}

/// One profile, which need not exist.
#[derive(Clone, Copy)]
pub(super) struct Profile<'a> {
    pub(super) name: &'a str,
    files: &'a Profiles,
}

impl Profiles {
    /// Reads the files that the environment names.
    ///
    /// # Errors
    /// A file exists and cannot be read or parsed.
    pub(super) fn load(env: &Environment) -> Result<Profiles, String> {
        let path = |variable, default| env.path(env.get(variable).unwrap_or(default));
        let config = path("AWS_CONFIG_FILE", "~/.aws/config");
        Paths { config, credentials: path("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials") }.read()
    }

    #[cfg(test)]
    pub(super) fn of_config(text: &str) -> Profiles {
        Profiles { config: parse(text).unwrap(), ..Profiles::default() }
    }

    pub(super) fn profile<'a>(&'a self, name: &'a str) -> Profile<'a> {
        Profile { name, files: self }
    }
}

/// Neither its errors nor the parser's quote the text, which has secrets.
fn parse(text: &str) -> Result<File, String> {
    let mut rules = IniDefault::default();
    rules.default_section = INHERITED.to_owned();
    // The names of sections keep their case, and only whole lines are comments.
    (rules.case_sensitive, rules.multiline, rules.enable_inline_comments) = (true, true, false);
    let mut sections = Ini::new_from_defaults(rules).read(text.trim_start_matches('\u{feff}').to_owned())?;
    let inherited = sections.remove(INHERITED).unwrap_or_default();
    let sections = sections.into_iter().map(|(name, own)| {
        let pairs = inherited.clone().into_iter().chain(own);
        let section: Option<Section> = pairs.map(|(key, value)| Some((key.to_lowercase(), value?))).collect();
        // As in `[profile  "my name"]`.
        let name = match name.split_once(char::is_whitespace) {
            Some((kind @ ("profile" | "services"), rest)) => {
                format!("{kind} {}", rest.trim().trim_matches(['"', '\'']))
            }
            _ => name,
        };
        Ok((name, section.ok_or("a line is neither a [section] nor key = value")?))
    });
    sections.collect()
}

impl<'a> Profile<'a> {
    /// Its sections, in order of precedence.
    fn sections(self) -> impl Iterator<Item = &'a Section> {
        let Profiles { config, credentials, .. } = self.files;
        let default = config.get("default").filter(|_| self.name == "default");
        let named = config.get(&format!("profile {}", self.name));
        [credentials.get(self.name), named, default].into_iter().flatten()
    }

    pub(super) fn exists(self) -> bool {
        self.sections().next().is_some()
    }

    pub(super) fn paths(self) -> Paths {
        self.files.paths.clone()
    }

    /// Another profile of the same files.
    pub(super) fn other(self, name: &'a str) -> Profile<'a> {
        self.files.profile(name)
    }

    /// The first line of a value. The next may be a secret key that was indented by mistake.
    pub(super) fn get(self, key: &str) -> Option<&'a str> {
        self.lines(key)?.trim_start().lines().next()
    }

    pub(super) fn lines(self, key: &str) -> Option<&'a str> {
        self.sections()
            .find_map(|section| section.get(key))
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// The value of `key` in the section that has the value of `other`.
    pub(super) fn get_beside(self, key: &str, other: &str) -> Option<&'a str> {
        let section = self.sections().find(|section| section.contains_key(other))?;
        section.get(key)?.trim_start().lines().next()
    }

    /// Whether the `credentials` file has this key.
    pub(super) fn is_in_credentials_file(self, key: &str) -> bool {
        self.files.credentials.get(self.name).is_some_and(|section| section.contains_key(key))
    }

    /// A key in the indented block below `s3 =`.
    pub(super) fn s3(self, key: &str) -> Option<&'a str> {
        nested(self.lines("s3")?, key)
    }

    /// The endpoint of a service in the `services` section that the profile refers to.
    pub(super) fn service_endpoint(self, service: &str) -> Option<&'a str> {
        let section = self.files.config.get(&format!("services {}", self.get("services")?))?;
        nested(section.get(service)?, "endpoint_url")
    }
}

fn nested<'a>(block: &'a str, key: &str) -> Option<&'a str> {
    let mut pairs = block.lines().filter_map(|line| line.split_once('='));
    pairs.find(|(name, _)| name.trim() == key).map(|(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_found_in_each_form_that_the_cli_accepts() {
        for (name, text) in [
            ("default", "[default]\nKEY=a#b;c"),
            ("default", "[default]\n  other = x\n  key = a#b;c\n"),
            ("default", "[default] # work\r\n; comment\r\nkey: a#b;c\r\n"),
            ("default", "[default]\ns3 =\n  key = nested\n\nkey = a#b;c"),
            ("default", "[DEFAULT]\nkey = a#b;c\n[default]"),
            ("default", "[DEFAULT]\nKEY = inherited\n[default]\nkey = a#b;c"),
            ("My Work", "[profile my work]\nkey = other\n[profile  \"My Work\"]\nkey = a#b;c"),
        ] {
            assert_eq!(Profiles::of_config(text).profile(name).get("key"), Some("a#b;c"), "{text}");
        }
    }

    #[test]
    fn a_token_is_not_taken_from_another_file_than_its_keys() {
        let mut profiles = Profiles::of_config("[default]\nid = old\ntoken = stale");
        assert_eq!(profiles.profile("default").get_beside("token", "id"), Some("stale"));
        profiles.credentials = parse("[default]\nid = new").unwrap();
        assert_eq!(profiles.profile("default").get_beside("token", "id"), None);
    }

    #[test]
    fn a_malformed_file_is_refused_and_not_quoted() {
        for text in ["[default]\naws_secret_access_key SECRET", "[SECRET\nkey = a", "[default]\n= SECRET"] {
            assert!(!parse(text).unwrap_err().contains("SECRET"), "{text}");
        }
    }
}
