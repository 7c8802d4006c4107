//! Restores a cluster from its backups, and keeps copies of nodes from starting where they would do harm.

use thalweg::Log;
use thalweg_cluster::node::{Member, NodeError, is_node_backup, is_rebuilt, withdraw_rebuild};
use thalweg_io::small_file;

use crate::config::{BrokerConfig, ConfigError};
use crate::node::founding::found_cluster;
use crate::node::parts::{CLUSTER, RESTORE_FILE, UNFINISHED};
use crate::node::{BrokerError, ClusterError, open_engine};
use crate::recovery::{NodeBackup, Restore, RestoreError, RestoreOptions, Restored};
use crate::tiering::{open_store, roll_call};

/// Makes an empty data directory the first node of a cluster, with one replica of everything in `backups`.
/// Topics regain their replication factors as empty nodes join. The cluster takes `store.url` over, unless
/// another one runs there. `progress` gets the number of partitions copied, and the total.
///
/// It blocks while it opens and closes the directory. After a failure, empty that and call it again.
///
/// # Errors
/// [`ClusterError`].
pub async fn restore(
    config: &BrokerConfig,
    member: Member,
    backups: &[NodeBackup],
    options: RestoreOptions,
    progress: impl FnMut(u64, u64),
) -> Result<Restored, ClusterError> {
    let data_dir = &config.engine.data_dir;
    let store = open_store(config).map_err(BrokerError::from)?;
    let mut restore = Restore::check(backups, store.map(|it| it as _), options).await?;
    if options.is_new_cluster {
        restore.forget(CLUSTER);
    }
    let engine = open_engine(config)?;
    if !engine.partitions().is_empty() {
        return Err(RestoreError::Refused(format!("{} is not empty", data_dir.display())).into());
    }
    let mark = |state: &[u8]| {
        small_file::replace(data_dir, RESTORE_FILE, state)
            .map_err(|error| NodeError::Directory(data_dir.clone(), error.to_string()))
    };
    mark(UNFINISHED)?;
    let defaults = config.stated_defaults();
    let restored = Box::pin(restore.run(&engine, data_dir, &defaults, progress)).await?;
    let cluster_id = found_cluster(&engine, config, &defaults, member, [].into())?;
    engine.close().map_err(BrokerError::from)?;
    mark(b"complete\n")?;
    Ok(Restored { cluster_id, ..restored })
}

/// A node's backup has only some of the partitions, so it is neither a single broker nor a first node.
pub(super) fn refuse_node_backup(log: &Log, config: &BrokerConfig) -> Result<(), BrokerError> {
    let rule = "is one node's part of a cluster's backup: set cluster.enabled to return the node to its \
                running cluster, or run `thalweg cluster restore`";
    match is_node_backup(log, &config.engine.data_dir) {
        true => Err(ConfigError::new("engine.data_dir", config.engine.data_dir.display(), rule).into()),
        false => Ok(()),
    }
}

/// Keeps a rebuilt quorum off the store of a cluster that runs, even if it reaches none of the nodes.
pub(super) async fn check_rebuilt_quorum(config: &BrokerConfig) -> Result<(), ClusterError> {
    let data_dir = &config.engine.data_dir;
    if !is_rebuilt(data_dir) {
        return Ok(());
    }
    let Some(store) = open_store(config).map_err(BrokerError::from)? else { return Ok(()) };
    match roll_call::is_in_use(&*store).await {
        Ok(false) => Ok(()),
        Ok(true) => Err(withdraw_rebuild(data_dir, "on store.url").into()),
        Err(error) => {
            let reason = format!("the first start of a rebuilt quorum needs the object store: {error}");
            Err(NodeError::Directory(data_dir.clone(), reason).into())
        }
    }
}
