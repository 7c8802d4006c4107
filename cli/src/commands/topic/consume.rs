//! `thalweg topic consume`.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{ControlFlow, Range};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use thalweg::Offset;
use thalweg_broker::batch::BatchHeader;
use thalweg_broker::client::{Cluster, Consumer, Fetched, Isolation, TopicClient};

use crate::broker::{BrokerArgs, Key, Leaders};
use crate::commands::topic::flags::{self, Separator, nearest};
use crate::global::Global;
use crate::records::entry::{Visit, visit_kafka_batch};
use crate::records::reading::{IsolationLevel, Place, Printer, RecordFormat};
use crate::records::trimmed::Trimmed;
use crate::terminal::output::{exit_when_reader_is_gone, warn};
use crate::values::{number, time};

/// Arguments of `thalweg topic consume`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Offsets and --last apply to each partition. The command joins no consumer group.")]
pub(crate) struct ConsumeArgs {
    /// The topic's name
    name: String,
    /// The partitions to read, separated by commas [default: all]
    #[arg(
        long = "partition", short, alias = "partitions", value_name = "N", value_delimiter = ',',
        value_parser = number::count_in(0..=i32::MAX)
    )]
    partitions: Vec<i32>,
    /// Where to start: earliest, latest, an offset, or -N for N offsets before the end
    #[arg(
        long, short = 'o', alias = "offset", value_name = "OFFSET", default_value = "earliest",
        allow_hyphen_values = true, value_parser = Place::parse
    )]
    from: Place,
    /// Start at the first record with this time or later: RFC 3339, the output of `date`, @SECONDS, "2h ago",
    /// or milliseconds since 1970
    #[arg(
        long, value_name = "TIME", allow_hyphen_values = true, value_parser = time::timestamp_ms,
        conflicts_with = "from"
    )]
    from_timestamp: Option<i64>,
    /// Start this many records before the end
    #[arg(
        long, value_name = "N", value_parser = number::count::<usize>,
        conflicts_with_all = ["from", "from_timestamp"]
    )]
    last: Option<usize>,
    /// The offset to stop before, or -N for N offsets before the end
    #[arg(
        long, value_name = "OFFSET", default_value = "latest", allow_hyphen_values = true,
        value_parser = Place::parse
    )]
    to: Place,
    /// Stop before the first record with this time or later
    #[arg(
        long, value_name = "TIME", allow_hyphen_values = true, value_parser = time::timestamp_ms,
        conflicts_with = "to"
    )]
    to_timestamp: Option<i64>,
    /// Keep printing records as they arrive
    #[arg(long, short, conflicts_with_all = ["to", "to_timestamp"])]
    follow: bool,
    /// Stop after this many records in all
    #[arg(long, short = 'n', value_name = "N", value_parser = number::count::<u64>)]
    max: Option<u64>,
    /// How to print a record [default: value, or json with --json]
    #[arg(long, value_enum)]
    format: Option<RecordFormat>,
    /// Print the key and this text before each value; \t is a tab
    #[arg(long, short = 'K', value_name = "TEXT", value_parser = Separator::parse)]
    key_separator: Option<Separator>,
    /// Which records of transactions to print
    #[arg(long, value_name = "LEVEL", value_enum, default_value_t)]
    isolation: IsolationLevel,
    #[command(flatten)]
    trimmed: Trimmed,
}

/// Prints a topic's records. An offline partition fails the command only after the others have been read.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &ConsumeArgs) -> anyhow::Result<ExitCode> {
    let format = RecordFormat::chosen(args.format, global.json);
    ensure!(
        format == RecordFormat::Value || args.key_separator.is_none(),
        "--key-separator needs --format value"
    );
    let mut printer = Printer::new(format, args.max)?;
    printer.key_separator = args.key_separator.clone().map(|separator| separator.0);
    if args.follow {
        exit_when_reader_is_gone()?;
    }
    broker.run_with_connector(async |_, connector| {
        let mut topic =
            TopicClient::open(connector.connect().await?, &args.name, connector.timeout()).await?;
        let mut leaders = flags::leaders(&mut topic, &args.partitions, connector.timeout()).await?;
        let mut ranges = args.ranges(topic.cluster(), &mut leaders).await?;
        let mut consumer = Consumer::new(topic, args.isolation.into());
        if let Some(count) = args.last {
            keep_last(&mut consumer, &mut ranges, count).await?;
        }
        let failed = leaders.check().context("some partitions were not read");
        if args.follow && failed.is_err() {
            return failed;
        }
        for (partition, range) in ranges {
            consumer.assign(partition, range.start..if args.follow { i64::MAX } else { range.end });
        }
        if args.follow && args.partitions.is_empty() {
            // A retry since the selection may have found more, which have not been assigned.
            consumer.follow_new_partitions(leaders.iter().count() as i32);
        }
        print(&mut consumer, &mut printer, args.trimmed).await.and(failed)
    })?;
    Ok(ExitCode::SUCCESS)
}

impl ConsumeArgs {
    /// The offsets between the start and the end that were given.
    async fn ranges(
        &self,
        cluster: &mut Cluster,
        leaders: &mut Leaders,
    ) -> anyhow::Result<BTreeMap<i32, Range<i64>>> {
        if let (Place::Offset(from), Place::Offset(to)) = (self.from, self.to) {
            ensure!(from <= to, "--from {from} is after --to {to}");
        }
        if let (Some(from), Some(to)) = (self.from_timestamp, self.to_timestamp) {
            ensure!(from <= to, "--from-timestamp is after --to-timestamp");
        }
        // A start that was given may lie behind an open transaction, where the visible records end.
        let is_given = matches!(self.from, Place::Offset(_)) || self.from_timestamp.is_some();
        let isolation = Isolation::from(self.isolation);
        let stored = match is_given && isolation == Isolation::ReadCommitted {
            true => Some(leaders.logs(cluster, Isolation::ReadUncommitted).await),
            false => None,
        };
        let logs = leaders.logs(cluster, isolation).await;
        let stored = stored.as_ref().unwrap_or(&logs);
        // Partitions differ in length, so one that has the offset is enough.
        if let (Place::Offset(offset), Some(((name, partition), first))) =
            (self.from, stored.first_key_value())
            && !nearest(stored, self.from).values().any(|nearest| nearest.unsigned_abs() == offset)
        {
            bail!("offset {offset} is out of range: partition {partition} of {name:?} has {first:?}");
        }
        let starts = match self.from_timestamp {
            Some(ms) => leaders.at_time(cluster, stored, ms).await,
            None => nearest(stored, self.from),
        };
        let is_held_back = |key: &Key, end: i64| {
            starts.get(key).is_some_and(|start| end <= *start && *start < stored[key].end)
        };
        if let Some(((name, partition), log)) = logs.iter().find(|(key, log)| is_held_back(key, log.end)) {
            warn(format_args!(
                "a transaction that is open since offset {} holds back the records of partition {partition}; \
                 `thalweg txn describe --topic {name}` shows it, and `--isolation read-uncommitted` reads on",
                log.end
            ));
        }
        let ends = match self.to_timestamp {
            Some(ms) => leaders.at_time(cluster, &logs, ms).await,
            None => nearest(&logs, self.to),
        };
        Ok(starts.iter().filter_map(|(key, start)| Some((key.1, *start..*ends.get(key)?))).collect())
    }
}

async fn print(consumer: &mut Consumer, printer: &mut Printer, trimmed: Trimmed) -> anyhow::Result<()> {
    while !printer.is_done()
        && let Some(fetched) = consumer.fetch().await?
    {
        if fetched.is_trimmed {
            let Fetched { partition, offsets, .. } = &fetched;
            let count = (offsets.end - offsets.start).unsigned_abs();
            trimmed.check(format_args!("partition {partition}, offsets {offsets:?}"), count)?;
        }
        printer.partition = Some(fetched.partition);
        visit(&fetched, &mut |record| printer.record(record))?;
        printer.flush()?;
    }
    Ok(())
}

fn visit(fetched: &Fetched, visit: &mut Visit<'_>) -> anyhow::Result<()> {
    let offset = |offset: i64| Offset(offset.unsigned_abs());
    let wanted = offset(fetched.offsets.start)..offset(fetched.offsets.end);
    for batch in &fetched.batches {
        let visited = visit_kafka_batch(batch, offset(BatchHeader::read(batch)?.base_offset), &wanted, visit);
        if visited.with_context(|| format!("partition {}", fetched.partition))?.is_break() {
            break;
        }
    }
    Ok(())
}

/// Narrows each range to its last `count` records. Markers, aborted records and compaction leave offsets
/// without a record, so this reads ever further back until it has found enough.
async fn keep_last(
    consumer: &mut Consumer,
    ranges: &mut BTreeMap<i32, Range<i64>>,
    count: usize,
) -> anyhow::Result<()> {
    let (mut searched, mut span) =
        (Vec::from_iter(ranges.keys().copied()), i64::try_from(count).unwrap_or(i64::MAX));
    while !searched.is_empty() {
        let from = |range: &Range<i64>| range.end.saturating_sub(span).max(range.start);
        let mut found = BTreeMap::<i32, VecDeque<Offset>>::new();
        for partition in &searched {
            consumer.assign(*partition, from(&ranges[partition])..ranges[partition].end);
        }
        while let Some(fetched) = consumer.fetch().await? {
            let last = found.entry(fetched.partition).or_default();
            visit(&fetched, &mut |record| {
                if last.len() == count {
                    last.pop_front();
                }
                last.push_back(record.offset);
                Ok(ControlFlow::Continue(()))
            })?;
        }
        searched.retain(|partition| {
            let (last, range) = (found.remove(partition).unwrap_or_default(), ranges[partition].clone());
            let is_done = last.len() == count || from(&range) == range.start;
            if is_done {
                ranges.insert(*partition, last.front().map_or(range.end, |it| it.0.cast_signed())..range.end);
            }
            !is_done
        });
        span = span.saturating_mul(4);
    }
    Ok(())
}
