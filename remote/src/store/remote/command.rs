//! Runs the programs that supply credentials, such as a `credential_process` or the Azure CLI.

use std::collections::HashMap;
use std::io::{self, Read};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use reqsign_core::{CommandExecute, CommandOutput, Error};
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

/// Kills the program if the caller stops waiting for it.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Commands {
    async fn run(&self, program: &str, arguments: &[&str]) -> io::Result<CommandOutput> {
        let mut command = Command::new(program);
        command.args(arguments).env_clear().envs(&self.0);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut running = Running(signals::unblock_in_child(&mut command).spawn()?);
        let (stdout, stderr) =
            tokio::try_join!(read(running.0.stdout.take()), read(running.0.stderr.take()))?;
        loop {
            if let Some(status) = running.0.try_wait()? {
                return Ok(CommandOutput { status: status.code().unwrap_or(-1), stdout, stderr });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Reads on a plain thread: a runtime waits for its blocking tasks at shutdown, and the program may hang.
async fn read(pipe: Option<impl Read + Send + 'static>) -> io::Result<Vec<u8>> {
    let pipe = pipe.expect("both output streams are piped");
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
