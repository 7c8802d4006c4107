//! Runs a page's commands as a reader's shell would, with brokers moved to free loopback ports.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::library::{JOURNAL_FUNCTION, JOURNAL_PREAMBLE};
use crate::home::wait_until;
use crate::port::Port;

pub(crate) struct Shell {
    // Declared before `dir`, so that the jobs end before their directory is removed.
    /// The background commands, by the numbers that an interactive shell gives them.
    jobs: BTreeMap<u32, Job>,
    dir: tempfile::TempDir,
    /// The `export` commands so far, which are repeated before each command.
    exports: String,
    /// For each address in the page's files `node-N.toml`, the port that replaces it.
    ports: BTreeMap<String, Port>,
}

struct Job {
    process: Child,
    /// What `serve --json` printed once it was ready. Null for other programs.
    ready: Value,
}

impl Shell {
    pub(crate) fn new() -> Shell {
        let dir = tempfile::tempdir().expect("a temporary directory");
        Shell { jobs: BTreeMap::new(), dir, exports: String::new(), ports: BTreeMap::new() }
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn admin_address(&self) -> &str {
        self.brokers().next().expect("a broker is running").admin_address()
    }

    /// Runs one command line, and returns its stdout followed by its stderr.
    pub(crate) fn run(&mut self, line: &str) -> String {
        self.outputs(line).concat()
    }

    /// Runs one command line, and returns its stdout and its stderr.
    pub(crate) fn outputs(&mut self, line: &str) -> [String; 2] {
        if self.ports.is_empty() {
            self.move_nodes_to_free_ports();
        }
        let line = self.with_free_ports(line);
        if let Some(background) = line.strip_suffix(" &") {
            self.start(background);
        } else if let Some((arguments, _)) = line.strip_prefix("kill ").and_then(|it| it.split_once("; wait"))
        {
            self.kill(arguments);
        } else if line.starts_with("export ") {
            self.exports = format!("{}{line}\n", self.exports);
        } else {
            let output = self.command(&line).output().expect("sh is installed");
            let texts = [output.stdout, output.stderr].map(|bytes| {
                let text = String::from_utf8_lossy(&bytes);
                text.strip_prefix(JOURNAL_PREAMBLE).unwrap_or(&text).to_owned()
            });
            assert!(output.status.success() || !texts.concat().is_empty(), "$ {line}\n{}", output.status);
            return texts;
        }
        Default::default()
    }

    fn brokers(&self) -> impl Iterator<Item = &Job> {
        self.jobs.values().filter(|job| !job.ready.is_null())
    }

    fn command(&self, line: &str) -> Command {
        let bin = Path::new(env!("CARGO_BIN_EXE_thalweg")).parent().expect("the binary is in a directory");
        let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap_or_default());
        let script = format!("{JOURNAL_FUNCTION}\n{}{line}", self.exports);
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).current_dir(self.dir()).env("PATH", path);
        shell.env("TEST_BINARY", std::env::current_exe().expect("the test binary exists"));
        shell.env_remove("THALWEG_DATA_DIR").env_remove("THALWEG_CONFIG");
        if let Some(broker) = self.brokers().next() {
            shell.env("THALWEG_BROKER", broker.ready["listeners"][0].as_str().expect("it has a listener"));
        }
        shell
    }

    /// A cluster's nodes must know each other's ports before they start, so they cannot bind port 0.
    fn move_nodes_to_free_ports(&mut self) {
        for id in 1..=9 {
            let path = self.dir().join(format!("node-{id}.toml"));
            let Ok(text) = std::fs::read_to_string(&path) else { return };
            for address in text.split('"').filter(|value| value.starts_with("127.0.0.1:")) {
                self.ports.entry(address.to_owned()).or_insert_with(Port::reserve);
            }
            std::fs::write(&path, self.with_free_ports(&text)).expect("the directory is writable");
        }
    }

    fn with_free_ports(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (address, port) in &self.ports {
            text = text.replace(address.as_str(), &port.address().to_string());
        }
        text
    }

    /// Starts a background command. A reader waits until a broker is ready, and so does this.
    fn start(&mut self, line: &str) {
        let number = self.jobs.last_key_value().map_or(1, |(last, _)| last + 1);
        // `journal` is a function, which replaces the shell by itself.
        if line.starts_with("journal ") {
            let process = self.command(line).stdout(Stdio::null()).spawn().expect("sh is installed");
            self.jobs.insert(number, Job { process, ready: Value::Null });
            return;
        }
        let is_node = line.contains("--config node-");
        let ports = if is_node { "" } else { "--listen 127.0.0.1:0 --set admin.address=127.0.0.1:0" };
        let mut serve = self.command(&format!("exec {line} --json {ports}"));
        let process = serve.stdout(Stdio::piped()).spawn().expect("sh is installed");
        let job = self.jobs.entry(number).or_insert(Job { process, ready: Value::Null });
        let stdout = job.process.stdout.take().expect("stdout is a pipe");
        let mut ready = String::new();
        BufReader::new(stdout).read_line(&mut ready).expect("the output is text");
        job.ready = serde_json::from_str(&ready).unwrap_or_else(|_| panic!("did not start: {line}"));
        self.wait_for_nodes();
    }

    /// Ends the job of `kill %N` or `kill -9 %N`.
    fn kill(&mut self, arguments: &str) {
        let (option, number) = arguments.split_once('%').expect("kill names a job");
        let number: u32 = number.parse().expect("kill names one job");
        let is_crash = option == "-9 ";
        self.wait_for_nodes();
        let mut job = self.jobs.remove(&number).expect("the job is running");
        let signal = if is_crash { Signal::KILL } else { Signal::TERM };
        kill_process(Pid::from_child(&job.process), signal).expect("it is our child");
        let status = job.process.wait().expect("it is our child");
        assert_eq!(status.code(), if is_crash { None } else { Some(0) }, "kill {arguments}");
    }

    /// A page runs faster than its reader, and a node may stop only while all nodes are ready.
    fn wait_for_nodes(&self) {
        if self.brokers().count() > 1 {
            wait_until("all nodes are ready", || self.brokers().all(Job::is_ready));
        }
    }
}

impl Job {
    fn admin_address(&self) -> &str {
        let url = self.ready["admin"].as_str();
        url.and_then(|url| url.strip_prefix("http://")).expect("it has an admin port")
    }

    fn is_ready(&self) -> bool {
        let mut admin = TcpStream::connect(self.admin_address()).expect("the admin port is open");
        admin.write_all(b"GET /readyz HTTP/1.0\r\nHost: localhost\r\n\r\n").expect("the request is sent");
        let mut response = String::new();
        admin.read_to_string(&mut response).expect("the response is text");
        response.split(' ').nth(1) == Some("200")
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
