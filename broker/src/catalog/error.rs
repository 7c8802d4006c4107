//! Why a change of a topic has failed, and what clients are told.

use kafka_protocol::ResponseError;
use thalweg::ControlError;

use crate::errors;
use crate::metadata::JournalError;
use crate::refusal::Refusal;
use crate::settings::SettingsError;

/// [`TopicError`] can't gain a variant for this timeout.
pub(super) const STORE_IS_SILENT: &str =
    "the object store does not respond; the topic exists, and is available when it does";

/// Why a topic was not made, changed or deleted.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TopicError {
    /// There is one of this name.
    #[error("topic {0:?} already exists")]
    Exists(String),
    /// There is none of this name.
    #[error("topic {0:?} does not exist")]
    Unknown(String),
    /// The name breaks a rule.
    #[error("{0}")]
    BadName(String),
    /// So many partitions can't be.
    #[error("topic {topic:?} cannot have {wanted} partitions: the count {rule}")]
    BadCount {
        /// The topic.
        topic: String,
        /// What was asked for.
        wanted: i32,
        /// What it must be.
        rule: String,
    },
    /// It has records in an object store, and none is set.
    #[error("topic {0:?} is in an object store (remote.storage.enable, storage.mode): set store.url to it")]
    NoStore(String),
    /// A setting was refused.
    #[error(transparent)]
    BadSetting(#[from] SettingsError),
    /// The engine refused.
    #[error(transparent)]
    Engine(#[from] ControlError),
    /// The change could not be made durable.
    #[error(transparent)]
    Journal(#[from] JournalError),
}

impl TopicError {
    /// What a client is told.
    #[must_use]
    pub fn code(&self) -> ResponseError {
        match self {
            TopicError::Exists(_) => ResponseError::TopicAlreadyExists,
            TopicError::Unknown(_) => ResponseError::UnknownTopicOrPartition,
            TopicError::BadName(_) => ResponseError::InvalidTopicException,
            TopicError::BadCount { .. } => ResponseError::InvalidPartitions,
            TopicError::BadSetting(error) if error.rule == STORE_IS_SILENT => ResponseError::RequestTimedOut,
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
