//! `thalweg topic list`.

use std::io::Write;
use std::process::ExitCode;

use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use serde::Serialize;

use crate::broker::{BrokerArgs, partition_list, topics};
use crate::global::Global;
use crate::terminal::output::{Out, remark, table, warn};

/// Arguments of `thalweg topic list`.
#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    /// Also list internal topics, such as __consumer_offsets
    #[arg(long)]
    internal: bool,
}

/// For `--json`.
#[derive(Serialize)]
struct JsonTopic {
    topic: String,
    id: String,
    partitions: usize,
    internal: bool,
    /// Its partitions without a leader.
    offline: Vec<i32>,
}

impl From<MetadataResponseTopic> for JsonTopic {
    fn from(topic: MetadataResponseTopic) -> JsonTopic {
        JsonTopic {
            topic: topic.name.map(|name| name.to_string()).unwrap_or_default(),
            id: topic.topic_id.to_string(),
            partitions: topic.partitions.len(),
            internal: topic.is_internal,
            offline: topic
                .partitions
                .iter()
                .filter(|it| it.leader_id.0 < 0)
                .map(|it| it.partition_index)
                .collect(),
        }
    }
}

/// Lists the topics by name.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &ListArgs) -> anyhow::Result<ExitCode> {
    let found = broker.run(async |cluster| topics(cluster, None).await)?;
    let shown = found.into_iter().filter(|topic| args.internal || !topic.is_internal);
    let found: Vec<JsonTopic> = shown.map(JsonTopic::from).collect();
    let offline = found.iter().flat_map(|it| it.offline.iter().map(|index| (it.topic.clone(), *index)));
    let offline = Vec::from_iter(offline);
    if !offline.is_empty() {
        warn(format_args!("offline: {}", partition_list(&offline)));
    }
    let mut out = Out::new()?;
    if global.json {
        found.iter().try_for_each(|topic| out.json(topic))?;
    } else if found.is_empty() {
        remark(format_args!("no topics yet; create one with `thalweg topic create NAME`"));
    } else {
        let rows: Vec<_> =
            found.into_iter().map(|topic| [topic.topic, topic.partitions.to_string()]).collect();
        table(&mut out, ["NAME", "PARTITIONS"], &rows)?;
    }
    out.flush()?;
    Ok(ExitCode::SUCCESS)
}
