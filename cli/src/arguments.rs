//! Parsing of the command line, with the rules that hold for every flag of every command.

use std::any::TypeId;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::error::ContextValue;
use clap::{Arg, Command, Parser};
use thalweg_remote::internal::redact;

use crate::terminal::output::remark;
use crate::values::path;

/// Parses the command line, or prints what is wrong with it and exits.
pub(crate) fn parse<T: Parser>() -> T {
    let mut command = with_shared_rules(T::command());
    let mut matches = command.try_get_matches_from_mut(std::env::args_os()).unwrap_or_else(|it| exit(it));
    T::from_arg_matches_mut(&mut matches).unwrap_or_else(|error| exit(error.format(&mut command)))
}

/// A usage error repeats the argument, which may be a URL with a key, or an address with a password.
fn exit(error: clap::Error) -> ! {
    let (message, code) = (error.to_string(), error.exit_code());
    let mut redacted = message.clone();
    for (_, value) in error.context() {
        if let ContextValue::String(argument) = value
            && let Some(login) = login_in(argument)
        {
            redacted = redacted.replace(&format!("{login}@"), "***@");
        }
    }
    let redacted = redact::text(&redacted);
    if code == 0 || redacted == message {
        error.exit();
    }
    redacted.lines().for_each(|line| remark(format_args!("{line}")));
    std::process::exit(code)
}

/// The part `user:password` of `[scheme://]user:password@host`. A password may have any character.
fn login_in(argument: &str) -> Option<&str> {
    let (before, _) = argument.rsplit_once('@')?;
    let url = before.split_once("://").filter(|(scheme, _)| !scheme.contains(':'));
    Some(url.map_or(before, |(_, rest)| rest)).filter(|login| login.contains(':'))
}

/// Applied to the whole tree, so that a new flag cannot miss them.
fn with_shared_rules(command: Command) -> Command {
    let rules = |arg: Arg| {
        let (value, names) = (arg.get_value_parser().type_id(), arg.get_value_names().unwrap_or_default());
        if value == TypeId::of::<PathBuf>() {
            arg.value_parser(PathBufValueParser::new().try_map(path::expand))
        } else if value == TypeId::of::<String>() && names.iter().any(|name| name == "URL") {
            arg.value_parser(path::expand_url)
        } else if arg.get_action().takes_values() && !arg.get_possible_values().is_empty() {
            arg.ignore_case(true)
        } else {
            arg
        }
    };
    command.mut_args(rules).mut_subcommands(with_shared_rules)
}
