//! Resolves the commit settings against the host when a directory is opened.

use thalweg_io::{CommitStrategy, pin, strategy_in};

use crate::config::{CommitSetting, Config};

/// How an open engine commits, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommitChoice {
    /// How a group is made durable.
    pub strategy: CommitStrategy,
    /// Whether shards may poll for completions before they sleep, for `threads.poll_us`.
    pub polls: bool,
    /// The reason for the choice, in a sentence.
    pub why: String,
}

impl CommitChoice {
    /// The choice for `config.data_dir`, which has `shards` shards.
    pub(crate) fn new(config: &Config, shards: u16) -> CommitChoice {
        let (wanted, why) = match config.commit.strategy {
            CommitSetting::Auto => (CommitStrategy::Dsync, "the default"),
            CommitSetting::Dsync => (CommitStrategy::Dsync, "set by commit.strategy"),
            CommitSetting::WriteThenSync => (CommitStrategy::WriteThenSync, "set by commit.strategy"),
        };
        // The backend falls back by itself, so this only reports it. A directory that cannot be opened fails
        // when the shards open it.
        let strategy = strategy_in(&config.data_dir, wanted).unwrap_or(wanted);
        let mut why = why.to_owned();
        if strategy != wanted {
            why += &format!("; {wanted} is not known to be durable on this file system");
        }
        // If each shard and one caller per shard polled, they would use up such a quota and be throttled.
        let tight_quota = pin::quota_cores().filter(|cores| *cores <= 2 * usize::from(shards));
        if let Some(cores) = tight_quota {
            why += &format!("; no polling under a CPU quota of fewer than {} cores", cores + 1);
        }
        let polls = tight_quota.is_none();
        tracing::info!(%strategy, polls, why, "commit strategy chosen");
        CommitChoice { strategy, polls, why }
    }

    /// For a log that commits nothing to a device.
    pub(crate) fn unused(why: &str, polls: bool) -> CommitChoice {
        CommitChoice { strategy: CommitStrategy::Dsync, polls, why: why.to_owned() }
    }
}
