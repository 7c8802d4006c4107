//! Where `group reset-offsets` moves a group.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{anyhow, bail, ensure};
use thalweg_broker::client::{Cluster, Isolation};

use crate::broker::{Key, Leaders, Selection, topics};
use crate::commands::group::committed::{Offsets, committed};
use crate::commands::group::offsets_file;
use crate::terminal::errors::WithHint;
use crate::terminal::output::warn;
use crate::values::{number, time};

/// The flags that give the new offsets.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(super) struct TargetArgs {
    /// The new position: earliest, latest, an offset, +N or -N to shift, or a time such as
    /// 2026-05-17T08:30:00Z
    #[arg(long, value_name = "POSITION", value_parser = parse_position, allow_negative_numbers = true)]
    to: Option<Target>,
    /// Move by this many offsets, or back if it is negative; without a commit, from the log's start
    #[arg(long, value_name = "N", value_parser = number::count::<i64>, allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// Copy the committed offsets of another group
    #[arg(long, value_name = "GROUP", alias = "from-group")]
    to_group: Option<String>,
    /// Take the offsets from lines of TOPIC PARTITION OFFSET, or from saved output of `group describe --json`
    #[arg(long, value_name = "FILE", alias = "from-file")]
    to_file: Option<PathBuf>,
}

/// Where a group is to go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Start,
    End,
    /// Milliseconds since 1970.
    Time(i64),
    Offset(i64),
    Shift(i64),
    Each(BTreeMap<Key, i64>),
}

fn parse_position(text: &str) -> Result<Target, String> {
    match text.trim().to_lowercase().as_str() {
        "earliest" | "start" | "beginning" => return Ok(Target::Start),
        "latest" | "end" => return Ok(Target::End),
        _ => {}
    }
    let rule = "expected earliest, latest, an offset, +N, -N, or a time since 1970";
    match number::count(text) {
        Ok(by) if text.trim().starts_with(['+', '-']) => Ok(Target::Shift(by)),
        Ok(offset) => Ok(Target::Offset(offset)),
        Err(_) => match time::timestamp_ms(text).map_err(|cause| format!("{rule} ({cause})"))? {
            ..0 => Err(rule.to_owned()),
            ms => Ok(Target::Time(ms)),
        },
    }
}

impl TargetArgs {
    /// Reads the file or the other group, if there is one.
    pub(super) async fn resolve(&self, cluster: &mut Cluster) -> anyhow::Result<Target> {
        if let Some(path) = &self.to_file {
            return offsets_file::read(path).map(Target::Each);
        }
        if let Some(group) = &self.to_group {
            let offsets = committed(cluster, group).await?.into_iter();
            let offsets = BTreeMap::from_iter(offsets.filter_map(|(key, offset)| Some((key, offset?))));
            ensure!(!offsets.is_empty(), "group {group:?} has no committed offsets to copy");
            return Ok(Target::Each(offsets));
        }
        self.to.clone().or(self.shift_by.map(Target::Shift)).ok_or_else(|| anyhow!("give --to"))
    }
}

impl Target {
    /// The partitions to reset. Without a selection, those are the copied ones, or else all partitions of the
    /// topics in which the group has `committed`.
    pub(super) async fn partitions(
        &self,
        cluster: &mut Cluster,
        selection: &Selection,
        committed: &Offsets,
    ) -> anyhow::Result<Leaders> {
        let selected = selection.find(cluster).await?;
        let Target::Each(offsets) = self else {
            if let Some(selected) = selected {
                return Ok(selected);
            }
            let (mut all, names) = (Leaders::of(&topics(cluster, None).await?), topic_names(committed));
            all.retain(|(topic, _)| names.contains(topic));
            return Ok(all);
        };
        if let Some(mut selected) = selected {
            selected.retain(|key| offsets.contains_key(key));
            ensure!(selected.iter().count() > 0, "there is no offset to copy for the selected partitions");
            return Ok(selected);
        }
        let mut all = Leaders::of(&topics(cluster, Some(&Vec::from_iter(topic_names(offsets)))).await?);
        if let Some((topic, partition)) = offsets.keys().find(|key| !all.contains(key)) {
            bail!("topic {topic:?} has no partition {partition}");
        }
        all.retain(|key| offsets.contains_key(key));
        Ok(all)
    }

    /// The new offset of each partition that responds. One outside the log becomes its start or its end.
    pub(super) async fn offsets(
        &self,
        cluster: &mut Cluster,
        leaders: &mut Leaders,
        committed: &Offsets,
    ) -> anyhow::Result<BTreeMap<Key, i64>> {
        let logs = leaders.logs(cluster, Isolation::ReadUncommitted).await;
        let mut at_time = BTreeMap::new();
        match *self {
            Target::Time(ms) => at_time = leaders.at_time(cluster, &logs, ms).await,
            Target::Offset(offset) => {
                refuse_timestamp_as_offset(offset, logs.values().map(|log| log.end).max().unwrap_or(0))?;
            }
            _ => {}
        }
        let offsets = logs.into_iter().filter_map(|(key, log)| {
            let within = |offset: i64| offset.clamp(log.start, log.end);
            let offset = match self {
                Target::Start => log.start,
                Target::End => log.end,
                Target::Time(_) => *at_time.get(&key)?,
                Target::Offset(offset) => within(*offset),
                Target::Shift(by) => {
                    within(within(committed.get(&key).copied().flatten().unwrap_or(0)).saturating_add(*by))
                }
                Target::Each(offsets) => {
                    let (offset, (topic, partition)) = (*offsets.get(&key)?, &key);
                    if within(offset) != offset {
                        warn(format_args!(
                            "offset {offset} is outside {topic}-{partition}, which has {log:?}"
                        ));
                    }
                    within(offset)
                }
            };
            Some((key, offset))
        });
        Ok(offsets.collect())
    }
}

fn topic_names<T>(offsets: &BTreeMap<Key, T>) -> BTreeSet<String> {
    offsets.keys().map(|(topic, _)| topic.clone()).collect()
}

/// An offset past the end becomes the end, so a timestamp that is taken for one would skip every record.
fn refuse_timestamp_as_offset(offset: i64, end_max: i64) -> anyhow::Result<()> {
    match time::as_recent_time(offset).filter(|_| offset > end_max) {
        None => Ok(()),
        Some(time) => Err(anyhow!(
            "--to {offset} is an offset past the end of every partition, and looks like a timestamp"
        ))
        .hint(format!("write --to {time} for that time, or --to latest for the end")),
    }
}

#[test]
fn a_position_is_a_word_an_offset_a_shift_or_a_time() {
    assert_eq!(parse_position("earliest"), Ok(Target::Start));
    assert_eq!(parse_position("42"), Ok(Target::Offset(42)));
    assert_eq!(
        [parse_position("+1"), parse_position("-1k")],
        [Ok(Target::Shift(1)), Ok(Target::Shift(-1000))]
    );
    assert_eq!(parse_position("1970-01-01T00:00:01Z"), Ok(Target::Time(1000)));
    assert!(parse_position("1969-01-01T00:00:00Z").is_err() && parse_position("yesterday").is_err());
}
