//! `thalweg cluster restore`: makes the first node of a cluster from the backups of all nodes.

use std::path::PathBuf;

use anyhow::Context;
use thalweg::config::AUTO;
use thalweg_broker::cluster::{ClusterError, NodeBackup, RestoreError, RestoreOptions, restore};

use super::directory::InitArgs;
use crate::commands::recover::require_new;
use crate::commands::tier::runtime;
use crate::config::engine::use_small_cache;
use crate::global::Global;
use crate::open;
use crate::terminal::ask::Consent;
use crate::terminal::output::{print_result, remark, warn};
use crate::terminal::progress::{Progress, ProgressKind, Unit};

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The nodes' parts of one backup, such as backups/monday/node-*, or copies of their data directories
    #[arg(required = true, value_name = "DIR")]
    backups: Vec<PathBuf>,
    /// Make a cluster with a new id, which can run beside the original; it needs a store of its own
    #[arg(long)]
    new_cluster: bool,
    /// Go on although the backups have no in-sync replica of some partitions
    #[arg(long)]
    allow_loss: bool,
    /// How to show progress
    #[arg(long, value_enum, default_value_t)]
    progress: ProgressKind,
    #[command(flatten)]
    node: InitArgs,
    #[command(flatten)]
    consent: Consent,
}

pub(super) fn run(global: &Global, args: &RestoreArgs) -> anyhow::Result<()> {
    let mut config = args.node.load(global)?;
    use_small_cache(&mut config.engine);
    let config = &config;
    let member = args.node.member(config)?;
    let (dir, node) = (config.engine.data_dir.display(), config.node_id);
    require_new(&config.engine.data_dir)?;
    let (mut engines, mut backups) = (Vec::new(), Vec::new());
    for path in &args.backups {
        let mut settings = config.engine.clone().with_data_dir(path).with_shards(None);
        // The configured sizes are for the new directory. All backups are open at once, and are read once.
        (settings.wal.file_bytes, settings.cache.bytes) = (AUTO, settings.cache_bytes_min());
        (settings.prefault_cache, settings.prepare_log) = (false, false);
        let engine = open::open_read_only(settings)
            .with_context(|| format!("cannot open {} as one node's backup", path.display()))?;
        backups.push(NodeBackup::new(path, &engine)?);
        engines.push(engine);
    }
    if config.store.url.is_some() && !args.new_cluster {
        let question = "Take over store.url? The nodes' present directories cannot start on it afterwards.";
        args.consent.require(question, "the cluster was not restored")?;
    } else if config.store.url.is_some() && backups.iter().all(|it| it.store_url().is_none()) {
        let question = "Take over store.url? The copies name no store, and it must not be the original's.";
        args.consent.require(question, "the cluster was not restored")?;
    }
    let mut options = RestoreOptions::default();
    (options.is_new_cluster, options.allows_loss) = (args.new_cluster, args.allow_loss);
    let mut progress = Progress::start(args.progress, Unit::Partitions, Some(0));
    let restoring = restore(config, member, &backups, options, |done, all| {
        progress.set_total(all);
        progress.show(done, || format!("{done} of {all} partitions"));
    });
    let restored = match runtime()?.block_on(restoring) {
        Err(refused @ ClusterError::Restore(RestoreError::Refused(_))) => return Err(refused.into()),
        result => {
            result.with_context(|| format!("{dir} is incomplete: empty it and run the command again"))?
        }
    };
    progress.finish(|| format!("{} partitions restored", restored.partitions));
    restored.skipped.iter().chain(&restored.losses).for_each(|note| warn(format_args!("{note}")));
    let text = format!(
        "restored {} partitions and aborted {} open transactions; {dir} is now node {node} of cluster {}",
        restored.partitions, restored.aborted_transactions, restored.cluster_id
    );
    print_result(global, &restored, text)?;
    remark(format_args!("start this node, and the others with empty directories"));
    Ok(())
}
