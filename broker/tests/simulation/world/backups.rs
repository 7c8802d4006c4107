//! Backups of a cluster, and `cluster restore`.
//!
//! The engine's backup is what a crash at its cut would leave, so a snapshot of the disk stands in for it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use thalweg::Engine;
use thalweg_broker::backup::{BackupStatus, RESOURCE_TYPE, SimulatedBackups};
use thalweg_broker::cluster::{NodeBackup, RestoreOptions, Restored, restore};
use thalweg_cluster::node::BackupLabel;
use thalweg_io::sim::Process;

use super::setup::explain;
use super::{Disk, Setup, Sim, pass};

/// Each node's part.
pub(crate) type Backup = BTreeMap<i32, Disk>;

thread_local! {
    static LATEST: RefCell<Backup> = RefCell::default();
}

pub(super) fn service() -> Rc<SimulatedBackups> {
    Rc::new(SimulatedBackups(|label| Box::pin(cut(label))))
}

/// The nodes' cuts are far enough apart for several transactions.
async fn cut(label: BackupLabel) {
    pass(fastrand::u64(..800)).await;
    let part = Disk { files: Process::current().unwrap().disk().clone(), ..Disk::empty() }.snapshot();
    assert!(part.files.remove("cluster.json"));
    part.files.put("node-backup.json", &serde_json::to_vec(&label).unwrap());
    LATEST.with_borrow_mut(|all| all.insert(label.node, part));
}

/// Opens a copy of a part. A simulated process has one disk, so each part gets a process of its own.
fn mount(setup: &Setup, node: i32, part: &Disk) -> (Rc<Process>, Engine, NodeBackup) {
    let process = Process::new(part.snapshot().files, Vec::new());
    let config = setup.clone().of_node(node, super::network::CLIENTS).broker.engine;
    let engine = process.enter(|| Engine::open(config).unwrap());
    let backup = process.enter(|| NodeBackup::new(Path::new(&format!("node-{node}")), &engine).unwrap());
    (process, engine, backup)
}

async fn run_restore(setup: Setup, backup: Backup, options: RestoreOptions) -> Result<Restored, String> {
    let (processes, _engines, parts): (Vec<_>, Vec<_>, Vec<_>) =
        backup.iter().map(|(node, part)| mount(&setup, *node, part)).collect();
    let broker = setup.config();
    let mut restoring = Box::pin(restore(&broker, setup.member(), &parts, options, |_, _| ()));
    loop {
        tokio::select! {
            biased;
            restored = &mut restoring => return restored.map_err(explain),
            () = pass(10) => processes.iter().for_each(|it| _ = it.enter(|| it.run_shards())),
        }
    }
}

impl Sim {
    /// What `thalweg backup` does.
    pub(crate) async fn back_up(&self, node: i32, name: &str) -> Result<Backup, String> {
        LATEST.take();
        self.edit(node, (RESOURCE_TYPE, name), &[("operation", Some("start"))]).await.unwrap();
        loop {
            pass(100).await;
            let status = self.describe(node, (RESOURCE_TYPE, name), "status").await.unwrap();
            if let BackupStatus { result: Some(result), skipped_nodes, .. } =
                serde_json::from_str(&status).unwrap()
            {
                LATEST.with_borrow_mut(|all| all.retain(|node, _| !skipped_nodes.contains(node)));
                return result.map(|()| LATEST.take());
            }
        }
    }

    /// Runs `thalweg cluster restore` on node 1. `flags` are as on the command line.
    pub(crate) async fn restore_cluster(&self, backup: &Backup, flags: &str) -> Result<Restored, String> {
        let (backup, mut options) = (backup.clone(), RestoreOptions::default());
        options.is_new_cluster = flags.contains("--new-cluster");
        options.allows_loss = flags.contains("--allow-loss");
        self.offline(1, async move |setup| run_restore(setup, backup, options).await).await
    }

    /// New machines with the same settings, except for this store.
    pub(crate) fn beside(&self, nodes: i32, store: Option<String>) -> Sim {
        Sim::new(self.setup.borrow().clone().with(|it| {
            (it.nodes, it.seeds, it.broker.store.url) = (nodes, nodes, store);
        }))
    }
}
