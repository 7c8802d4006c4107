//! `thalweg txn abort`.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use kafka_protocol::messages::{
    InitProducerIdRequest, ProducerId, TopicName, TransactionalId, WriteTxnMarkersRequest,
};
use serde::Serialize;
use thalweg_broker::client::{Cluster, To};
use tokio::time::{Instant, sleep};

use crate::broker::{BrokerArgs, CHANGE_MS, Checked};
use crate::commands::txn::coordinators::{self, ONGOING};
use crate::commands::txn::partitions::open_in;
use crate::global::Global;
use crate::terminal::ask::Consent;
use crate::terminal::output::print_result;

const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Arguments of `thalweg txn abort`.
#[derive(Debug, clap::Args)]
pub(crate) struct AbortArgs {
    /// The transactional id; its producer is fenced
    #[arg(required_unless_present = "topic")]
    id: Option<String>,
    /// Abort a hanging transaction, which no coordinator knows, in one partition of this topic
    #[arg(short, long, conflicts_with = "id", requires = "partition", requires = "start_offset")]
    topic: Option<String>,
    /// The partition of the hanging transaction
    #[arg(short, long, requires = "topic", conflicts_with = "id")]
    partition: Option<i32>,
    /// The transaction's first offset, as `txn describe --topic` shows it
    #[arg(long, requires = "topic", conflicts_with = "id", value_name = "OFFSET")]
    start_offset: Option<i64>,
    #[command(flatten)]
    consent: Consent,
}

/// For `--json`.
#[derive(Serialize)]
struct Aborted {
    producer_id: i64,
    aborted: bool,
}

pub(super) fn run(global: &Global, broker: &BrokerArgs, args: &AbortArgs) -> anyhow::Result<()> {
    let confirm = |what: String| {
        args.consent.require(&format!("Abort {what}?"), &format!("{what} was not aborted")).map(|()| what)
    };
    let (what, producer_id) = match (&args.id, &args.topic, args.partition, args.start_offset) {
        (Some(id), ..) => {
            (confirm(format!("the transaction of {id:?}"))?, broker.run(async |it| fence(it, id).await)?)
        }
        (None, Some(topic), Some(partition), Some(start)) => (
            confirm(format!("the transaction at offset {start} of {topic}-{partition}"))?,
            broker.run(async |cluster| write_marker(cluster, topic, partition, start).await)?,
        ),
        _ => bail!("give a transactional id, or --topic, --partition and --start-offset"),
    };
    print_result(global, &Aborted { producer_id, aborted: true }, format_args!("aborted {what}"))?;
    Ok(())
}

/// Starts a new producer with the id, which makes the coordinator abort. Returns the former producer's id.
async fn fence(cluster: &mut Cluster, id: &str) -> anyhow::Result<i64> {
    let found = coordinators::describe(cluster, id).await?;
    let state = &found.listed.state;
    ensure!(state == ONGOING, "{id:?} has no transaction to abort: its state is {state}");
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(id.to_owned().into())))
        .with_transaction_timeout_ms(found.timeout_ms);
    let deadline = Instant::now() + Duration::from_millis(CHANGE_MS.unsigned_abs().into());
    loop {
        let coordinator = cluster.transaction_coordinator(id).await?;
        let code = cluster.call(To::Node(coordinator), &request).await?.error_code;
        let is_retriable =
            |it: ResponseError| it.is_retriable() || it == ResponseError::ConcurrentTransactions;
        if !ResponseError::try_from_code(code).is_some_and(is_retriable) || Instant::now() >= deadline {
            Checked(code, None).or_not(format_args!("the transaction of {id:?}"), "aborted")?;
            return Ok(found.listed.producer_id);
        }
        sleep(RETRY_AFTER).await;
    }
}

/// Ends a transaction in one partition. Returns its producer's id.
async fn write_marker(cluster: &mut Cluster, topic: &str, partition: i32, start: i64) -> anyhow::Result<i64> {
    let (all, gaps) = open_in(cluster, topic, Some(partition)).await?;
    // A coordinator that has not responded may still commit the transaction.
    gaps.check().context("nothing was aborted")?;
    let open = all.into_iter().find(|open| open.start_offset == start);
    let open = open.with_context(|| format!("no open transaction starts at offset {start}"))?;
    if let Some(id) = open.transactional_id {
        // Its other partitions could still commit.
        bail!("the transaction belongs to {id:?}, and its coordinator will end it: abort it by that id");
    }
    let place = WritableTxnMarkerTopic::default()
        .with_name(TopicName(topic.to_owned().into()))
        .with_partition_indexes(vec![partition]);
    let marker = WritableTxnMarker::default()
        .with_producer_id(ProducerId(open.producer_id))
        .with_producer_epoch(open.producer_epoch)
        .with_coordinator_epoch(open.coordinator_epoch.max(0))
        .with_topics(vec![place]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let response = cluster.call(To::Node(open.leader), &request).await?;
    for result in response.markers.iter().flat_map(|it| &it.topics).flat_map(|it| &it.partitions) {
        Checked(result.error_code, None)
            .or_not(format_args!("the transaction in {topic}-{partition}"), "aborted")?;
    }
    Ok(open.producer_id)
}
