//! Gives the commands that write a log its object store.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, anyhow};
use thalweg::internal::{EXIT_TIMEOUT, LogExt, store_url};
use thalweg::{AppendError, Engine};
use thalweg_remote::internal::tiered::absolute_url;
use thalweg_remote::tier::TierConfig;

use crate::terminal::errors::WithHint;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::remark;

/// How often a close looks for a signal.
const SIGNAL_CHECK: Duration = Duration::from_millis(50);

/// The flag that names the store.
#[derive(Debug, clap::Args)]
pub(super) struct StoreArgs {
    /// The object store of tiered partitions: a directory, s3://bucket/prefix, gs://bucket/prefix or
    /// azblob://container/prefix [default: the one that the data directory has recorded]
    #[arg(long, value_name = "URL")]
    pub store: Option<String>,
}

impl StoreArgs {
    /// Starts tiered storage, if the flag or the data directory names a store.
    pub(super) fn attach(&self, mut engine: Engine) -> anyhow::Result<Engine> {
        if engine.is_guest() {
            let recorded = engine.data_dir().map(store_url).transpose()?.flatten();
            let given = self.store.as_deref().map(absolute_url).transpose()?;
            anyhow::ensure!(
                given.is_none() || given == recorded,
                "the program that has the log open uses another store"
            );
            return Ok(engine);
        }
        match &self.store {
            Some(url) => thalweg_remote::attach(&mut engine, url, TierConfig::default()),
            None => thalweg_remote::attach_recorded(&mut engine, TierConfig::default()).map(drop),
        }
        .context("cannot use the object store")?;
        Ok(engine)
    }
}

/// Refuses to make a partition tiered in a log without a store, where it would fill the disk.
pub(super) fn require(engine: &Engine) -> anyhow::Result<()> {
    match thalweg_remote::status(engine) {
        Some(_) => Ok(()),
        None if engine.is_guest_with_store() => Ok(()),
        None => Err(anyhow!("a tiered partition needs an object store")).hint("add --store URL"),
    }
}

/// Closes the log. A failed upload is only a warning: the change is durable, and must not be repeated.
pub(super) fn close(engine: Engine) -> Result<(), AppendError> {
    match engine.close() {
        Err(error @ AppendError::NotUploaded(_)) => {
            remark(format_args!("warning: {error}"));
            Ok(())
        }
        closed => closed,
    }
}

/// As [`close`], for a command that handles signals. One leaves it a few seconds, whenever it comes.
pub(super) fn close_until(engine: Engine, interrupt: &Interrupt) -> Result<(), AppendError> {
    let log = engine.log().clone();
    let (closing, closed) = mpsc::channel::<()>();
    let watch = move || {
        while !interrupt.is_set() {
            if closed.recv_timeout(SIGNAL_CHECK) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
        log.limit_close(EXIT_TIMEOUT);
    };
    std::thread::scope(|scope| {
        let _closing = closing;
        // Without the thread, a second signal still ends the command.
        drop(std::thread::Builder::new().spawn_scoped(scope, watch));
        close(engine)
    })
}
