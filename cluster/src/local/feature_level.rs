//! The feature level: which records and frames the nodes of a cluster may use.
//!
//! Each node states the highest level that it supports in its greetings. Once all members run and support a
//! higher level, the Raft leader commits it, and the controller copies it to the metadata log. It never
//! falls.

use std::sync::atomic::Ordering;

use crate::error::NodeError;
use crate::image::{FEATURE_LEVEL_2, NodeId};
use crate::local::Local;

impl Local {
    pub(crate) fn feature_level(&self) -> u32 {
        self.feature_level.load(Ordering::Relaxed)
    }

    pub(crate) fn batch_bytes_max(&self) -> u32 {
        match self.feature_level() >= FEATURE_LEVEL_2 {
            true => self.log.limits().batch_bytes_max,
            false => self.level_1_batch_bytes_max(),
        }
    }

    pub(crate) fn level_1_batch_bytes_max(&self) -> u32 {
        self.config.level_1_batch_bytes_max.unwrap_or(u32::MAX).min(self.log.limits().batch_bytes_max)
    }

    pub(crate) fn learn_feature_level(&self, level: u32) -> Result<(), NodeError> {
        let supported = self.config.supported_feature_level();
        if level > supported {
            return Err(NodeError::Excluded(unsupported(self.id, supported, level)));
        }
        if self.feature_level.fetch_max(level, Ordering::Relaxed) < level {
            tracing::info!(level, "using the cluster's feature level");
        }
        Ok(())
    }
}

/// Why a node can't be in its cluster.
pub(crate) fn unsupported(node: NodeId, supported: u32, level: u32) -> String {
    format!(
        "the cluster is at feature level {level}, but node {node} supports only level {supported}; upgrade \
         the node, and do not set cluster.feature_level_max below {level}"
    )
}
