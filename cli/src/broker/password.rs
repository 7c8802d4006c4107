//! Passwords: from a file, the environment or a terminal, never from an argument, which others can see.

use std::io::{self, IsTerminal};
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use thalweg_remote::internal::text_file;

use crate::terminal::errors::WithHint;

/// Where a password may come from: a file, else a variable, else a person.
pub(crate) struct Asked<'a> {
    /// The variable of the environment.
    pub(crate) variable: &'static str,
    /// The password file.
    pub(crate) file: Option<&'a Path>,
    /// Whether a person has to type it twice: a new one that is mistyped is lost.
    pub(crate) twice: bool,
}

impl Asked<'_> {
    /// Whether there is a file or a variable, so that nobody would be asked.
    pub(super) fn is_given(&self) -> bool {
        self.file.is_some() || std::env::var_os(self.variable).is_some()
    }

    /// The password. `question` is what a person is asked.
    pub(crate) fn password(&self, question: &str) -> anyhow::Result<String> {
        let (password, from) = match (self.file, std::env::var(self.variable)) {
            // The path is left out, in case it is the password itself.
            (Some(file), _) => return text_file::password(file).context("cannot read the password file"),
            (None, Ok(password)) => (password, self.variable),
            (None, Err(std::env::VarError::NotUnicode(_))) => bail!("{} is not valid UTF-8", self.variable),
            (None, Err(std::env::VarError::NotPresent)) => (self.ask(question)?, "the prompt"),
        };
        ensure!(!password.is_empty(), "the password from {from} is empty");
        Ok(password)
    }

    fn ask(&self, question: &str) -> anyhow::Result<String> {
        if !io::stdin().is_terminal() {
            return Err(anyhow!("cannot prompt for a password: stdin is not a terminal"))
                .hint(format!("set {}, or give a password file (see --help)", self.variable));
        }
        let password = rpassword::prompt_password(crate::terminal::escape::escaped(question))?;
        if self.twice && rpassword::prompt_password("Repeat the password: ")? != password {
            bail!("the passwords do not match");
        }
        Ok(password)
    }
}
