//! `thalweg topic delete`.

use std::process::ExitCode;

use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{DeleteTopicsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::{Cluster, To};

use crate::Global;
use crate::ask::Consent;
use crate::broker::{At, BrokerArgs, CHANGE_MS, Checked, offsets, partitions, retry_moves, topics};
use crate::output::print_result;

/// Arguments of `thalweg topic delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    /// The topic's name
    name: String,
    #[command(flatten)]
    consent: Consent,
}

/// For `--json`: the topic as it was.
#[derive(Serialize)]
struct Deleted<'a> {
    topic: &'a str,
    partitions: usize,
    offsets: i64,
    deleted: bool,
}

/// How many partitions and offsets a topic has.
async fn size(cluster: &mut Cluster, name: &str) -> anyhow::Result<(usize, i64)> {
    let places = partitions(&topics(cluster, Some(&[name.to_owned()])).await?);
    let starts: i64 = offsets(cluster, &places, At::Start).await?.into_values().flatten().sum();
    let ends: i64 = offsets(cluster, &places, At::End).await?.into_values().flatten().sum();
    Ok((places.len(), ends - starts))
}

/// Deletes a topic.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &DeleteArgs) -> anyhow::Result<ExitCode> {
    let name = &args.name;
    let (partitions, offsets) = broker.run(async |cluster| {
        let (partitions, count) = retry_moves(async || size(cluster, name).await).await?;
        let question = format!("Permanently delete {}?", what(name, partitions, count));
        args.consent.require(&question, &format!("{name:?} was not deleted"))?;
        delete(cluster, name).await?;
        Ok((partitions, count))
    })?;
    print_result(
        global,
        &Deleted { topic: name, partitions, offsets, deleted: true },
        format_args!("deleted {}", what(name, partitions, offsets)),
    )?;
    Ok(ExitCode::SUCCESS)
}

fn what(name: &str, partitions: usize, offsets: i64) -> String {
    let many = if partitions == 1 { "" } else { "s" };
    format!("{name:?} with {partitions} partition{many} and {offsets} offsets")
}

async fn delete(cluster: &mut Cluster, name: &str) -> anyhow::Result<()> {
    let topic = TopicName(StrBytes::from_string(name.to_owned()));
    let broker = cluster.connection(To::Controller).await?;
    let request = DeleteTopicsRequest::default().with_timeout_ms(CHANGE_MS);
    let request = if broker.version::<DeleteTopicsRequest>()? >= 6 {
        request.with_topics(vec![DeleteTopicState::default().with_name(Some(topic))])
    } else {
        request.with_topic_names(vec![topic])
    };
    for result in broker.call(&request).await?.responses {
        Checked(result.error_code, result.error_message.as_ref())
            .or_say(|| format!("topic {name:?} was not deleted"))?;
    }
    Ok(())
}
