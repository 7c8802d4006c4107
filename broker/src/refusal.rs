//! Why a part of a request was refused: a code for the client's library, words for a person.

use std::collections::HashSet;
use std::hash::Hash;

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;

use crate::settings::SettingsError;

const MESSAGE_BYTES_MAX: usize = 2048;

/// A refusal.
#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    error: ResponseError,
    message: Option<String>,
}

impl Refusal {
    #[cold]
    pub(crate) fn new(error: ResponseError, message: impl Into<String>) -> Refusal {
        Refusal { error, message: Some(message.into()) }
    }

    /// A refusal that its code says all about.
    pub(crate) fn of(error: ResponseError) -> Refusal {
        Refusal { error, message: None }
    }

    pub(crate) fn error(&self) -> ResponseError {
        self.error
    }

    pub(crate) fn code(&self) -> i16 {
        self.error.code()
    }

    #[cold]
    pub(crate) fn message(self) -> Option<StrBytes> {
        let mut message = self.message.unwrap_or_else(|| self.error.to_string());
        // It may quote the client's text, and older versions have 15 bits for its length.
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Some(message.into())
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.message {
            Some(message) => message.fmt(f),
            None => self.error.fmt(f),
        }
    }
}

impl From<SettingsError> for Refusal {
    fn from(error: SettingsError) -> Refusal {
        Refusal::new(ResponseError::InvalidConfig, error.to_string())
    }
}

/// Code and message of how something went.
pub(crate) fn outcome<T>(result: Result<T, Refusal>) -> (i16, Option<StrBytes>) {
    match result {
        Ok(_) => (0, None),
        Err(refusal) => (refusal.code(), refusal.message()),
    }
}

/// The items that a request names more than once.
pub(crate) fn duplicates<T: Copy + Eq + Hash>(items: impl Iterator<Item = T>) -> HashSet<T> {
    let mut seen = HashSet::new();
    items.filter(|item| !seen.insert(*item)).collect()
}
