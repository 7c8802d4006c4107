//! Brokers on loopback, one child process for each, for `cluster dev` and `bench cluster`.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use thalweg_broker::client::{Cluster, Settings};
use thalweg_cluster::image::NodeId;
use thalweg_cluster::node::{ClusterStatus, Member, is_node};
use thalweg_io::FILE_MODE;
use thalweg_io::boot::create_data_dir;

use crate::commands::cluster::members;

const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The nodes share this machine's cores, so none pins one or polls.
const SHARING: [&str; 3] = ["engine.shards=1", "engine.threads.pin=false", "engine.threads.poll_us=0"];

/// A node's addresses, and its further settings.
pub(crate) struct LocalNode {
    pub member: Member,
    pub settings: Vec<String>,
}

/// The processes are stopped when this is dropped.
pub(crate) struct LocalCluster {
    folder: PathBuf,
    config: Option<PathBuf>,
    nodes: BTreeMap<NodeId, LocalNode>,
    running: BTreeMap<NodeId, Child>,
    /// The command that starts a node.
    pub serve: &'static [&'static str],
}

impl LocalCluster {
    /// The nodes get the ids from 1 on. None is running yet.
    pub(crate) fn new(folder: PathBuf, config: Option<PathBuf>, nodes: Vec<LocalNode>) -> LocalCluster {
        LocalCluster {
            folder,
            config,
            nodes: (1..).zip(nodes).collect(),
            running: BTreeMap::new(),
            serve: &["serve"],
        }
    }

    /// A node's address for clients.
    pub(crate) fn address(&self, node: NodeId) -> &str {
        &self.nodes[&node].member.kafka
    }

    pub(crate) fn pid(&self, node: NodeId) -> Pid {
        Pid::from_child(&self.running[&node])
    }

    /// Runs `words` for a node, with its messages in its log file.
    fn spawn(&self, node: NodeId, words: &[&str]) -> anyhow::Result<Child> {
        let LocalNode { member, settings } = &self.nodes[&node];
        let mut command = Command::new(std::env::current_exe()?);
        command.args(words).arg("--data-dir").arg(self.folder.join(format!("node-{node}")));
        command.args(self.config.iter().flat_map(|file| ["--config".as_ref(), file.as_os_str()]));
        let own = [
            format!("node_id={node}"),
            format!("listeners.0.address={}", member.kafka),
            format!("cluster.wal_address={}", member.wal),
            format!("cluster.raft_address={}", member.raft),
        ];
        for setting in own.iter().chain(settings).map(String::as_str).chain(SHARING) {
            command.arg("--set").arg(setting);
        }
        create_data_dir(&self.folder)?;
        let log = File::options().create(true).append(true).mode(FILE_MODE.bits()).open(self.log(node))?;
        Ok(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?)
    }

    fn log(&self, node: NodeId) -> PathBuf {
        self.folder.join(format!("node-{node}.log"))
    }

    /// The last line of a node's log, which says why it has stopped.
    fn last_message(&self, node: NodeId) -> String {
        let log = std::fs::read(self.log(node)).unwrap_or_default();
        String::from_utf8_lossy(&log).lines().last().unwrap_or_default().to_owned()
    }

    /// Does not wait until the node is ready.
    pub(crate) fn start(&mut self, node: NodeId) -> anyhow::Result<()> {
        let child = self.spawn(node, self.serve)?;
        assert!(self.running.insert(node, child).is_none(), "node {node} was running");
        Ok(())
    }

    pub(crate) fn kill(&mut self, node: NodeId) -> anyhow::Result<()> {
        let mut child = self.running.remove(&node).context("the node is not running")?;
        child.kill()?;
        Ok(child.wait().map(drop)?)
    }

    /// Connects to a node, once it is ready.
    pub(crate) async fn connect(&mut self, node: NodeId) -> anyhow::Result<Cluster> {
        let deadline = Instant::now() + START_TIMEOUT;
        let settings = Settings::default();
        loop {
            for id in Vec::from_iter(self.running.keys().copied()) {
                let has_stopped =
                    self.running.get_mut(&id).is_some_and(|it| !matches!(it.try_wait(), Ok(None)));
                ensure!(!has_stopped, "node {id} has stopped: {}", self.last_message(id));
            }
            match Cluster::connect(self.address(node), settings.clone()).await {
                Err(_) if Instant::now() < deadline => tokio::time::sleep(Duration::from_millis(20)).await,
                connected => return Ok(connected?),
            }
        }
    }

    /// Starts all nodes, and makes them a cluster unless they are one. They need `cluster.enabled`.
    pub(crate) async fn assemble(&mut self) -> anyhow::Result<ClusterStatus> {
        if !is_node(&self.folder.join("node-1")) {
            let is_done = self.spawn(1, &["cluster", "init"])?.wait()?.success();
            ensure!(is_done, "`cluster init` has failed: {}", self.last_message(1));
        }
        Vec::from_iter(self.nodes.keys().copied()).into_iter().try_for_each(|node| self.start(node))?;
        let (mut cluster, mut status) = (self.connect(1).await?, None);
        for (id, node) in &self.nodes {
            status = Some(members::join(&mut cluster, *id, node.member.clone()).await?);
        }
        status.context("a cluster needs a node")
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for child in self.running.values_mut() {
            if let Ok(None) = child.try_wait() {
                // A benchmark may have paused it.
                let _ = [Signal::TERM, Signal::CONT].map(|it| kill_process(Pid::from_child(child), it));
            }
        }
        self.running.values_mut().for_each(|child| drop(child.wait()));
    }
}
