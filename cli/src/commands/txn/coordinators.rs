//! Transactions as their coordinators know them.

use std::collections::BTreeMap;

use anyhow::Context;
use kafka_protocol::messages::{DescribeTransactionsRequest, ListTransactionsRequest, TransactionalId};
use serde::Serialize;
use thalweg_broker::client::{Cluster, To};

use crate::broker::{Checked, Gaps, ask_every_broker, retry_moves};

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

/// The ids that pass the request's filters, in order, and the coordinators that are missing from them.
pub(super) async fn list(
    cluster: &mut Cluster,
    request: &ListTransactionsRequest,
) -> anyhow::Result<(Vec<Listed>, Gaps)> {
    let list = async |cluster: &mut Cluster, coordinator| {
        let response = cluster.call(To::Node(coordinator), request).await?;
        Checked(response.error_code, None).or_say(|| format!("transactions of broker {coordinator}"))?;
        let listed = response.transaction_states.into_iter().map(|it| Listed {
            transactional_id: it.transactional_id.to_string(),
            state: it.transaction_state.to_string(),
            producer_id: it.producer_id.0,
            coordinator,
        });
        Ok(listed.collect())
    };
    let (mut found, gaps) = ask_every_broker(cluster, list).await?;
    found.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
    Ok((found, gaps))
}

/// A request for the ids that have an open transaction.
pub(super) fn only_open() -> ListTransactionsRequest {
    ListTransactionsRequest::default().with_state_filters(OPEN.map(Into::into).into())
}

/// The id among `open` under which this producer has a transaction in this partition.
pub(super) async fn owner(
    cluster: &mut Cluster,
    open: &[Listed],
    producer_id: i64,
    (topic, partition): (&str, i32),
) -> anyhow::Result<Option<String>> {
    let Some(listed) = open.iter().rfind(|it| it.producer_id == producer_id) else { return Ok(None) };
    let id = &listed.transactional_id;
    let partitions = retry_moves(async || describe(cluster, id).await).await?.partitions;
    Ok(partitions.get(topic).is_some_and(|it| it.contains(&partition)).then(|| id.clone()))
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
