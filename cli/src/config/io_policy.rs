//! The setting `io_policy`. It is applied to the open log, because `Config` can't gain a field without
//! breaking programs that construct it.

use anyhow::anyhow;
use serde_json::Value;
use thalweg::IoPolicy;

use crate::config::layers::Layers;
use crate::config::typed;

pub(super) const KEY: &str = "io_policy";

/// The value as `config show` prints it.
pub(super) fn shown(policy: IoPolicy) -> Value {
    serde_json::to_value(policy).expect("a policy is a word")
}

/// Removes the setting from the tree.
pub(super) fn take(layers: &mut Layers) -> anyhow::Result<IoPolicy> {
    let given = layers.tree.as_object_mut().and_then(|tree| tree.remove(KEY));
    let policy = given.map_or(Ok(IoPolicy::default()), |given| typed::deserialize(&given));
    policy.map_err(|(_, error)| anyhow!("{}: {KEY}: {error}", layers.place(KEY)))
}
