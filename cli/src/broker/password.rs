//! Passwords: from a file, the environment or a terminal, never from an argument, which others can see.

use std::io::{self, IsTerminal};
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};

use crate::errors::WithHint;
use crate::text_file;

/// Where a password may come from: a file, else a variable, else a person.
pub(crate) struct Asked<'a> {
    /// The variable of the environment.
    pub(crate) variable: &'static str,
    /// The file; a line end behind the password is none of it.
    pub(crate) file: Option<&'a Path>,
    /// Whether a person has to type it twice: a new one that is mistyped is lost.
    pub(crate) twice: bool,
}

impl Asked<'_> {
    /// The password. `question` is what a person is asked.
    pub(crate) fn password(&self, question: &str) -> anyhow::Result<String> {
        let (password, from) = match (self.file, std::env::var(self.variable)) {
            (Some(file), _) => {
                let name = file.display().to_string();
                // A name that cannot be opened may be the password itself.
                let read = text_file::read(file).context("cannot read the password file")?;
                ensure!(!read.is_lossy, "{name} is not valid UTF-8 or UTF-16");
                (read.text.trim_end_matches('\n').to_owned(), name)
            }
            (None, Ok(password)) => (password, self.variable.to_owned()),
            (None, Err(std::env::VarError::NotUnicode(_))) => bail!("{} is not valid UTF-8", self.variable),
            (None, Err(std::env::VarError::NotPresent)) => (self.ask(question)?, "the prompt".to_owned()),
        };
        ensure!(!password.is_empty(), "the password from {from} is empty");
        Ok(password)
    }

    fn ask(&self, question: &str) -> anyhow::Result<String> {
        if !io::stdin().is_terminal() {
            return Err(anyhow!("cannot prompt for a password: stdin is not a terminal"))
                .hint(format!("set {}, or give a password file (see --help)", self.variable));
        }
        let password = rpassword::prompt_password(crate::escape::escaped(question))?;
        if self.twice && rpassword::prompt_password("Repeat the password: ")? != password {
            bail!("the passwords do not match");
        }
        Ok(password)
    }
}
