//! The environment variables that a remote store is configured by.

use std::collections::HashMap;
use std::path::PathBuf;

use reqsign_core::StaticEnv;

/// A snapshot of the variables. One that is empty counts as not set, as it does for the clouds' own tools.
pub(in super::super) struct Environment(HashMap<String, String>);

impl Environment {
    pub(in super::super) fn new(variables: &[(String, String)]) -> Environment {
        Environment(variables.iter().filter(|(_, value)| !value.is_empty()).cloned().collect())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The name and value of the first of these variables that is set.
    pub(super) fn first<'n>(&self, names: &[&'n str]) -> Option<(&'n str, &str)> {
        names.iter().find_map(|name| Some((*name, self.get(name)?)))
    }

    /// The value of the first of these variables that is set.
    pub(super) fn any(&self, names: &[&str]) -> Option<&str> {
        self.first(names).map(|(_, value)| value)
    }

    pub(super) fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// A path with a leading `~/` expanded; none if that needs a home directory and there is none.
    pub(super) fn path(&self, path: &str) -> Option<PathBuf> {
        match path.strip_prefix("~/") {
            Some(rest) => Some(PathBuf::from(self.get("HOME")?).join(rest)),
            None => Some(PathBuf::from(path)),
        }
    }

    /// The same variables for the credential providers.
    pub(super) fn for_providers(&self) -> StaticEnv {
        StaticEnv { home_dir: self.get("HOME").map(PathBuf::from), envs: self.0.clone() }
    }
}

#[cfg(test)]
impl Environment {
    /// The variables of `A=1 B=2`.
    pub(super) fn parse(text: &str) -> Environment {
        let pairs = text.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        Environment::new(&pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect::<Vec<_>>())
    }
}
