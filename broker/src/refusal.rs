//! Why a part of a request was refused: a code for the client's library, words for a person.

use std::collections::HashSet;
use std::hash::Hash;

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use serde::{Deserialize, Serialize};
use thalweg_cluster::controller;

use crate::settings::SettingsError;

const MESSAGE_BYTES_MAX: usize = 2048;

/// A refusal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Refusal {
    code: i16,
    message: Option<String>,
}

impl Refusal {
    #[cold]
    pub(crate) fn new(error: ResponseError, message: impl Into<String>) -> Refusal {
        Refusal { code: error.code(), message: Some(message.into()) }
    }

    /// Refuses an invalid request.
    pub(crate) fn invalid(message: impl Into<String>) -> Refusal {
        Refusal::new(ResponseError::InvalidRequest, message)
    }

    /// A refusal without a message, because its code says enough.
    pub(crate) fn of(error: ResponseError) -> Refusal {
        Refusal { code: error.code(), message: None }
    }

    pub(crate) fn error(&self) -> ResponseError {
        ResponseError::try_from_code(self.code).unwrap_or(ResponseError::UnknownServerError)
    }

    pub(crate) fn code(&self) -> i16 {
        self.code
    }

    /// The code and the message, as responses have them.
    pub(crate) fn into_parts(self) -> (i16, Option<StrBytes>) {
        (self.code, self.message())
    }

    #[cold]
    pub(crate) fn message(self) -> Option<StrBytes> {
        let mut message = self.to_string();
        // It may quote the client's text, and older versions have 15 bits for its length.
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Some(message.into())
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.message {
            Some(message) => message.fmt(f),
            None => self.error().fmt(f),
        }
    }
}

impl From<&controller::Refusal> for Refusal {
    fn from(refusal: &controller::Refusal) -> Refusal {
        use controller::Refusal::*;
        let code = match refusal {
            UnknownPartition(_) => return Refusal::of(ResponseError::UnknownTopicOrPartition),
            ElectionNotNeeded(_) => return Refusal::of(ResponseError::ElectionNotNeeded),
            NoCandidate(_) => return Refusal::of(ResponseError::EligibleLeadersNotAvailable),
            NoReassignment(_) => return Refusal::of(ResponseError::NoReassignmentInProgress),
            ReplicationFactor { .. } => ResponseError::InvalidReplicationFactor,
            UnknownNode(_) | NodeDraining(_) | InvalidReplicas(_) => ResponseError::InvalidReplicaAssignment,
            _ => ResponseError::InvalidRequest,
        };
        Refusal::new(code, refusal.to_string())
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
        Err(refusal) => refusal.into_parts(),
    }
}

/// The items that a request names more than once.
pub(crate) fn duplicates<T: Copy + Eq + Hash>(items: impl Iterator<Item = T>) -> HashSet<T> {
    let mut seen = HashSet::new();
    items.filter(|item| !seen.insert(*item)).collect()
}
