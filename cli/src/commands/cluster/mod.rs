//! `thalweg cluster`: creates, inspects and changes a cluster.

mod affected;
mod certs;
mod dev;
mod directory;
mod elect;
pub(crate) mod local;
mod members;
mod remote;
mod restore;
mod status;

use std::process::ExitCode;

use clap::Subcommand;
pub(crate) use remote::{describe, status as read_status};

use crate::broker::BrokerArgs;
use crate::config::ConfigArgs;
use crate::global::Global;

/// The commands under `thalweg cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Run a local cluster, with its data in the current directory
    Dev(dev::DevArgs),
    /// Make a data directory that is not in use the first node of a cluster, with all its data
    Init(directory::InitArgs),
    /// Add a node that runs with an empty directory, and move partitions to it
    AddNode(members::AddArgs),
    /// Move all partitions off a node, and remove it
    RemoveNode(members::RemoveArgs),
    /// Balance replicas and leaders across the nodes, or change replication factors
    Rebalance(members::RebalanceArgs),
    /// Run a preferred or an unclean leader election
    Elect(elect::ElectArgs),
    /// Show the nodes, their lag, and partitions that need attention
    Status(BrokerArgs),
    /// Write the certificates for mutual TLS between nodes
    Certs(certs::CertsArgs),
    /// Make an empty data directory the first node of a cluster, from the backups of its nodes
    Restore(restore::RestoreArgs),
    /// Rebuild a lost quorum from the metadata log of a node that is not running
    RecoverQuorum {
        /// Also restore a topic that an earlier rebuild has made this node set aside; can be repeated
        #[arg(long, value_name = "NAME")]
        restore_topic: Vec<String>,
        #[command(flatten)]
        config: ConfigArgs,
        #[command(flatten)]
        consent: crate::terminal::ask::Consent,
    },
    /// Delete now what the nodes have set aside since the quorum was rebuilt
    DiscardSetAside {
        #[command(flatten)]
        broker: BrokerArgs,
        #[command(flatten)]
        consent: crate::terminal::ask::Consent,
    },
}

impl ClusterCommand {
    pub(crate) fn run(&self, global: &Global) -> anyhow::Result<ExitCode> {
        match self {
            ClusterCommand::Dev(args) => dev::run(global, args),
            ClusterCommand::Init(args) => directory::init(global, args),
            ClusterCommand::AddNode(args) => members::add(global, args),
            ClusterCommand::RemoveNode(args) => members::remove(global, args),
            ClusterCommand::Rebalance(args) => members::rebalance(global, args),
            ClusterCommand::Elect(args) => elect::run(global, args),
            ClusterCommand::Status(broker) => status::run(global, broker),
            ClusterCommand::Certs(args) => certs::run(args),
            ClusterCommand::Restore(args) => restore::run(global, args),
            ClusterCommand::RecoverQuorum { restore_topic, config, consent } => {
                directory::recover_quorum(global, config, restore_topic, consent)
            }
            ClusterCommand::DiscardSetAside { broker, consent } => {
                members::discard_set_aside(broker, consent)
            }
        }?;
        Ok(ExitCode::SUCCESS)
    }
}
