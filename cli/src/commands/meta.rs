//! `thalweg meta`: prints a cluster's metadata log, or a log's subscriptions and upload leases.

use std::io::Write;
use std::process::ExitCode;

use clap::Subcommand;
use serde::Serialize;
use thalweg_remote::internal::leases::{self, Entry, Listing};

use crate::global::Global;
use crate::open;
use crate::terminal::output::{Out, Text, remark, table};

/// The commands under `thalweg meta`.
#[derive(Debug, Subcommand)]
pub(crate) enum MetaCommand {
    /// Show every key with its value
    ///
    /// With --live, or on the directory of a stopped cluster node, this prints the cluster's metadata log.
    /// Otherwise it prints the cursors of subscriptions, and the leases and progress of uploads.
    Dump(DumpArgs),
}

/// Arguments of `thalweg meta dump`.
#[derive(Debug, clap::Args)]
pub(crate) struct DumpArgs {
    /// Read from etcd instead of the data directory; repeat for each member
    #[cfg(feature = "etcd")]
    #[arg(long, value_name = "URL")]
    etcd: Vec<String>,
    /// Read the metadata log of a running cluster from --broker
    #[arg(long)]
    live: bool,
    #[command(flatten)]
    broker: crate::broker::BrokerArgs,
}

impl MetaCommand {
    pub(crate) fn run(&self, global: &Global) -> anyhow::Result<ExitCode> {
        let MetaCommand::Dump(args) = self;
        let mut out = Out::new()?;
        if let Some(pairs) = args.of_cluster(global)? {
            for (key, value) in pairs {
                match global.json {
                    true => out.json(&serde_json::json!({ "key": key, "value": value }))?,
                    false => out.line(format_args!("{key}  {value}"))?,
                }
            }
            out.flush()?;
            return Ok(ExitCode::SUCCESS);
        }
        let found = args.find(global)?;
        if global.json {
            found.entries.iter().try_for_each(|entry| out.json(&JsonEntry::from(entry)))?;
        } else if found.entries.is_empty() {
            remark(format_args!("no metadata yet"));
        } else {
            let rows: Vec<_> = found.entries.iter().map(row).collect();
            table(&mut out, ["KEY", "REVISION", "LEASE", "VALUE"], &rows)?;
        }
        out.flush()?;
        Ok(ExitCode::SUCCESS)
    }
}

impl DumpArgs {
    /// The metadata log, if the command is about a cluster.
    fn of_cluster(&self, global: &Global) -> anyhow::Result<Option<Vec<(String, String)>>> {
        if self.live {
            return self
                .broker
                .run(async |cluster| crate::commands::cluster::describe(cluster, "metadata").await)
                .map(Some);
        }
        let config = open::config(global)?;
        if !thalweg_cluster::node::is_node(&config.data_dir) {
            return Ok(None);
        }
        let engine = open::open_read_only(config)?;
        Ok(Some(thalweg_broker::cluster::read_metadata(&engine)?))
    }

    #[cfg(feature = "etcd")]
    fn find(&self, global: &Global) -> anyhow::Result<Listing> {
        if self.etcd.is_empty() {
            return in_directory(global);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let etcd = leases::Etcd::connect_with(&self.etcd, &leases::EtcdOptions::from_env()).await?;
            Ok(leases::Metadata::list(&etcd, leases::keys::ROOT).await?)
        })
    }

    #[cfg(not(feature = "etcd"))]
    fn find(&self, global: &Global) -> anyhow::Result<Listing> {
        in_directory(global)
    }
}

fn in_directory(global: &Global) -> anyhow::Result<Listing> {
    let engine = open::open_read_only(open::config(global)?)?;
    let found = leases::read(&engine)?;
    engine.close()?;
    Ok(found)
}

#[derive(Serialize)]
struct JsonEntry<'a> {
    key: &'a str,
    revision: u64,
    lease: Option<String>,
    value: Text<'a>,
}

impl<'a> From<&'a Entry> for JsonEntry<'a> {
    fn from(entry: &'a Entry) -> JsonEntry<'a> {
        JsonEntry {
            key: &entry.key,
            revision: entry.revision.0,
            lease: lease(entry),
            value: entry.value.as_ref().into(),
        }
    }
}

fn row(entry: &Entry) -> [String; 4] {
    [
        entry.key.clone(),
        entry.revision.0.to_string(),
        lease(entry).unwrap_or_else(|| "-".to_owned()),
        entry.value.escape_ascii().to_string().replace("\\\"", "\""),
    ]
}

/// A lease's number as it stands in keys.
fn lease(entry: &Entry) -> Option<String> {
    entry.lease.map(|lease| format!("{:x}", lease.0))
}
