//! Asking before something is lost.

use std::io::{self, IsTerminal, Write};

use anyhow::anyhow;

use crate::terminal::errors::WithHint;
use crate::terminal::escape::escaped;

/// The `--yes` flag of a destructive command.
#[derive(Debug, clap::Args)]
pub(crate) struct Consent {
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
}

impl Consent {
    /// Succeeds if `--yes` was given or the user confirms `question`.
    ///
    /// # Errors
    /// `otherwise`, which says what was left unchanged; or there is no terminal to ask on.
    pub(crate) fn require(&self, question: &str, otherwise: &str) -> anyhow::Result<()> {
        if self.yes || confirm(question)? { Ok(()) } else { Err(anyhow!("{otherwise}")) }
    }
}

/// Asks a question on the terminal; anything but yes is no, and silence is not consent.
fn confirm(question: &str) -> anyhow::Result<bool> {
    if !io::stdin().is_terminal() {
        return Err(anyhow!("{question} Cannot ask for confirmation: stdin is not a terminal"))
            .hint("add --yes to proceed without confirmation");
    }
    let mut stderr = io::stderr().lock();
    write!(stderr, "{} [y/N] ", escaped(question))?;
    stderr.flush()?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}
