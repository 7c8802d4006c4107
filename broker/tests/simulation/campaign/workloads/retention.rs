//! An administrator who changes a topic's retention, cleanup policy and tiering while it is in use.

use kafka_protocol::ResponseError::{NetworkException, RequestTimedOut};

use crate::campaign::chance;
use crate::campaign::history::{Log, SHORT_RETENTION_MS, now};
use crate::campaign::phases::Run;
use crate::campaign::plan::Topic;
use crate::client::{Client, Result, TOPIC_RESOURCE, retry};
use crate::world::until;

async fn set(client: &Client, topic: Topic, policy: &str, retention_ms: &str) -> Result<()> {
    tracing::info!("set the policy of {topic:?} to {policy}, and its retention to {retention_ms} ms");
    let edits = [("cleanup.policy", Some(policy)), ("retention.ms", Some(retention_ms))];
    let result = client.edit(client.any_node(), (TOPIC_RESOURCE, topic.name()), &edits).await;
    result.inspect_err(|error| tracing::info!("the retention of {topic:?} may be unchanged: {error:?}"))
}

fn for_each_log(run: &Run, topic: Topic, note: fn(&mut Log)) {
    for partition in run.plan.partitions().into_iter().filter(|it| it.topic == topic) {
        note(run.history().log(partition));
    }
}

async fn all_nodes_have(client: &Client, topic: Topic, retention_ms: &str) -> bool {
    for node in client.nodes() {
        if client.config(node, topic.name(), "retention.ms").await.as_deref() != Ok(retention_ms) {
            return false;
        }
    }
    true
}

pub(super) async fn change(run: &Run, topic: Topic) {
    let client = run.client();
    // A recovery, or a request that has timed out, may bring a short retention back at any time.
    let mut is_in_doubt = run.plan.recovers_after.is_some();
    // Records without keys cannot be compacted.
    let policies = &["delete", "compact", "compact,delete"][..if topic.is_compacted() { 3 } else { 1 }];
    while run.goes_on(0..6000).await {
        let policy = *fastrand::choice(policies).unwrap();
        if run.plan.has_store && !topic.commits_to_store() && chance(40) {
            // A topic that has been compacted must stay tiered.
            let is_tiered = (topic.is_compacted() || chance(50)).to_string();
            tracing::info!("set the tiering of {topic:?} to {is_tiered}");
            let _ =
                client.set_config(client.any_node(), topic.name(), "remote.storage.enable", &is_tiered).await;
        } else if chance(50) {
            if policy != "compact" {
                for_each_log(run, topic, Log::begin_expiry);
            }
            let result = set(&client, topic, policy, &SHORT_RETENTION_MS.to_string()).await;
            is_in_doubt |= matches!(result, Err(NetworkException | RequestTimedOut));
        } else {
            // Over a year, and unique, so that a node with an earlier value is noticed.
            let long = ((1 << 35) + run.history().unique()).to_string();
            let is_set = set(&client, topic, policy, &long).await.is_ok() && run.goes_on(100..200).await;
            if is_set && !is_in_doubt && all_nodes_have(&client, topic, &long).await {
                for_each_log(run, topic, Log::end_expiry);
            }
        }
    }
}

/// Whatever their settings have been, all records must go once the retention is short.
pub(crate) async fn expire_all(run: &Run) {
    for (topic, _) in &run.plan.topics {
        retry(async || set(&run.sim, *topic, "delete", "1000").await).await.unwrap();
    }
    for partition in run.plan.partitions() {
        let ((topic, index), end) = (partition.key(), run.history().log(partition).end_at(now()));
        until(&format!("{partition:?} has expired"), async || {
            run.sim.start_offset(topic, index).await >= end
        })
        .await;
    }
}
