//! `thalweg cluster dev`: a cluster on loopback, one process for each node.

use anyhow::Context;
use thalweg_cluster::node::Member;

use crate::commands::cluster::local::{LocalCluster, LocalNode};
use crate::commands::cluster::status;
use crate::global::Global;
use crate::terminal::output::remark;

#[derive(Debug, clap::Args)]
pub(crate) struct DevArgs {
    /// The number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// The first node's port for clients; the replication, Raft and admin ports are 100, 200 and 552 higher
    #[arg(long, default_value_t = 9092, value_parser = clap::value_parser!(u16).range(1..=64_000))]
    port: u16,
}

impl DevArgs {
    fn node(&self, index: u16) -> LocalNode {
        let address = |offset: u16| format!("127.0.0.1:{}", self.port + offset + index);
        let settings = vec!["cluster.enabled=true".to_owned(), format!("admin.address={}", address(552))];
        LocalNode { member: Member::new(address(0), address(100), address(200)), settings }
    }
}

pub(super) fn run(global: &Global, args: &DevArgs) -> anyhow::Result<()> {
    let folder = global.data_dir.clone().unwrap_or_else(|| "thalweg-cluster".into());
    let nodes = (0..args.nodes).map(|index| args.node(index)).collect();
    let mut cluster = LocalCluster::new(folder.clone(), global.config.clone(), nodes);
    let serve = async {
        status::show(global, &cluster.assemble().await?)?;
        remark(format_args!("the cluster is ready on {}; stop it with Ctrl-C", cluster.address(1)));
        std::future::pending().await
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = async {
        let stop = crate::commands::serve::stop()?;
        tokio::select! {
            () = stop => anyhow::Ok(()),
            failed = serve => failed,
        }
    };
    runtime.block_on(run).with_context(|| format!("the cluster in {}", folder.display()))
}
