//! `thalweg`: the one binary. It parses the command line and runs one of the `commands`.

#![forbid(unsafe_code)]

mod arguments;
mod broker;
mod commands;
mod config;
mod global;
mod open;
mod ratio;
mod records;
mod terminal;
mod values;

use std::process::ExitCode;
use std::sync::LazyLock;

use clap::{CommandFactory, Parser, Subcommand};
use thalweg_io::allocations::Counted;

use crate::commands::{
    acl, backup, bench, cluster, doctor, dump, group, log, meta, probe, quota, recover, repair, restore,
    serve, shell, soak, tier, topic, txn, user, verify,
};
use crate::global::Global;
use crate::terminal::{errors, logging, output};

static VERSION: LazyLock<String> = LazyLock::new(|| match thalweg_bench::machine::COMMIT {
    "" => env!("CARGO_PKG_VERSION").to_owned(),
    commit => format!("{} ({commit})", env!("CARGO_PKG_VERSION")),
});

/// A durable log engine and Kafka-compatible broker. Records are acknowledged once they would survive a power
/// failure.
#[derive(Debug, Parser)]
#[command(name = "thalweg", version = VERSION.as_str(), max_term_width = 100, subcommand_required = true)]
#[command(mut_subcommands = broker::yield_key_flag)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the broker for Kafka clients
    Serve(serve::ServeArgs),
    /// Create, append to, read, trim and delete partitions in a data directory, without a broker
    Log {
        #[command(subcommand)]
        command: log::LogCommand,
    },
    /// Manage the topics of a running broker, and produce and consume their records
    Topic {
        #[command(flatten)]
        broker: broker::BrokerArgs,
        #[command(subcommand)]
        command: topic::TopicCommand,
    },
    /// Manage the consumer groups of a running broker and their offsets
    Group {
        #[command(flatten)]
        broker: broker::BrokerArgs,
        #[command(subcommand)]
        command: group::GroupCommand,
    },
    /// Inspect and abort the transactions of a running broker
    Txn {
        #[command(flatten)]
        broker: broker::BrokerArgs,
        #[command(subcommand)]
        command: txn::TxnCommand,
    },
    /// Manage the SASL users of a running broker
    User {
        #[command(flatten)]
        broker: broker::BrokerArgs,
        #[command(subcommand)]
        command: user::UserCommand,
    },
    /// Manage the access control lists (ACLs) of a running broker
    Acl {
        #[command(flatten)]
        broker: broker::BrokerArgs,
        #[command(subcommand)]
        command: acl::AclCommand,
    },
    /// Manage the produce and fetch quotas of a running broker
    Quota {
        #[command(flatten)]
        broker: broker::BrokerArgs,
        #[command(subcommand)]
        command: quota::QuotaCommand,
    },
    /// Create, inspect and change a cluster of brokers
    Cluster {
        #[command(subcommand)]
        command: cluster::ClusterCommand,
    },
    /// Show the broker's settings and the source of each
    Config {
        #[command(subcommand)]
        command: commands::config::ConfigCommand,
    },
    /// Benchmark appends, reads and restarts, and compare them with the raw device
    Bench(bench::BenchArgs),
    /// Run a soak test: append, read, trim, compact and restart, and check every record
    Soak(soak::SoakArgs),
    /// Inspect a cluster's metadata log, or a log's subscriptions and upload leases
    Meta {
        #[command(subcommand)]
        command: meta::MetaCommand,
    },
    /// Inspect, verify and maintain a log's tiered storage in an object store
    Tier {
        #[command(subcommand)]
        command: tier::TierCommand,
    },
    /// Back up a running broker, or every node of a cluster, on their own hosts
    Backup(backup::BackupArgs),
    /// Verify a backup, and copy it to an empty data directory; a cluster has `cluster restore`
    Restore(restore::RestoreArgs),
    /// Rebuild a lost data directory from its tiered storage in an object store
    Recover(recover::RecoverArgs),
    /// Print the contents of the files in a data directory that is not in use
    Dump(dump::DumpArgs),
    /// Check every checksum and invariant of a data directory that is not in use; changes nothing
    Verify(verify::VerifyArgs),
    /// Repair a corrupt data directory, keeping every record that can be read
    Repair(repair::RepairArgs),
    /// Measure the latency and throughput of commits on a directory's device
    Probe(probe::ProbeArgs),
    /// Check this host's settings for running a log, explain their impact, and fix them
    Doctor(doctor::DoctorArgs),
    /// Print a completion script for a shell
    #[command(hide = true)]
    Completions(shell::CompletionsArgs),
    /// Print the manual page, or write the pages of all commands to a directory
    #[command(hide = true)]
    Man(shell::ManArgs),
}

/// The system's allocator. It counts only while `bench append` measures the allocations of a record.
#[global_allocator]
static ALLOCATOR: Counted = Counted;

fn main() -> ExitCode {
    let Cli { global, command } = arguments::parse();
    logging::start(wants_tuning_advice(&command));
    config::warn_of_mistyped_variables();
    let failure = if could_not_run_is_2(&command) { 2 } else { 1 };
    let done = match command {
        Command::Serve(args) => serve::run(&global, &args),
        Command::Log { command } => command.run(&global),
        Command::Topic { broker, command } => command.run(&global, &broker),
        Command::Group { broker, command } => command.run(&global, &broker),
        Command::Txn { broker, command } => command.run(&global, &broker),
        Command::User { broker, command } => command.run(&global, &broker),
        Command::Acl { broker, command } => command.run(&global, &broker),
        Command::Quota { broker, command } => command.run(&global, &broker),
        Command::Cluster { command } => command.run(&global),
        Command::Config { command } => command.run(&global),
        Command::Bench(args) => bench::run(&global, &args),
        Command::Soak(args) => soak::run(&global, &args),
        Command::Meta { command } => command.run(&global),
        Command::Tier { command } => command.run(&global),
        Command::Backup(args) => backup::run(&global, &args),
        Command::Restore(args) => restore::run(&global, &args),
        Command::Recover(args) => recover::run(&global, &args),
        Command::Dump(args) => dump::run(&global, &args),
        Command::Verify(args) => verify::run(&global, &args),
        Command::Repair(args) => repair::run(&global, &args),
        Command::Probe(args) => probe::run(&global, &args),
        Command::Doctor(args) => doctor::run(&global, &args),
        Command::Completions(args) => shell::completions(Cli::command(), &args),
        Command::Man(args) => shell::man(Cli::command(), &args),
    };
    match done {
        Ok(code) => code,
        Err(error) if output::is_reader_gone(&error) => ExitCode::SUCCESS,
        Err(error) => {
            errors::report(&error);
            ExitCode::from(failure)
        }
    }
}

/// These commands serve or measure, so a limit that only costs speed is worth a warning.
fn wants_tuning_advice(command: &Command) -> bool {
    matches!(command, Command::Serve(_) | Command::Bench(_) | Command::Soak(_) | Command::Probe(_))
}

/// These commands exit with 1 for corruption or a regression, so their own failure needs another code.
fn could_not_run_is_2(command: &Command) -> bool {
    use Command::{Bench, Doctor, Repair, Soak, Tier, Verify};
    let verifies = matches!(command, Tier { command: tier::TierCommand::Verify(_) });
    verifies || matches!(command, Verify(_) | Repair(_) | Bench(_) | Soak(_) | Doctor(_))
}
