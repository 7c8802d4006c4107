//! Runs a page's commands as a reader's shell would, with brokers moved to free loopback ports.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

pub(crate) struct Shell {
    // Declared before `dir`, so that the broker ends before its directory is removed.
    broker: Option<Broker>,
    dir: tempfile::TempDir,
    /// The `export` commands so far, which are repeated before each command.
    exports: String,
}

struct Broker {
    process: Child,
    /// What `serve --json` printed once it was ready.
    ready: Value,
}

impl Shell {
    pub(crate) fn new() -> Shell {
        let dir = tempfile::tempdir().expect("a temporary directory");
        Shell { broker: None, dir, exports: String::new() }
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn admin_address(&self) -> &str {
        let ready = &self.broker.as_ref().expect("a broker is running").ready;
        ready["admin"].as_str().and_then(|url| url.strip_prefix("http://")).expect("it has an admin port")
    }

    /// Runs one command line, and returns its stdout followed by its stderr.
    pub(crate) fn run(&mut self, line: &str) -> String {
        if let Some(serve) = line.strip_suffix(" &") {
            self.start_broker(serve);
        } else if line == "kill %1; wait" {
            let mut broker = self.broker.take().expect("a broker is running");
            kill_process(Pid::from_child(&broker.process), Signal::TERM).expect("it is our child");
            assert!(broker.process.wait().expect("it is our child").success());
        } else if line.starts_with("export ") {
            self.exports = format!("{}{line}\n", self.exports);
        } else {
            let output = self.command(line).output().expect("sh is installed");
            let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            assert!(output.status.success() || !text.is_empty(), "$ {line}\n{}", output.status);
            return text;
        }
        String::new()
    }

    fn command(&self, line: &str) -> Command {
        let bin = Path::new(env!("CARGO_BIN_EXE_thalweg")).parent().expect("the binary is in a directory");
        let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap_or_default());
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{}{line}", self.exports)]).current_dir(self.dir()).env("PATH", path);
        shell.env_remove("THALWEG_DATA_DIR").env_remove("THALWEG_CONFIG");
        if let Some(broker) = &self.broker {
            shell.env("THALWEG_BROKER", broker.ready["listeners"][0].as_str().expect("it has a listener"));
        }
        shell
    }

    fn start_broker(&mut self, serve: &str) {
        assert!(self.broker.is_none(), "a broker is already running");
        let line = format!("exec {serve} --json --listen 127.0.0.1:0 --set admin.address=127.0.0.1:0");
        let process = self.command(&line).stdout(Stdio::piped()).spawn().expect("sh is installed");
        let broker = self.broker.insert(Broker { process, ready: Value::Null });
        let stdout = broker.process.stdout.take().expect("stdout is a pipe");
        let mut ready = String::new();
        BufReader::new(stdout).read_line(&mut ready).expect("the output is text");
        broker.ready = serde_json::from_str(&ready).unwrap_or_else(|_| panic!("did not start: {serve}"));
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
