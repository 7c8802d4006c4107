//! What an operator sees of a broker's object store: its metrics, and its failures in the log.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};

use crate::home::{Home, signal, wait_for, wait_until};

/// A broker with an admin server, which logs to the file `log` of its home.
pub(crate) struct Observed {
    process: Child,
    admin: String,
}

impl Observed {
    /// Starts it with these further keys of `[store]`, and creates a topic to have something to upload.
    pub(crate) fn start(home: &Home, store_settings: &str) -> Observed {
        let settings = format!(
            "admin.address = \"127.0.0.1:0\"\ntier.upload_age_max_ms = 50\n\
             [store]\nurl = \"file://{}\"\n{store_settings}\n\
             [engine]\nwal.file_bytes = 4194304\ncache.bytes = 33554432\ncommit.strategy = \"dsync\"\n",
            home.path("store").display()
        );
        home.write("config.toml", settings);
        let mut command = home.command("serve --json --listen 127.0.0.1:0".split(' '));
        command.stdout(Stdio::piped()).stderr(std::fs::File::create(home.path("log")).unwrap());
        let (mut process, mut ready) = (command.spawn().unwrap(), String::new());
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut ready).unwrap();
        let ready: serde_json::Value = serde_json::from_str(&ready).expect("it says that it is ready");
        let broker = Observed { process, admin: ready["admin"].as_str().unwrap().replace("http://", "") };
        let mut create = home.command(["topic", "create", "orders"]);
        create.env("THALWEG_BROKER", ready["listeners"][0].as_str().unwrap());
        assert!(create.output().unwrap().status.success());
        broker
    }

    /// The value of a series; 0 if it is not there.
    pub(crate) fn metric(&self, series: &str) -> f64 {
        let (mut stream, mut text) = (TcpStream::connect(&self.admin).unwrap(), String::new());
        write!(stream, "GET /metrics HTTP/1.0\r\nHost: {}\r\n\r\n", self.admin).unwrap();
        stream.read_to_string(&mut text).unwrap();
        text.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok()).unwrap_or(0.0)
    }
}

impl Drop for Observed {
    fn drop(&mut self) {
        signal(&self.process, "TERM");
        wait_for(&mut self.process);
    }
}

#[test]
fn a_failing_upload_is_logged_once_and_counted_each_time() {
    let home = Home::new();
    std::fs::create_dir(home.path("store")).unwrap();
    // A file where the folder for objects belongs.
    let obstacle = home.write("store/segment", "");
    let broker = Observed::start(&home, "requests = { answer_ms = 2000, deadline_ms = 2000 }");
    let log = || String::from_utf8(home.read("log")).unwrap();
    wait_until("two uploads fail", || broker.metric("thalweg_history_failures_total") >= 2.0);
    let log_so_far = log();
    let warnings: Vec<_> = log_so_far.lines().filter(|line| line.contains("an upload or other")).collect();
    assert!(warnings.len() == 1 && warnings[0].contains("segment/"), "{log_so_far}");
    let errors = ["refused", "other"].map(|error| {
        broker.metric(&format!(r#"thalweg_store_errors_total{{operation="create",error="{error}"}}"#))
    });
    assert!(errors.iter().sum::<f64>() >= 1.0, "{log_so_far}");

    std::fs::remove_file(obstacle).unwrap();
    wait_until("an upload succeeds", || log().contains("succeed again"));
    let creates = r#"thalweg_store_request_duration_seconds_count{operation="create"}"#;
    wait_until("the latency is exported", || broker.metric(creates) >= 2.0);
}
