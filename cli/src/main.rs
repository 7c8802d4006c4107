//! `thalweg`: the one binary. Partitions from a shell, and the tools that look at a closed data
//! directory.

#![forbid(unsafe_code)]

mod acl;
mod arguments;
mod ask;
mod bench;
mod broker;
mod config;
mod doctor;
mod dump;
mod errors;
mod escape;
mod group;
mod interrupt;
mod log;
mod logging;
mod meta;
mod open;
mod output;
mod probe;
mod progress;
mod ratio;
mod recover;
mod repair;
mod serve;
mod shell;
mod soak;
mod text_file;
mod tier;
mod times;
mod topic;
mod user;
mod values;
mod verify;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use thalweg_io::allocations::OnDemand;

/// A durable log engine for Linux: records are acknowledged when they would survive a power cut.
#[derive(Debug, Parser)]
#[command(name = "thalweg", version, max_term_width = 100, subcommand_required = true)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

/// What every command can be told.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Global {
    /// The data directory [default: `data_dir` of the configuration, or ./thalweg-data]
    #[arg(long, global = true, value_name = "DIR", env = "THALWEG_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// A TOML file with the engine's settings; a key it does not know is refused
    #[arg(long, global = true, value_name = "FILE", env = "THALWEG_CONFIG")]
    config: Option<PathBuf>,
    /// Answer in JSON: one object, or one object per line for lists
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Serve Kafka clients
    Serve(serve::ServeArgs),
    /// Partitions: make, fill, read, trim and delete them
    Log {
        #[command(subcommand)]
        command: log::LogCommand,
    },
    /// Topics of a running broker: make, show, change and delete them
    Topic {
        #[command(flatten)]
        broker: broker::BrokerArgs,
        #[command(subcommand)]
        command: topic::TopicCommand,
    },
    /// Consumer groups of a running broker, and how far they have read
    Group {
        #[command(flatten)]
        broker: broker::BrokerArgs,
        #[command(subcommand)]
        command: group::GroupCommand,
    },
    /// Who can log in to a running broker with a password
    User {
        #[command(flatten)]
        broker: broker::BrokerArgs,
        #[command(subcommand)]
        command: user::UserCommand,
    },
    /// Who may do what on a running broker
    Acl {
        #[command(flatten)]
        broker: broker::BrokerArgs,
        #[command(subcommand)]
        command: acl::AclCommand,
    },
    /// The broker's settings, and where each is from
    Config {
        #[command(subcommand)]
        command: config::ConfigCommand,
    },
    /// Measure what an append, a read and a restart cost here, against the device
    Bench(bench::BenchArgs),
    /// Append, read, trim, compact and restart for a long time, checking every record
    Soak(soak::SoakArgs),
    /// What several processes know of the log: who writes what, how far subscriptions are
    Meta {
        #[command(subcommand)]
        command: meta::MetaCommand,
    },
    /// The history of a log in an object store: what is there, whether it is whole, and clearing up
    Tier {
        #[command(subcommand)]
        command: tier::TierCommand,
    },
    /// Make a new data directory from the history that a lost one has in an object store
    Recover(recover::RecoverArgs),
    /// Show what is in the files of a closed data directory
    Dump(dump::DumpArgs),
    /// Check every checksum and invariant of a closed data directory, changing nothing
    Verify(verify::VerifyArgs),
    /// Make a damaged data directory open again, saving what can be read
    Repair(repair::RepairArgs),
    /// Measure how a directory's device makes writes durable, and keep what is best there
    Probe(probe::ProbeArgs),
    /// Say what this host should be set to for a log, what that is worth, and set it
    Doctor(doctor::DoctorArgs),
    /// Print a completion script for a shell
    #[command(hide = true)]
    Completions(shell::CompletionsArgs),
    /// Print the manual page, or write those of all commands into a directory
    #[command(hide = true)]
    Man(shell::ManArgs),
}

/// Plain `malloc`. Only `bench` swaps counting functions in, for the moments in which it measures.
#[global_allocator]
static ALLOCATOR: OnDemand = OnDemand::ALLOCATOR;

fn main() -> ExitCode {
    let Cli { global, command } = arguments::parse();
    logging::start();
    config::warn_of_mistyped_variables();
    let failure = if could_not_run_is_2(&command) { 2 } else { 1 };
    let done = match command {
        Command::Serve(args) => serve::run(&global, &args),
        Command::Log { command } => command.run(&global),
        Command::Topic { broker, command } => command.run(&global, &broker),
        Command::Group { broker, command } => command.run(&global, &broker),
        Command::User { broker, command } => command.run(&global, &broker),
        Command::Acl { broker, command } => command.run(&global, &broker),
        Command::Config { command } => command.run(&global),
        Command::Bench(args) => bench::run(&global, &args),
        Command::Soak(args) => soak::run(&global, &args),
        Command::Meta { command } => command.run(&global),
        Command::Tier { command } => command.run(&global),
        Command::Recover(args) => recover::run(&global, &args),
        Command::Dump(args) => dump::run(&global, &args),
        Command::Verify(args) => verify::run(&global, &args),
        Command::Repair(args) => repair::run(&global, &args),
        Command::Probe(args) => probe::run(&global, &args),
        Command::Doctor(args) => doctor::run(&global, &args),
        Command::Completions(args) => shell::completions(&args),
        Command::Man(args) => shell::man(&args),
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

/// These answer 1 for damage or a regression, so their own failure needs another code.
fn could_not_run_is_2(command: &Command) -> bool {
    use Command::{Bench, Doctor, Repair, Soak, Tier, Verify};
    let verifies = matches!(command, Tier { command: tier::TierCommand::Verify(_) });
    verifies || matches!(command, Verify(_) | Repair(_) | Bench(_) | Soak(_) | Doctor(_))
}
