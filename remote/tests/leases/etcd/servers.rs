//! etcd servers of a test, on ports that are free.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use etcd_client::Client;
use tempfile::TempDir;
use thalweg_remote::internal::leases::{Etcd, Metadata};

use crate::port::Port;

/// Elections and leases take a second, and a busy machine checks a password within a request's timeout.
const TIMES: [&str; 3] = ["--heartbeat-interval=50", "--election-timeout=500", "--bcrypt-cost=4"];
const READY_WITHIN: Duration = Duration::from_secs(120);

/// Members of one cluster. They end when this is dropped.
pub(crate) struct Servers {
    members: Vec<Member>,
    _dir: TempDir,
    _ports: Vec<Port>,
}

struct Member {
    command: Command,
    process: Option<Child>,
    address: String,
}

impl Servers {
    /// Starts so many members, and waits until they answer. None, said loudly, where there is no etcd.
    pub(crate) async fn start(count: usize) -> Option<Servers> {
        let servers = Servers::launch(count, "http", &[])?;
        servers.leader().await;
        servers.client().await.get("/").await.expect("they answer");
        Some(servers)
    }

    /// Starts members with further flags, whose client URLs have this scheme. Waits until one listens.
    pub(crate) fn launch(count: usize, scheme: &str, flags: &[String]) -> Option<Servers> {
        if let Err(error) = Command::new("etcd").arg("--version").stdout(Stdio::null()).status() {
            assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
            // Past the capture of the tests' output.
            let _ = writeln!(std::io::stderr(), "!! NOT RUN: metadata in etcd (etcd is missing)");
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let ports: Vec<_> = (0..2 * count).map(|_| Port::reserve()).collect();
        let urls: Vec<_> = ports.iter().map(|port| format!("http://{}", port.address())).collect();
        let (clients, peers) = urls.split_at(count);
        let cluster: Vec<_> =
            peers.iter().enumerate().map(|(index, url)| format!("m{index}={url}")).collect();
        let members = clients.iter().zip(peers).enumerate().map(|(index, (client, peer))| {
            let (name, client) = (format!("m{index}"), &client.replace("http", scheme));
            let mut command = Command::new("etcd");
            command.args(["--name", &name, "--data-dir"]).arg(dir.path().join(&name)).args(TIMES).args(flags);
            command.args(["--listen-client-urls", client, "--advertise-client-urls", client]);
            command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
            command.args(["--initial-cluster", &cluster.join(","), "--log-level", "error"]);
            command.stdout(Stdio::null()).stderr(Stdio::null());
            Member { command, process: None, address: client.clone() }
        });
        let (first, begun) = (ports[0].address(), Instant::now());
        let mut servers = Servers { members: members.collect(), _dir: dir, _ports: ports };
        (0..count).for_each(|index| servers.restart(index));
        while TcpStream::connect(first).is_err() {
            assert!(begun.elapsed() < READY_WITHIN, "etcd does not listen");
            std::thread::sleep(Duration::from_millis(20));
        }
        Some(servers)
    }

    /// A client of all members.
    pub(crate) async fn client(&self) -> Etcd {
        Etcd::connect(&self.endpoints()).await.unwrap()
    }

    /// Where the members are.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.address.clone()).collect()
    }

    /// Ends a member without a warning.
    pub(crate) fn kill(&mut self, index: usize) {
        if let Some(mut process) = self.members[index].process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Starts a member that is not running.
    pub(crate) fn restart(&mut self, index: usize) {
        let member = &mut self.members[index];
        member.process = Some(member.command.spawn().unwrap());
    }

    /// The member that leads, once there is one that all agree on.
    pub(crate) async fn leader(&self) -> usize {
        let begun = Instant::now();
        loop {
            let mut said = Vec::new();
            for member in &self.members {
                let mut client = Client::connect([&member.address], None).await.unwrap();
                let status = tokio::time::timeout(Duration::from_secs(1), client.status()).await;
                let Ok(Ok(status)) = status else { continue };
                said.push((status.header().unwrap().member_id(), status.leader()));
            }
            let leads = said.iter().position(|(id, leader)| id == leader);
            let agreed = said.iter().all(|(_, leader)| Some(leader) == said.first().map(|(_, first)| first));
            if let Some(index) = leads.filter(|_| agreed && said.len() == self.members.len()) {
                return index;
            }
            assert!(begun.elapsed() < READY_WITHIN, "no leader: {said:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        (0..self.members.len()).for_each(|index| self.kill(index));
    }
}
