//! Why a broker did not start or stop cleanly.

use thalweg::OpenError;

use crate::catalog::TopicError;
use crate::config::ConfigError;
use crate::metadata::JournalError;
use crate::security::SecurityError;
use crate::server::ListenError;
use crate::tiering::HistoryError;

/// Why a broker did not start, or did not end well.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    /// A setting that can't work.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The engine did not open.
    #[error(transparent)]
    Engine(#[from] OpenError),
    /// The metadata log can't be read or written.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// Tiered storage did not start.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// Topics could not be brought in order.
    #[error(transparent)]
    Topics(#[from] TopicError),
    /// Users and access lists can't be had.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// An address can't be had.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The engine had stopped before it was closed.
    #[error("the log has failed: {0}")]
    Close(#[from] thalweg::AppendError),
}
