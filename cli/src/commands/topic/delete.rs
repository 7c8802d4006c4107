//! `thalweg topic delete`.

use std::fmt;
use std::process::ExitCode;

use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::{DeleteTopicsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::{Cluster, Isolation, To};

use crate::broker::{BrokerArgs, CHANGE_MS, Checked, Leaders, topics};
use crate::global::Global;
use crate::terminal::ask::Consent;
use crate::terminal::output::print_result;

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
    /// Without those of `unavailable_partitions`.
    offsets: i64,
    unavailable_partitions: usize,
    deleted: bool,
}

impl fmt::Display for Deleted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Deleted { topic, partitions, offsets, .. } = self;
        let many = if *partitions == 1 { "" } else { "s" };
        let at_least = if self.unavailable_partitions > 0 { "at least " } else { "" };
        write!(f, "{topic:?} with {partitions} partition{many} and {at_least}{offsets} offsets")
    }
}

/// Deletes a topic.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &DeleteArgs) -> anyhow::Result<ExitCode> {
    let name = &args.name;
    let deleted = broker.run(async |cluster| {
        let mut leaders = Leaders::of(&topics(cluster, Some(std::slice::from_ref(name))).await?);
        let logs = leaders.logs(cluster, Isolation::ReadUncommitted).await;
        leaders.warn();
        let (partitions, offsets) =
            (leaders.iter().count(), logs.values().map(|log| log.end - log.start).sum());
        let unavailable_partitions = partitions - logs.len();
        let topic = Deleted { topic: name, partitions, offsets, unavailable_partitions, deleted: true };
        args.consent
            .require(&format!("Permanently delete {topic}?"), &format!("{name:?} was not deleted"))?;
        delete(cluster, name).await?;
        Ok(topic)
    })?;
    print_result(global, &deleted, format_args!("deleted {deleted}"))?;
    Ok(ExitCode::SUCCESS)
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
            .or_not(format_args!("topic {name:?}"), "deleted")?;
    }
    Ok(())
}
