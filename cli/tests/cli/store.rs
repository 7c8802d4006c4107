//! What an operator sees of a broker's object store: its metrics, and its failures in the log.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};

use crate::home::{Home, signal, wait_for, wait_until};

/// A broker with an admin server, which logs to the file `log` of its home.
pub(crate) struct Observed {
    process: Child,
    admin: String,
    address: String,
}

impl Observed {
    /// Starts it with these further keys of `[store]`, and creates a topic to have something to upload.
    pub(crate) fn start(home: &Home, store_settings: &str) -> Observed {
        // The records of `bench produce` would shrink to almost nothing.
        let settings = format!(
            "admin.address = \"127.0.0.1:0\"\ntier.upload_age_max_ms = 50\ntier.compress = false\n\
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
        let admin = ready["admin"].as_str().unwrap().replace("http://", "");
        let broker = Observed { process, admin, address: ready["listeners"][0].as_str().unwrap().to_owned() };
        broker.run(home, "topic create orders");
        broker
    }

    fn run(&self, home: &Home, args: &str) {
        let output = home.command(args.split(' ')).env("THALWEG_BROKER", &self.address).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// The body of the response.
    fn get(&self, path: &str) -> String {
        let (mut stream, mut text) = (TcpStream::connect(&self.admin).unwrap(), String::new());
        write!(stream, "GET {path} HTTP/1.0\r\nHost: {}\r\n\r\n", self.admin).unwrap();
        stream.read_to_string(&mut text).unwrap();
        text.split_once("\r\n\r\n").unwrap().1.to_owned()
    }

    /// The value of a series; 0 if it is not there.
    pub(crate) fn metric(&self, series: &str) -> f64 {
        let text = self.get("/metrics");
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
    let broker = Observed::start(&home, "requests = { timeout_ms = 2000, deadline_ms = 2000 }");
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

#[test]
fn the_page_and_the_metrics_show_the_store_of_hybrid_and_diskless_topics() {
    let home = Home::new();
    std::fs::create_dir(home.path("store")).unwrap();
    let broker = Observed::start(&home, "");
    let overview = || serde_json::from_str::<serde_json::Value>(&broker.get("/overview")).unwrap();
    for (mode, manifest) in [("diskless", "diskless"), ("hybrid", "disk")] {
        broker.run(&home, &format!("topic create {mode} --storage-mode {mode}"));
        // Each producer sends at least one record, which makes 2 MB.
        let load = "--acks all --concurrency 200 --message-size 10000 --duration 500ms";
        broker.run(&home, &format!("bench produce --topic {mode} {load}"));
        wait_until("the topic's row has its bytes in the store", || {
            let overview = overview();
            let row = overview["topics"]["shown"].as_array().unwrap().iter().find(|it| it["name"] == mode);
            row.is_some_and(|row| row["store_bytes"].as_u64() >= Some(1_000_000))
        });
        let size = format!(r#"thalweg_topic_store_size_bytes{{topic="{mode}",mode="{mode}"}}"#);
        assert!(broker.metric(&size) >= 1e6);
        for name in ["commits_total", "root_bytes", "objects_size_bytes"] {
            let series = format!(r#"thalweg_manifest_{name}{{manifest="{manifest}"}}"#);
            wait_until(&series, || broker.metric(&series) > 0.0);
        }
    }
    assert!(broker.metric("thalweg_append_store_wait_seconds_count") >= 2.0);
    let overview = overview();
    assert_eq!(overview["stages"][4][0], "store", "{overview}");
    assert_eq!(overview["manifests"].as_array().unwrap().len(), 2, "{overview}");
    assert_eq!(overview["offline_partitions"], 0, "{overview}");
}
