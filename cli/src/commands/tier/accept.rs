//! `thalweg tier accept`.

use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::anyhow;
use serde::Serialize;
use thalweg::Config;
use thalweg_broker::history::{Acceptance, Continued, RecoveryError, heal_metadata};
use thalweg_cluster::node::is_node;
use thalweg_remote::internal::modes::has_object_log;
use thalweg_remote::internal::tier::read_catalog_root;
use thalweg_remote::modes::{ObjectLog, ObjectLogConfig};
use thalweg_remote::store::ObjectStore;
use thalweg_remote::tier::{Held, RecoverError};

use super::owner::{attachment, broker_config, is_program};
use super::store::{FromArgs, explain, runtime};
use crate::global::Global;
use crate::open;
use crate::terminal::ask::Consent;
use crate::terminal::errors::Hint;
use crate::terminal::output::{Out, remark};

const UNCHANGED: &str = "nothing was changed";

/// Arguments of `thalweg tier accept`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Use this when a start is refused because the data directory or the object store is an \
                  older copy, and the newer one is lost. It names the loss, and keeps local topics. For a \
                  cluster's store, stop all nodes and run it on each. A program's directory takes its store \
                  over, even from an owner that still runs."
)]
pub(crate) struct AcceptArgs {
    #[command(flatten)]
    from: FromArgs,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct JsonReport {
    lost: Vec<Held>,
    continued: Vec<Continued>,
}

/// Names the loss, asks for confirmation, and brings the closed directory and the store in line.
pub(super) fn run(global: &Global, args: &AcceptArgs) -> anyhow::Result<ExitCode> {
    let (runtime, store, config) = (runtime()?, args.from.open()?, broker_config(global)?);
    let (data_dir, is_node) = (config.data_dir.clone(), is_node(&config.data_dir));
    let engine = open::open_existing(config.clone())?;
    let root = runtime.block_on(read_catalog_root(&*store)).map_err(explain)?;
    if !is_node && root.owner != engine.log().identity() && runtime.block_on(has_object_log(&*store))? {
        engine.close()?;
        return report(global, &accept_object_log(args, store, config)?);
    } else if is_program(&engine, &data_dir) {
        if root.number == 0 {
            return Err(explain_refusal(RecoverError::Nothing(store.url().to_owned()).into()));
        }
        let attachment = attachment(&data_dir, &args.from.from, store)?;
        attachment.take(&engine, |plan| {
            if plan.is_directory_older() {
                remark(format_args!(
                    "another directory has used the store: what it has not uploaded is lost"
                ));
            }
            confirm(args, plan.lost())
        })?;
        let lost = attachment.take_loss()?;
        engine.close()?;
        return report(global, &JsonReport { lost, continued: Vec::new() });
    }
    heal_metadata(&engine, &data_dir)?;
    let plan = runtime.block_on(Acceptance::plan(&engine, &data_dir, store)).map_err(explain_refusal)?;
    if plan.is_directory_older {
        remark(format_args!("the directory is an older copy: local topics lose the records written since"));
    }
    if plan.is_store_older {
        let modes = if is_node { "hybrid and diskless" } else { "diskless" };
        remark(format_args!("the store is an older copy: {modes} topics lose the records written since"));
    }
    let lost = plan.lost.clone();
    confirm(args, &lost)?;
    let continued = runtime.block_on(plan.apply())?;
    engine.close()?;
    if is_node {
        remark(format_args!("run this on every node, and then start them all with this store.url"));
    }
    report(global, &JsonReport { lost, continued })
}

fn confirm(args: &AcceptArgs, lost: &[Held]) -> anyhow::Result<()> {
    for Held { partition, from, to } in lost {
        remark(format_args!("{partition}: the records from offset {from} until before {to} are lost"));
    }
    args.consent.require("Go on with this directory and this store?", UNCHANGED)
}

fn explain_refusal(error: RecoveryError) -> anyhow::Error {
    match error {
        RecoveryError::Partitions(RecoverError::Tier(error)) => explain(error),
        RecoveryError::Partitions(empty @ RecoverError::Nothing(_)) => {
            anyhow!(empty).context(Hint("to go on with an empty store, run `thalweg tier begin`".to_owned()))
        }
        RecoveryError::State(error) => anyhow!(error),
        other => anyhow!(other),
    }
}

fn accept_object_log(
    args: &AcceptArgs,
    store: Arc<dyn ObjectStore>,
    engine: Config,
) -> anyhow::Result<JsonReport> {
    args.consent.require("Fence the store's log, and give up what the older side lacks?", UNCHANGED)?;
    let mut config = ObjectLogConfig::default();
    (config.data_dir, config.engine) = (Some(engine.data_dir.clone()), engine);
    let ends = ObjectLog::accept(store, config)?.into_iter();
    let continued = ends.map(|(partition, end)| Continued { partition, offset: end.0.cast_signed() });
    Ok(JsonReport { lost: Vec::new(), continued: continued.collect() })
}

fn report(global: &Global, report: &JsonReport) -> anyhow::Result<ExitCode> {
    let mut out = Out::new()?;
    if global.json {
        out.json(report)?;
    } else {
        for Continued { partition, offset } in &report.continued {
            out.line(format_args!("{partition} continues at offset {offset}; any later records are lost"))?;
        }
        out.line("accepted")?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}
