//! `thalweg cluster dev`: a cluster on loopback, one process for each node.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use thalweg_broker::client::{Cluster, Settings};
use thalweg_cluster::node::{Member, is_node};

use crate::Global;
use crate::cluster::{members, status};
use crate::output::remark;

const START_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, clap::Args)]
pub(crate) struct DevArgs {
    /// The number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// The first node's port for clients; replication, Raft and the admin page are 100, 200 and 552 higher
    #[arg(long, default_value_t = 9092, value_parser = clap::value_parser!(u16).range(1..=64_000))]
    port: u16,
}

/// The nodes, which are stopped when this is dropped.
struct Nodes(Vec<Child>);

impl Drop for Nodes {
    fn drop(&mut self) {
        for child in &mut self.0 {
            if let Ok(None) = child.try_wait() {
                let _ = kill_process(Pid::from_child(child), Signal::TERM);
            }
        }
        self.0.iter_mut().for_each(|child| drop(child.wait()));
    }
}

impl DevArgs {
    fn address(&self, node: u16, offset: u16) -> String {
        format!("127.0.0.1:{}", self.port + offset + node - 1)
    }

    /// Runs `words` for a node, with its messages in its log file.
    fn spawn(&self, global: &Global, node: u16, words: &[&str]) -> anyhow::Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(words).arg("--data-dir").arg(folder(global).join(format!("node-{node}")));
        command.args(global.config.iter().flat_map(|file| ["--config".as_ref(), file.as_os_str()]));
        let ports = [
            ("listeners.0.address", 0),
            ("cluster.wal_address", 100),
            ("cluster.raft_address", 200),
            ("admin.address", 552),
        ];
        let addresses = ports.map(|(key, offset)| format!("{key}={}", self.address(node, offset)));
        // The nodes share this machine's cores, so none pins one or polls.
        let fixed = [
            "cluster.enabled=true",
            "engine.shards=1",
            "engine.threads.pin=false",
            "engine.threads.poll_us=0",
        ];
        for setting in
            addresses.into_iter().chain(fixed.map(str::to_owned)).chain([format!("node_id={node}")])
        {
            command.arg("--set").arg(setting);
        }
        let log = File::options()
            .create(true)
            .append(true)
            .open(folder(global).join(format!("node-{node}.log")))?;
        Ok(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?)
    }

    async fn assemble(&self, global: &Global, nodes: &mut Nodes) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        let mut cluster = loop {
            tokio::time::sleep(Duration::from_millis(200)).await;
            for (node, child) in (1..).zip(&mut nodes.0) {
                ensure!(child.try_wait()?.is_none(), "node {node} has stopped: see node-{node}.log");
            }
            match Cluster::connect(&self.address(1, 0), Settings::default()).await {
                Err(_) if Instant::now() < deadline => {}
                connected => break connected?,
            }
        };
        for node in 1..=self.nodes {
            let member = Member::new(self.address(node, 0), self.address(node, 100), self.address(node, 200));
            let joined = members::join(&mut cluster, node.into(), member).await?;
            if node == self.nodes {
                status::show(global, &joined)?;
            }
        }
        remark(format_args!("the cluster is ready on {}; stop it with Ctrl-C", self.address(1, 0)));
        std::future::pending().await
    }
}

fn folder(global: &Global) -> PathBuf {
    global.data_dir.clone().unwrap_or_else(|| "thalweg-cluster".into())
}

pub(super) fn run(global: &Global, args: &DevArgs) -> anyhow::Result<()> {
    let folder = folder(global);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = async {
        let stop = crate::serve::stop()?;
        std::fs::create_dir_all(&folder)?;
        if !is_node(&folder.join("node-1")) {
            ensure!(
                args.spawn(global, 1, &["cluster", "init"])?.wait()?.success(),
                "init failed: see node-1.log"
            );
        }
        let mut nodes = Nodes(Vec::new());
        for node in 1..=args.nodes {
            nodes.0.push(args.spawn(global, node, &["serve"])?);
        }
        tokio::select! {
            () = stop => Ok(()),
            failed = args.assemble(global, &mut nodes) => failed,
        }
    };
    runtime.block_on(run).with_context(|| format!("the cluster in {}", folder.display()))
}
