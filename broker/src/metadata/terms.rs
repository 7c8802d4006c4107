//! The keys of a cluster's *terms*: what its nodes must agree on. `node/admission/` writes them.

/// All keys start with this. Without any, a cluster records its terms afresh.
pub(crate) const ALL: &str = "replication/terms/";
/// The key prefix of the cluster's settings. The name of a setting or a table follows.
pub(crate) const SETTINGS: &str = "replication/terms/setting/";
pub(crate) const TOPIC_DEFAULTS: &str = "replication/terms/setting/topic_defaults";
pub(crate) const TOPICS: &str = "replication/terms/setting/topics";
pub(crate) const REPLICATION_FACTOR: &str = "replication/terms/setting/cluster.replication_factor";
/// Whether the cluster has an object store.
pub(crate) const HAS_STORE: &str = "replication/terms/setting/store.url";
/// The key prefix of what each node was last started with. The node's id follows.
pub(crate) const NODES: &str = "replication/terms/node/";
/// The key prefix of each node's listeners. The node's id follows.
pub(crate) const LISTENERS: &str = "replication/terms/listeners/";
/// The name of an object that the cluster's store has.
pub(crate) const STORE_MARK: &str = "replication/terms/store";
/// Exists until a new default for `min.insync.replicas` has reached the assignments.
pub(crate) const MIN_ISR_CHANGED: &str = "replication/terms/min-isr-changed";
