//! Why a change of a topic has failed, and what clients are told.

use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use thalweg::ControlError;

use crate::errors;
use crate::metadata::{CommitError, JournalError};
use crate::refusal::Refusal;
use crate::settings::SettingsError;

/// Why a topic was not made, changed or deleted.
#[derive(Clone, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum TopicError {
    /// A topic of this name exists.
    #[error("topic {0:?} already exists")]
    Exists(String),
    /// No topic has this name.
    #[error("topic {0:?} does not exist")]
    Unknown(String),
    /// The name breaks a rule.
    #[error("{0}")]
    BadName(String),
    /// The partition count is invalid.
    #[error("topic {topic:?} cannot have {wanted} partitions: the count {rule}")]
    BadCount {
        /// The topic.
        topic: String,
        /// The requested count.
        wanted: i32,
        /// The rule that the count breaks.
        rule: String,
    },
    /// The topic has records in an object store, but no store is configured.
    #[error("topic {0:?} is in an object store (remote.storage.enable, storage.mode): set store.url to it")]
    NoStore(String),
    /// A setting was refused.
    #[error(transparent)]
    BadSetting(#[from] SettingsError),
    /// The engine refused.
    #[error(transparent)]
    #[serde(skip)]
    Engine(#[from] ControlError),
    /// The change could not be made durable.
    #[error(transparent)]
    #[serde(skip)]
    Journal(#[from] JournalError),
}

impl TopicError {
    /// The Kafka error code.
    #[must_use]
    pub fn code(&self) -> ResponseError {
        match self {
            TopicError::Exists(_) => ResponseError::TopicAlreadyExists,
            TopicError::Unknown(_) => ResponseError::UnknownTopicOrPartition,
            TopicError::BadName(_) => ResponseError::InvalidTopicException,
            TopicError::BadCount { .. } => ResponseError::InvalidPartitions,
            TopicError::BadSetting(_) | TopicError::NoStore(_) => ResponseError::InvalidConfig,
            TopicError::Engine(error) => errors::of_control(error),
            TopicError::Journal(error) => errors::of_journal(error),
        }
    }
}

impl From<TopicError> for Refusal {
    fn from(error: TopicError) -> Refusal {
        Refusal::new(error.code(), error.to_string())
    }
}

/// Why a command on a topic did not succeed. The controller sends it to other nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Rejection {
    Topic(TopicError),
    Other(Refusal),
}

impl Rejection {
    pub(super) fn into_error(self, topic: &str) -> TopicError {
        match self {
            Rejection::Topic(error) => error,
            Rejection::Other(refusal) if refusal.error() == ResponseError::RequestTimedOut => {
                TopicError::Journal(JournalError::Unconfirmed(refusal.to_string()))
            }
            Rejection::Other(refusal) => SettingsError::new("topic", topic, refusal.to_string()).into(),
        }
    }
}

impl<E: Into<TopicError>> From<E> for Rejection {
    fn from(error: E) -> Rejection {
        Rejection::Topic(error.into())
    }
}

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Rejection {
        Rejection::Other(refusal)
    }
}

impl From<CommitError> for Rejection {
    fn from(error: CommitError) -> Rejection {
        match error {
            CommitError::Failed(JournalError::Create(error)) => error.into(),
            CommitError::Failed(error) => error.into(),
            error => Rejection::Other(error.into()),
        }
    }
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Refusal {
        match rejection {
            Rejection::Topic(error) => error.into(),
            Rejection::Other(refusal) => refusal,
        }
    }
}
