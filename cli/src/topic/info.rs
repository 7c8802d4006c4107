//! A topic as it is shown.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::Context;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::{DescribeLogDirsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::{ClientError, Cluster, To};
use thalweg_remote::modes::StorageMode;

use crate::Global;
use crate::broker::{At, Place, offsets, partitions, retry_moves, topics};
use crate::log::size;
use crate::output::{Out, table};
use crate::topic::settings::{Setting, changed};

/// A topic with its partitions and settings.
#[derive(Debug, Serialize)]
pub(super) struct TopicInfo {
    topic: String,
    id: String,
    partitions: Vec<PartitionInfo>,
    /// None if the broker does not tell them, or not us.
    settings: Option<Vec<Setting>>,
    /// None for the same reason.
    storage_mode: Option<StorageMode>,
    /// The partitions that are not in that mode yet, while there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions_to_move: Option<u32>,
}

#[derive(Debug, Serialize)]
struct PartitionInfo {
    partition: i32,
    leader: i32,
    replicas: Vec<i32>,
    in_sync: Vec<i32>,
    log_start: Option<i64>,
    /// Where the disk begins, if older records are in an object store.
    #[serde(skip_serializing_if = "Option::is_none")]
    disk_start: Option<i64>,
    log_end: Option<i64>,
    /// None if the broker does not say.
    bytes: Option<i64>,
}

impl TopicInfo {
    /// Asks for everything about a topic.
    pub(super) async fn ask(cluster: &mut Cluster, name: &str) -> anyhow::Result<TopicInfo> {
        retry_moves(async || TopicInfo::ask_once(cluster, name).await).await
    }

    async fn ask_once(cluster: &mut Cluster, name: &str) -> anyhow::Result<TopicInfo> {
        let found = topics(cluster, Some(&[name.to_owned()])).await?;
        let places = partitions(&found);
        let topic = found
            .into_iter()
            .next()
            .with_context(|| format!("topic {name:?}: the broker's response does not mention it"))?;
        let starts = offsets(cluster, &places, At::Start).await?;
        let ends = offsets(cluster, &places, At::End).await?;
        let mut settings = changed(cluster, name).await?;
        let partitions_to_move = settings.iter().flatten().find_map(Setting::partitions_to_move);
        settings.iter_mut().for_each(|all| all.retain(|it| it.partitions_to_move().is_none()));
        let is_tiered = settings.iter().flatten().any(Setting::is_tiering);
        let on_disk = match is_tiered {
            true => offsets(cluster, &places, At::DiskStart).await?,
            false => BTreeMap::new(),
        };
        let bytes = sizes(cluster, name, &places).await?;
        let partition =
            |partition: kafka_protocol::messages::metadata_response::MetadataResponsePartition| {
                let number = partition.partition_index;
                let place = (name.to_owned(), number);
                PartitionInfo {
                    partition: number,
                    leader: partition.leader_id.0,
                    replicas: partition.replica_nodes.iter().map(|node| node.0).collect(),
                    in_sync: partition.isr_nodes.iter().map(|node| node.0).collect(),
                    log_start: starts.get(&place).copied().flatten(),
                    disk_start: on_disk.get(&place).copied().flatten(),
                    log_end: ends.get(&place).copied().flatten(),
                    bytes: bytes.get(&number).copied(),
                }
            };
        Ok(TopicInfo {
            topic: name.to_owned(),
            id: topic.topic_id.to_string(),
            partitions: topic.partitions.into_iter().map(partition).collect(),
            storage_mode: settings.as_ref().map(|all| all.iter().find_map(Setting::mode).unwrap_or_default()),
            partitions_to_move,
            settings,
        })
    }

    /// Prints it.
    pub(super) fn show(&self, global: &Global) -> anyhow::Result<()> {
        let mut out = Out::new()?;
        if global.json {
            out.json(self)?;
            return Ok(out.flush()?);
        }
        out.line(format_args!("topic       {}", self.topic))?;
        out.line(format_args!("id          {}", self.id))?;
        out.line(format_args!("partitions  {}", self.partitions.len()))?;
        if let Some(mode) = self.storage_mode {
            let ((first, rest), [wal, segments, buffer]) = (mode.name().split_at(1), mode.component_names());
            out.paragraph(format_args!("Storage Mode: {}{rest}", first.to_uppercase()))?;
            out.line(format_args!("  WAL backend      {wal}"))?;
            out.line(format_args!("  segment backend  {segments}"))?;
            out.line(format_args!("  buffer strategy  {buffer}"))?;
            if let Some(count) = self.partitions_to_move {
                out.line(format_args!("  still to move    {count} of {} partitions", self.partitions.len()))?;
            }
        }
        out.line("")?;
        let or_unknown = |offset: Option<i64>| offset.map_or("-".to_owned(), |offset| offset.to_string());
        let row = |partition: &PartitionInfo| {
            [
                partition.partition.to_string(),
                partition.leader.to_string(),
                or_unknown(partition.log_start),
                or_unknown(partition.log_end),
                partition.bytes.map_or("-".to_owned(), |bytes| size(bytes.max(0).unsigned_abs())),
            ]
        };
        let rows: Vec<_> = self.partitions.iter().map(row).collect();
        table(&mut out, ["PARTITION", "LEADER", "LOG START", "LOG END", "BYTES"], &rows)?;
        let on_disk = self.partitions.iter().filter_map(|one| Some((one.partition, one.disk_start?)));
        for (partition, start) in on_disk {
            out.line(format_args!(
                "partition {partition} is on local disk from offset {start}; older records are in the \
                 object store"
            ))?;
        }
        let Some(settings) = &self.settings else {
            out.paragraph(
                "settings not shown: this user may not describe them, or the broker does not support that",
            )?;
            return Ok(out.flush()?);
        };
        let row = |setting: &Setting| {
            let value = setting.value.clone().unwrap_or("(hidden)".to_owned());
            [setting.key.clone(), value, setting.source.to_owned()]
        };
        let rows: Vec<_> = settings.iter().map(row).collect();
        if !rows.is_empty() {
            out.line("")?;
            table(&mut out, ["SETTING", "VALUE", "SET BY"], &rows)?;
        }
        Ok(out.flush()?)
    }
}

/// Bytes of each partition at its leader; nothing where the broker can't say, or may not to us.
async fn sizes(cluster: &mut Cluster, topic: &str, places: &[Place]) -> anyhow::Result<BTreeMap<i32, i64>> {
    let mut leaders: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for place in places {
        leaders.entry(place.leader).or_default().push(place.partition);
    }
    let mut found = BTreeMap::new();
    for (leader, partitions) in leaders {
        let topic = DescribableLogDirTopic::default()
            .with_topic(TopicName(StrBytes::from_string(topic.to_owned())))
            .with_partitions(partitions);
        let request = DescribeLogDirsRequest::default().with_topics(Some(vec![topic]));
        let answer = match cluster.call(To::Node(leader), &request).await {
            Err(ClientError::Unsupported { .. }) => return Ok(BTreeMap::new()),
            answer => answer?,
        };
        let topics = answer.results.into_iter().flat_map(|dir| dir.topics);
        let partitions =
            topics.flat_map(|topic| topic.partitions).filter(|partition| !partition.is_future_key);
        found.extend(partitions.map(|partition| (partition.partition_index, partition.partition_size)));
    }
    Ok(found)
}
