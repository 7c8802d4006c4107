//! A topic as it is shown.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::Context;
use bytes::Buf;
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::{DescribeLogDirsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use serde::Serialize;
use thalweg_broker::client::{ClientError, Cluster, Isolation, Lookup, To};
use thalweg_broker::protocol::STORE_BYTES_TAG;
use thalweg_remote::modes::StorageMode;

use crate::broker::{Key, Leaders, PerPartition, node_list, topics};
use crate::commands::topic::settings::{self, Setting};
use crate::global::Global;
use crate::terminal::output::{Out, or_dash, size, table};
use crate::terminal::times;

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
    /// None for the same reason.
    retention: Option<Retention>,
    /// The partitions that are not in that mode yet, while there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions_to_move: Option<u32>,
}

/// When records are deleted, whether that was set or is the default. A limit of -1 is none.
#[derive(Debug, Serialize)]
struct Retention {
    cleanup_policy: String,
    ms: i64,
    /// For each partition.
    bytes: i64,
}

impl Retention {
    fn of(settings: &[Setting]) -> Option<Retention> {
        let value = |key: &str| settings.iter().find(|it| it.key == key)?.value.clone();
        let (ms, bytes) = (value("retention.ms")?.parse().ok()?, value("retention.bytes")?.parse().ok()?);
        Some(Retention { cleanup_policy: value("cleanup.policy")?, ms, bytes })
    }

    fn in_words(&self) -> String {
        let age = u64::try_from(self.ms).ok().map(times::duration);
        let bytes = u64::try_from(self.bytes).ok().map(|bytes| format!("{} per partition", size(bytes)));
        let limits = age.into_iter().chain(bytes).filter(|_| self.cleanup_policy.contains("delete"));
        let limits = Some(Vec::from_iter(limits).join(" or ")).filter(|it| !it.is_empty());
        let compacted = if self.cleanup_policy.contains("compact") { ", compacted" } else { "" };
        format!("{}{compacted}", limits.as_deref().unwrap_or("forever"))
    }
}

#[derive(Debug, Serialize)]
struct PartitionInfo {
    partition: i32,
    /// -1 if it is offline.
    leader: i32,
    replicas: Vec<i32>,
    in_sync: Vec<i32>,
    log_start: Option<i64>,
    /// Where the disk begins, if older records are in an object store.
    #[serde(skip_serializing_if = "Option::is_none")]
    disk_start: Option<i64>,
    log_end: Option<i64>,
    /// On its leader's disk, or in the object store if it is diskless. None if the broker does not say.
    bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    store_bytes: Option<u64>,
    /// Why its offsets are unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl TopicInfo {
    /// Asks for everything about a topic. Its settings include the defaults only `with_defaults`.
    pub(super) async fn ask(
        cluster: &mut Cluster,
        name: &str,
        with_defaults: bool,
    ) -> anyhow::Result<TopicInfo> {
        let found = topics(cluster, Some(&[name.to_owned()])).await?;
        let topic = found
            .first()
            .with_context(|| format!("topic {name:?}: the broker's response does not mention it"))?;
        let mut settings = settings::all(cluster, name).await?;
        let partitions_to_move = settings.iter().flatten().find_map(Setting::partitions_to_move);
        let storage_mode =
            settings.as_ref().map(|all| all.iter().find_map(Setting::mode).unwrap_or_default());
        let retention = settings.as_deref().and_then(Retention::of);
        let mut leaders = Leaders::of(&found);
        let logs = leaders.logs(cluster, Isolation::ReadUncommitted).await;
        let is_diskless = storage_mode == Some(StorageMode::Diskless);
        let on_disk = match settings.iter().flatten().any(Setting::is_tiering) {
            // This only adds a note, so its errors are left out.
            true => leaders.clone().offsets(cluster, Lookup::DiskStart).await,
            false => BTreeMap::new(),
        };
        let bytes = leaders.ask(cluster, sizes).await;
        leaders.warn();
        let partitions = leaders.iter().map(|(key, partition)| {
            let (disk_bytes, store_bytes) = bytes.get(key).copied().unzip();
            PartitionInfo {
                partition: key.1,
                leader: partition.leader,
                replicas: partition.replicas.clone(),
                in_sync: partition.in_sync.clone(),
                log_start: logs.get(key).map(|log| log.start),
                disk_start: on_disk.get(key).copied().filter(|start| *start >= 0),
                log_end: logs.get(key).map(|log| log.end),
                bytes: store_bytes.flatten().filter(|_| is_diskless).or(disk_bytes),
                store_bytes: store_bytes.flatten(),
                error: partition.error.clone(),
            }
        });
        let is_shown =
            |it: &Setting| it.partitions_to_move().is_none() && (with_defaults || !it.is_default());
        settings.iter_mut().for_each(|all| all.retain(is_shown));
        Ok(TopicInfo {
            topic: name.to_owned(),
            id: topic.topic_id.to_string(),
            partitions: partitions.collect(),
            settings,
            storage_mode,
            retention,
            partitions_to_move,
        })
    }

    fn show_partitions(&self, out: &mut Out) -> std::io::Result<()> {
        let row = |partition: &PartitionInfo| {
            [
                partition.partition.to_string(),
                or_dash(Some(partition.leader).filter(|leader| *leader >= 0)),
                node_list(&partition.replicas),
                node_list(&partition.in_sync),
                or_dash(partition.log_start),
                or_dash(partition.log_end),
                or_dash(partition.bytes.map(size)),
            ]
        };
        let rows: Vec<_> = self.partitions.iter().map(row).collect();
        table(out, ["PARTITION", "LEADER", "REPLICAS", "ISR", "LOG START", "LOG END", "BYTES"], &rows)?;
        for PartitionInfo { partition, disk_start, store_bytes, .. } in &self.partitions {
            let Some(start) = disk_start else { continue };
            let stored = store_bytes.map(|bytes| format!(", which has {}", size(bytes))).unwrap_or_default();
            out.line(format_args!(
                "partition {partition} is on local disk from offset {start}; older records are in the \
                 object store{stored}"
            ))?;
        }
        Ok(())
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
        let offline =
            Vec::from_iter(self.partitions.iter().filter(|it| it.leader < 0).map(|it| it.partition));
        if !offline.is_empty() {
            out.line(format_args!("offline     {}", node_list(&offline)))?;
        }
        if let Some(retention) = &self.retention {
            out.line(format_args!("retention   {}", retention.in_words()))?;
        }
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
        self.show_partitions(&mut out)?;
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

/// The bytes of one topic's partitions on their leader's disk and in the object store. It leaves out what
/// the broker cannot say, or may not say to this user.
async fn sizes(
    cluster: &mut Cluster,
    leader: i32,
    keys: &[Key],
) -> Result<PerPartition<(u64, Option<u64>)>, ClientError> {
    let Some((name, _)) = keys.first() else { return Ok(Vec::new()) };
    let topic = DescribableLogDirTopic::default()
        .with_topic(TopicName(StrBytes::from_string(name.clone())))
        .with_partitions(keys.iter().map(|key| key.1).collect());
    let mut request = DescribeLogDirsRequest::default().with_topics(Some(vec![topic]));
    request.unknown_tagged_fields.insert(STORE_BYTES_TAG, Default::default());
    let response = match cluster.call(To::Node(leader), &request).await {
        Err(ClientError::Unsupported { .. }) => return Ok(Vec::new()),
        response => response?,
    };
    let mut found = Vec::new();
    for topic in response.results.into_iter().flat_map(|dir| dir.topics) {
        let entries = topic.unknown_tagged_fields.get(&STORE_BYTES_TAG).into_iter();
        let entries = entries.flat_map(|all| all.as_chunks::<{ size_of::<i32>() + size_of::<u64>() }>().0);
        let entries = entries.map(|entry| &entry[..]);
        let in_store = BTreeMap::from_iter(entries.map(|mut entry| (entry.get_i32(), entry.get_u64())));
        for partition in topic.partitions.iter().filter(|partition| !partition.is_future_key) {
            let (index, on_disk) =
                (partition.partition_index, partition.partition_size.max(0).unsigned_abs());
            found.push(((name.clone(), index), Ok((on_disk, in_store.get(&index).copied()))));
        }
    }
    Ok(found)
}
