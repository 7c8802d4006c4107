//! Transactions as their coordinators know them.

use std::collections::BTreeMap;

use anyhow::Context;
use kafka_protocol::messages::{
    DescribeTransactionsRequest, ListTransactionsRequest, ProducerId, TransactionalId,
};
use serde::Serialize;
use thalweg_broker::client::{Cluster, To};

use crate::broker::Checked;

pub(super) const ONGOING: &str = "Ongoing";
/// The states of a transaction that its coordinator has yet to finish.
pub(super) const OPEN: [&str; 3] = [ONGOING, "PrepareCommit", "PrepareAbort"];

/// A transactional id in a list.
#[derive(Serialize)]
pub(super) struct Listed {
    pub transactional_id: String,
    pub state: String,
    pub producer_id: i64,
    pub coordinator: i32,
}

/// A transactional id with its latest transaction.
#[derive(Serialize)]
pub(super) struct Described {
    #[serde(flatten)]
    pub listed: Listed,
    pub producer_epoch: i16,
    pub timeout_ms: i32,
    pub started_ms: Option<i64>,
    /// By topic.
    pub partitions: BTreeMap<String, Vec<i32>>,
}

/// The ids of all brokers that pass the request's filters, in order.
pub(super) async fn list(
    cluster: &mut Cluster,
    request: &ListTransactionsRequest,
) -> anyhow::Result<Vec<Listed>> {
    let mut found = Vec::new();
    for coordinator in cluster.nodes() {
        let response = cluster.call(To::Node(coordinator), request).await?;
        Checked(response.error_code, None).or_say(|| format!("transactions of broker {coordinator}"))?;
        found.extend(response.transaction_states.into_iter().map(|it| Listed {
            transactional_id: it.transactional_id.to_string(),
            state: it.transaction_state.to_string(),
            producer_id: it.producer_id.0,
            coordinator,
        }));
    }
    found.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
    Ok(found)
}

/// A request for the ids that have an open transaction.
pub(super) fn only_open() -> ListTransactionsRequest {
    ListTransactionsRequest::default().with_state_filters(OPEN.map(Into::into).into())
}

/// The id under which a coordinator has an open transaction of this producer in this partition.
pub(super) async fn owner(
    cluster: &mut Cluster,
    producer_id: i64,
    (topic, partition): (&str, i32),
) -> anyhow::Result<Option<String>> {
    let request = only_open().with_producer_id_filters(vec![ProducerId(producer_id)]);
    let Some(listed) = list(cluster, &request).await?.pop() else { return Ok(None) };
    let partitions = describe(cluster, &listed.transactional_id).await?.partitions;
    Ok(partitions.get(topic).is_some_and(|it| it.contains(&partition)).then_some(listed.transactional_id))
}

pub(super) async fn describe(cluster: &mut Cluster, id: &str) -> anyhow::Result<Described> {
    let coordinator = cluster.transaction_coordinator(id).await?;
    let ids = vec![TransactionalId(id.to_owned().into())];
    let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
    let mut response = cluster.call(To::Node(coordinator), &request).await?;
    let found = response.transaction_states.pop().context("the broker's response has no transaction")?;
    Checked(found.error_code, None).or_say(|| format!("transactional id {id:?}"))?;
    Ok(Described {
        listed: Listed {
            transactional_id: id.to_owned(),
            state: found.transaction_state.to_string(),
            producer_id: found.producer_id.0,
            coordinator,
        },
        producer_epoch: found.producer_epoch,
        timeout_ms: found.transaction_timeout_ms,
        started_ms: Some(found.transaction_start_time_ms).filter(|ms| *ms >= 0),
        partitions: found.topics.into_iter().map(|it| (it.topic.to_string(), it.partitions)).collect(),
    })
}
