//! Metadata in etcd: a server of one member, on ports that are free.

use std::io::ErrorKind;
use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use serde_json::Value;

use crate::home::{Home, PATIENCE, wait_until};
use crate::port::Port;
use crate::served::Served;

struct Server {
    process: Child,
    address: String,
    _ports: [Port; 2],
}

impl Server {
    /// None, said loudly, where there is no etcd.
    fn start(home: &Home) -> Option<Server> {
        let ports = [(); 2].map(|()| Port::reserve());
        let [address, peers] = ports.each_ref().map(|port| format!("http://{}", port.address()));
        let mut command = Command::new("etcd");
        command.arg("--data-dir").arg(home.path("etcd")).stdout(Stdio::null()).stderr(Stdio::null());
        command.args(["--listen-client-urls", &address, "--advertise-client-urls", &address]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        command.args(["--initial-cluster", &format!("default={peers}")]);
        match command.spawn() {
            Ok(process) => {
                let server = Server { process, address, _ports: ports };
                let dump = format!("meta dump --etcd {}", server.address);
                wait_until("etcd answers", || home.run(&dump).code == Some(0));
                Some(server)
            }
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
                // Past the capture of the tests' output.
                let _ = writeln!(std::io::stderr(), "!! NOT RUN: commands about etcd (etcd is missing)");
                None
            }
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn doctor_says_whether_etcd_can_be_trusted() {
    let home = Home::new();
    let Some(server) = Server::start(&home) else { return };
    let verdicts = |args: &str| {
        let ran = home.run(&format!("doctor --json --only clock-source {args}"));
        let report: Value = serde_json::from_slice(&ran.stdout).expect("a report");
        let checks = report["checks"].as_array().unwrap().clone();
        move |id: &str| {
            let check = checks.iter().find(|check| check["id"] == id);
            check.map(|check| check["verdict"].as_str().unwrap().to_owned())
        }
    };
    let there = format!("--etcd {}", server.address);
    let of = verdicts(&there);
    assert_eq!(of("etcd-conditions").as_deref(), Some("pass"));
    let left = home.run(&format!("meta dump --etcd {}", server.address));
    assert!(!left.succeeds().contains("/thalweg/races/"));

    let unused = Port::reserve();
    let nobody = unused.address();
    let one_of_two = verdicts(&format!("{there} --etcd http://{nobody}"));
    assert_eq!(one_of_two("etcd-answers").as_deref(), Some("warn"));
    let none = verdicts(&format!("--etcd http://{nobody}"));
    assert_eq!((none("etcd-answers").as_deref(), none("etcd-conditions")), (Some("fail"), None));
}

#[test]
fn a_broker_uploads_under_a_lease_and_says_how_far_it_is() {
    let home = Home::new();
    let Some(Server { address, .. }) = &Server::start(&home) else { return };
    let url = format!("file://{}", home.path("store").display());
    let broker = Served::new(&format!(
        "store = {{ url = {url:?}, etcd = [{address:?}] }}\ntier.upload_age_max_ms = 50"
    ));
    broker.run("topic create orders").quiet();
    let (begun, dump) = (Instant::now(), || home.run(&format!("meta dump --etcd {address}")));
    while !dump().text().contains(&format!("/thalweg/storage/manifests/{url}")) {
        assert!(begun.elapsed() < PATIENCE, "{:?}", dump());
    }
    assert!(dump().text().contains("/thalweg/storage/owners/shard/file:"));
}

#[test]
fn the_latency_of_etcd_requests_is_a_metric() {
    let home = Home::new();
    let Some(Server { address, .. }) = &Server::start(&home) else { return };
    let broker = crate::store::Observed::start(&home, &format!("etcd = [{address:?}]"));
    let writes = r#"thalweg_etcd_request_duration_seconds_count{operation="txn"}"#;
    wait_until("a write is counted", || broker.metric(writes) >= 1.0);
}

#[test]
fn a_subscription_in_etcd_resumes_and_leaves_the_log_alone() {
    let home = Home::new();
    let Some(Server { address, .. }) = &Server::start(&home) else { return };
    let dump = || home.run(&format!("meta dump --etcd {address}"));
    home.feed("log append p --create", b"0\n1\n2\n").quiet();
    let read = |more: &str| home.run(&format!("log read p --subscription s --etcd {address}{more}"));
    assert_eq!(read(" --max 2").quiet(), "0\n1\n");
    assert_eq!(read("").quiet(), "2\n");
    assert!(dump().text().contains("/thalweg/subscriptions/s/p"));
    assert_eq!(home.run("log read p --subscription s").quiet(), "0\n1\n2\n");
}
