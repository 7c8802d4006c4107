//! A shard inside a tokio-uring runtime.

use std::future::Future;
use std::time::Duration;

use thalweg::detail::RecoveryReport;
use thalweg::{Config, Log, OpenError, OwnedShard};
use thalweg_io::{CommitStrategy, TokioUringBackend, boot};

use super::Directory;
use super::executor::ExecutorBackend;
use crate::Host;

/// A shard that shares a runtime's thread.
pub struct TokioUring {
    directory: Directory,
    config: Config,
    shard: Option<OwnedShard>,
}

impl TokioUring {
    /// In a directory of its own.
    #[must_use]
    pub fn new(mut config: Config) -> TokioUring {
        let directory = Directory::new();
        config.data_dir = directory.path();
        TokioUring { directory, config, shard: None }
    }
}

impl Host for TokioUring {
    fn config(&mut self) -> &mut Config {
        &mut self.config
    }

    async fn try_open(&mut self) -> Result<(), OpenError> {
        let root = self.config.data_dir.clone();
        let io = |source| OpenError::Io { path: root.clone(), source };
        boot::create_data_dir(&root).map_err(io)?;
        let backend = TokioUringBackend::open(&root, CommitStrategy::Dsync).map_err(io)?;
        let backend = ExecutorBackend::TokioUring(Box::new(backend));
        self.shard = Some(OwnedShard::open_within(backend, self.config.clone()).await?);
        Ok(())
    }

    fn log(&self) -> Log {
        self.shard.as_ref().expect("the log is open").log().clone()
    }

    fn reports(&self) -> Vec<RecoveryReport> {
        self.shard.iter().map(|shard| shard.recovery().clone()).collect()
    }

    async fn drive<F: Future>(&mut self, future: F) -> F::Output {
        self.shard.as_mut().expect("the log is open").drive(future).await
    }

    async fn pause(&mut self, ms: u64) {
        self.drive(tokio::time::sleep(Duration::from_millis(ms))).await;
    }

    async fn close(&mut self) {
        if let Some(shard) = self.shard.take() {
            shard.close_within().await.unwrap();
        }
    }

    async fn crash(&mut self) {
        self.shard = None;
    }

    fn files(&self) -> Vec<(String, u64)> {
        self.directory.files()
    }
}
