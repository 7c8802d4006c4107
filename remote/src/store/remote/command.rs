//! Runs the programs that supply credentials, such as a `credential_process` or the Azure CLI.

use std::collections::HashMap;
use std::io::{self, PipeReader, Read};
use std::time::Duration;

use reqsign_core::{CommandExecute, CommandOutput, Error};
use thalweg_io::child::{Child, Exit};
use thalweg_io::signals;
use tokio::sync::oneshot;

/// Most bytes read from each output stream. Credentials take a few kilobytes.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// How often a program that has closed its output is checked for its exit.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Runs programs with these environment variables.
pub(super) struct Commands(pub(super) HashMap<String, String>);

impl std::fmt::Debug for Commands {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Commands").finish_non_exhaustive()
    }
}

impl Commands {
    /// The program is killed if the caller stops waiting for it.
    async fn run(&self, program: &str, arguments: &[&str]) -> io::Result<CommandOutput> {
        let (mut child, stdout, stderr) = Child::spawn(program, arguments, &self.0)?;
        let (stdout, stderr) = tokio::try_join!(read(stdout), read(stderr))?;
        let status = loop {
            match child.try_wait() {
                Some(Exit::Status(status)) => break status.code().unwrap_or(-1),
                // The output has to decide. Without any, the caller reports the standard error.
                Some(Exit::Unknown) => break if stdout.is_empty() { -1 } else { 0 },
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        Ok(CommandOutput { status, stdout, stderr })
    }
}

/// Reads on a plain thread: a runtime waits for its blocking tasks at shutdown, and the program may hang.
async fn read(pipe: PipeReader) -> io::Result<Vec<u8>> {
    let (sender, receiver) = oneshot::channel();
    let read = move || {
        let mut bytes = Vec::new();
        let _ = sender.send(pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).map(|_| bytes));
    };
    signals::blocked(|| std::thread::Builder::new().name("thalweg-helper".to_owned()).spawn(read))?;
    receiver.await.map_err(io::Error::other)?
}

impl CommandExecute for Commands {
    async fn command_execute<'a>(
        &'a self,
        program: &'a str,
        arguments: &'a [&'a str],
    ) -> reqsign_core::Result<CommandOutput> {
        let output = self.run(program, arguments).await;
        output.map_err(|error| Error::config_invalid(format!("cannot run {program}: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const IS_IGNORING: &str = "THALWEG_TEST_IGNORES_SIGCHLD";

    /// It runs again in a process of its own, because ignoring the signal would disturb other tests.
    #[tokio::test]
    async fn the_output_decides_in_a_host_that_ignores_sigchld() {
        let is_ignoring = std::env::var_os(IS_IGNORING).is_some();
        let commands = Commands(HashMap::new());
        let output = commands.run("/bin/sh", &["-c", "/bin/echo keys"]).await.unwrap();
        assert_eq!((output.status, &*output.stdout), (0, &b"keys\n"[..]));
        let output = commands.run("/bin/sh", &["-c", "echo expired >&2; exit 3"]).await.unwrap();
        assert_eq!((output.status, &*output.stderr), (if is_ignoring { -1 } else { 3 }, &b"expired\n"[..]));
        if !is_ignoring {
            let mut again = Command::new("env");
            again.arg("--ignore-signal=CHLD").arg(std::env::current_exe().unwrap()).env(IS_IGNORING, "1");
            let output = again.arg("the_output_decides_in_a_host_that_ignores_sigchld").output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
    }
}
