//! `thalweg log positions`.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use thalweg::detail::NamedPosition;

use crate::global::Global;
use crate::open;
use crate::terminal::output::{Out, remark, table};

/// Arguments of `thalweg log positions`.
#[derive(Debug, clap::Args)]
pub(crate) struct PositionsArgs {
    /// The directory in which the named readers keep their positions
    directory: PathBuf,
}

/// Lists the positions by their readers' names.
pub(crate) fn run(global: &Global, args: &PositionsArgs) -> anyhow::Result<ExitCode> {
    let all = open::view(global, |view| Ok(view.positions(&args.directory)))??;
    let mut out = Out::new()?;
    if global.json {
        all.iter().try_for_each(|position| out.json(position))?;
    } else if all.is_empty() {
        remark(format_args!("{} has no positions", args.directory.display()));
    } else {
        table(&mut out, ["READER", "PARTITION", "OFFSET", "LAG"], &Vec::from_iter(all.iter().map(row)))?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}

fn row(position: &NamedPosition) -> [String; 4] {
    let (partition, lag) = match &position.partition {
        Some(name) => (name.clone(), position.lag.to_string()),
        None => ("(not in this log)".to_owned(), "-".to_owned()),
    };
    [position.reader.escape_debug().to_string(), partition, position.offset.to_string(), lag]
}
