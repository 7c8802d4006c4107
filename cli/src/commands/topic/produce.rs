//! `thalweg topic produce`.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::mpsc::{TryRecvError, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use kafka_protocol::error::ResponseError;
use serde::Serialize;
use thalweg::{Header, Record};
use thalweg_broker::batch::RECORDS_BYTES_MAX;
use thalweg_broker::client::{
    ClientError, NewRecord, Producer, ProducerOptions, TopicClient, is_transient, partition_for_key,
};
use thalweg_broker::topics::now_ms;

use crate::broker::BrokerArgs;
use crate::commands::topic::flags::{self, Codec, Separator};
use crate::global::Global;
use crate::records::arguments::{self, parse_header};
use crate::records::framing::Framing;
use crate::records::input::{self, BatchShape, Batches, Destination, InputBatch, Line, Source};
use crate::records::text::TextArgs;
use crate::terminal::errors::WithHint;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::print_result;
use crate::terminal::progress::{Progress, ProgressKind, Unit};
use crate::values::{number, time};

/// No more input is taken while this much awaits its acknowledgement.
const QUEUED_BYTES_MAX: usize = 8 << 20;
/// The input's thread hands over this much at once.
const INPUT_BYTES: u64 = 256 << 10;
/// A larger record may be over a broker's default limit. Nothing after it is sent before it is stored.
const LARGE_RECORD_BYTES: usize = 900_000;
/// Records without a key move on to the next partition after this much, as in the Java client.
const STICKY_BYTES: usize = 256 << 10;
/// How often the command looks for added partitions, while it has input.
const LOOK_UP_EVERY: Duration = Duration::from_secs(5);

/// Arguments of `thalweg topic produce`.
#[derive(Debug, clap::Args)]
pub(crate) struct ProduceArgs {
    /// The topic's name
    name: String,
    /// The values to write, one record each; with none, or with -, the records are read from stdin
    #[arg(value_name = "VALUE", conflicts_with_all = ["file", "format", "key_separator", "keep_partitions"])]
    values: Vec<OsString>,
    /// Read the records from this file
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// How records are delimited in the input
    #[arg(long, value_enum, default_value_t)]
    format: Framing,
    #[command(flatten)]
    text: TextArgs,
    /// The key of every record
    #[arg(long, short = 'k', value_name = "KEY")]
    key: Option<OsString>,
    /// Each line is a key, this text and a value; \t is a tab
    #[arg(long, short = 'K', value_name = "TEXT", value_parser = Separator::parse, conflicts_with = "key")]
    key_separator: Option<Separator>,
    /// A header of every record; may be given more than once
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = parse_header)]
    headers: Vec<Header>,
    /// The timestamp of every record: RFC 3339, the output of `date`, @SECONDS, or milliseconds since 1970
    /// [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time::timestamp_ms)]
    timestamp: Option<i64>,
    /// Write a tombstone: a record without a value, which deletes its key in a compacted topic
    #[arg(long, requires = "key", conflicts_with_all = ["values", "file", "format"])]
    tombstone: bool,
    /// The partition of every record [default: by its key, as the Java client chooses]
    #[arg(long, short, value_name = "N", value_parser = number::count_in(0..=i32::MAX))]
    partition: Option<i32>,
    /// Write each record to the partition that its line of JSON names
    #[arg(long, conflicts_with = "partition")]
    keep_partitions: bool,
    /// How to compress the records
    #[arg(long, short = 'z', value_name = "CODEC", value_enum, default_value_t)]
    compression: Codec,
    /// How to show progress
    #[arg(long, value_enum, default_value_t = ProgressKind::None)]
    progress: ProgressKind,
}

/// What was stored, for `--json`.
#[derive(Default, Serialize)]
struct Summary {
    topic: String,
    records: u64,
    partitions: Vec<Stored>,
    seconds: f64,
    complete: bool,
}

#[derive(Clone, Serialize)]
struct Stored {
    partition: i32,
    records: u64,
    last_offset: Option<i64>,
}

impl ProduceArgs {
    fn template(&self) -> Record {
        let key = self.key.clone().map(|key| key.into_vec().into());
        Record { key, value: None, headers: self.headers.clone(), timestamp_ms: self.timestamp }
    }

    /// The source of the records, unless they are on the command line.
    fn source(&self) -> anyhow::Result<Option<Source>> {
        // clap waives the need for --key if --key-separator is given, because the two conflict.
        ensure!(
            !self.tombstone || self.key.is_some(),
            "--tombstone writes one record, for --key, and reads no input: for a list of keys, use \
             --format jsonl with lines such as {{\"key\":\"a\",\"value\":null}}"
        );
        let is_json = self.format == Framing::Jsonl;
        ensure!(is_json || !self.keep_partitions, "--keep-partitions needs --format jsonl");
        ensure!(
            !is_json || self.template() == Record::default(),
            "with --format jsonl, each line has its own key, headers and timestamp: omit the flags for those"
        );
        ensure!(
            self.format == Framing::Lines || self.key_separator.is_none(),
            "--key-separator needs --format lines"
        );
        match &self.file {
            Some(file) => Source::open(file).map(Some),
            None if self.tombstone || !(self.values.is_empty() || self.values == ["-"]) => Ok(None),
            None => Source::stdin().map(Some),
        }
    }

    fn start(&self, source: Option<Source>, interrupt: &Interrupt) -> anyhow::Result<Batches> {
        let Some(source) = source else {
            let mut batch = InputBatch::default();
            batch.records = arguments::records(self.template(), &self.values, "--file");
            batch
                .lines
                .extend((1..).take(batch.records.len()).map(|number| Line { number, partition: None }));
            let (sender, batches) = sync_channel(1);
            sender.send(Ok(batch))?;
            return Ok(batches);
        };
        let shape = BatchShape {
            framing: self.format,
            binary: self.text.binary,
            template: self.template(),
            destination: Destination::Topic { key_separator: self.key_separator.clone().map(|it| it.0) },
            mark_no_newline: false,
            bytes: INPUT_BYTES,
            records_max: usize::MAX,
            limit: RECORDS_BYTES_MAX as u32,
        };
        Ok(input::start(source, shape, interrupt.clone())?)
    }
}

/// Writes records to a topic, each once, and says how many were stored.
pub(crate) fn run(global: &Global, broker: &BrokerArgs, args: &ProduceArgs) -> anyhow::Result<ExitCode> {
    let source = args.source()?;
    broker.run_with_connector(async |_, connector| {
        let topic = TopicClient::open(connector.connect().await?, &args.name, connector.timeout()).await?;
        flags::select(&topic, args.partition.as_slice())?;
        let mut options = ProducerOptions::default();
        options.compression = args.compression.into();
        let mut producer = Producer::new(topic, options);
        producer.make_idempotent().await?;
        let (start, interrupt) = (Instant::now(), Interrupt::install()?);
        let mut producing = Producing::new(args, producer, source.as_ref());
        let done = producing.run(args.start(source, &interrupt)?).await;
        let mut summary = producing.finish();
        (summary.seconds, summary.complete) =
            (start.elapsed().as_secs_f64(), done.is_ok() && !interrupt.is_set());
        // What was acknowledged stays, so it is said also when the rest failed.
        let said = print_result(global, &summary, summary.text());
        done?;
        said?;
        Ok(interrupt.exit_code())
    })
}

impl Summary {
    fn text(&self) -> String {
        let place = match &self.partitions[..] {
            [] => String::new(),
            [Stored { partition, last_offset: Some(last), .. }] => {
                format!("; partition {partition}, last offset {last}")
            }
            [Stored { partition, .. }] => format!("; partition {partition}"),
            several => format!("; {} partitions", several.len()),
        };
        let many = if self.records == 1 { "" } else { "s" };
        format!("stored {} record{many} in {:?}{place}", self.records, self.topic)
    }
}

struct Producing<'a> {
    args: &'a ProduceArgs,
    producer: Producer,
    /// Says what the record with a number is called in a message.
    name_of: Box<dyn Fn(u64) -> String>,
    /// By partition, the numbers of the records that are not stored.
    pending: Vec<VecDeque<u64>>,
    stored: Vec<Stored>,
    /// The earliest record that the broker has refused.
    refused: Option<(u64, ClientError)>,
    /// The latest record that it has stored.
    last_stored: u64,
    /// The partition for records without a key, and the bytes that it has got.
    sticky: (i32, usize),
    looked_up_at: Instant,
    progress: Progress,
    source_bytes: u64,
}

impl<'a> Producing<'a> {
    fn new(args: &'a ProduceArgs, producer: Producer, source: Option<&Source>) -> Producing<'a> {
        let (partitions, format, path) =
            (producer.partitions(), args.format, source.map(|it| it.path.clone()));
        Producing {
            args,
            producer,
            name_of: Box::new(move |number| match &path {
                Some(path) => format!("{path}: {}", format.name_of(number)),
                None => format!("record {number}"),
            }),
            pending: Vec::new(),
            stored: Vec::new(),
            refused: None,
            last_stored: 0,
            // Otherwise short runs would all write to the same partition.
            sticky: ((std::process::id() % partitions.unsigned_abs()) as i32, STICKY_BYTES),
            looked_up_at: Instant::now(),
            progress: Progress::start(args.progress, Unit::Bytes, source.and_then(|source| source.len)),
            source_bytes: 0,
        }
    }

    /// Produces up to the end of the input, or up to its first bad record.
    async fn run(&mut self, batches: Batches) -> anyhow::Result<()> {
        self.track_partitions();
        let mut read = Ok(());
        while read.is_ok() && self.refused.is_none() {
            let received = match batches.try_recv() {
                // Nothing needs the runtime while the producer is idle.
                Err(TryRecvError::Empty) if self.producer.is_idle() => batches.recv().ok(),
                Err(TryRecvError::Empty) => {
                    self.settle().await?;
                    continue;
                }
                received => received.ok(),
            };
            read = match received {
                Some(Ok(batch)) => self.add(&batch).await?,
                Some(Err(error)) => Err(error.into()),
                None => break,
            };
            while self.producer.queued_bytes() > QUEUED_BYTES_MAX {
                self.settle().await?;
            }
        }
        self.settle_all().await?;
        self.refused.take().map_or(read, |(number, error)| Err(self.explain_refusal(number, error)))
    }

    /// The outer error is the producer's, and the inner one the input's.
    async fn add(&mut self, batch: &InputBatch) -> anyhow::Result<anyhow::Result<()>> {
        self.find_added_partitions(batch).await?;
        if self.refused.is_some() {
            return Ok(Ok(()));
        }
        let now_ms = now_ms();
        self.source_bytes += batch.source_bytes;
        for (record, line) in batch.records.iter().zip(&batch.lines) {
            let headers = Vec::from_iter(record.headers.iter().map(|it| (&*it.name, it.value.as_deref())));
            let timestamp_ms = record.timestamp_ms.unwrap_or(now_ms);
            let record =
                NewRecord::new(timestamp_ms, record.key.as_deref(), record.value.as_deref(), &headers);
            let partition = match self.choose(&record, line) {
                Ok(partition) => partition,
                Err(error) => return Ok(Err(error.context((self.name_of)(line.number)))),
            };
            self.producer.append(partition, &record)?;
            self.pending[partition as usize].push_back(line.number);
            if record.bytes() > LARGE_RECORD_BYTES {
                self.settle_all().await?;
                if self.refused.is_some() {
                    break;
                }
            }
        }
        Ok(Ok(()))
    }

    async fn find_added_partitions(&mut self, batch: &InputBatch) -> anyhow::Result<()> {
        let known = i64::from(self.producer.partitions());
        let names_another =
            self.args.keep_partitions && batch.lines.iter().any(|line| line.partition >= Some(known));
        if names_another || self.args.partition.is_none() && self.looked_up_at.elapsed() >= LOOK_UP_EVERY {
            self.settle_all().await?;
            self.producer.refresh().await.map_err(|error| self.explain_failure(error))?;
            self.looked_up_at = Instant::now();
            self.track_partitions();
        }
        Ok(())
    }

    fn track_partitions(&mut self) {
        for partition in self.stored.len() as i32..self.producer.partitions() {
            self.pending.push(VecDeque::new());
            self.stored.push(Stored { partition, records: 0, last_offset: None });
        }
    }

    fn choose(&mut self, record: &NewRecord<'_>, line: &Line) -> anyhow::Result<i32> {
        let count = self.producer.partitions();
        if self.args.keep_partitions {
            let named =
                line.partition.context("--keep-partitions needs a number in the field `partition`")?;
            let partition = i32::try_from(named).ok().filter(|partition| (0..count).contains(partition));
            return partition.ok_or_else(|| flags::no_partition(self.producer.topic(), named));
        }
        if let Some(partition) = self.args.partition.or(record.key.map(|key| partition_for_key(key, count))) {
            return Ok(partition);
        }
        if self.sticky.1 >= STICKY_BYTES {
            let (last, topic) = (self.sticky.0, self.producer.topic());
            let next = (1..=count).map(|step| (last + step) % count).find(|it| topic.has_leader(*it));
            self.sticky = (next.unwrap_or(last), 0);
        }
        self.sticky.1 += record.bytes().max(1);
        Ok(self.sticky.0)
    }

    async fn settle_all(&mut self) -> anyhow::Result<()> {
        while !self.producer.is_idle() {
            self.settle().await?;
        }
        Ok(())
    }

    /// Waits for the next delivery.
    async fn settle(&mut self) -> anyhow::Result<()> {
        let delivery = match self.producer.deliver().await {
            Ok(Some(delivery)) => delivery,
            Ok(None) => return Ok(()),
            Err(error) => return Err(self.explain_failure(error)),
        };
        let (at, count) = (delivery.partition as usize, delivery.records);
        match delivery.result {
            Ok(base_offset) => {
                let last = self.pending[at].drain(..count as usize).next_back();
                self.last_stored = self.last_stored.max(last.unwrap_or(0));
                self.stored[at].records += u64::from(count);
                self.stored[at].last_offset = base_offset.map(|base| base + i64::from(count) - 1);
                self.progress.show(self.source_bytes, || progress_line(&self.stored));
            }
            Err(error) => {
                let number = self.pending[at][0];
                if self.refused.as_ref().is_none_or(|(earliest, _)| number < *earliest) {
                    self.refused = Some((number, error));
                }
            }
        }
        Ok(())
    }

    fn explain_refusal(&self, number: u64, error: ClientError) -> anyhow::Error {
        let later = if self.last_stored > number {
            "and so are some later ones in other partitions"
        } else {
            "and no later one"
        };
        let fix = match error.code() {
            Some(ResponseError::MessageTooLarge) => "; `thalweg topic alter` can raise max.message.bytes",
            _ => "",
        };
        let error = anyhow!(error).context(format!("{} was refused", (self.name_of)(number)));
        Err::<(), _>(error).hint(format!("every record before it is stored, {later}{fix}")).unwrap_err()
    }

    fn explain_failure(&mut self, error: ClientError) -> anyhow::Error {
        let Some(&first) = self.pending.iter().filter_map(VecDeque::front).min() else { return error.into() };
        let which = match self.pending.iter().map(VecDeque::len).sum::<usize>() - 1 {
            0 => "was".to_owned(),
            later => format!("and {later} later records were"),
        };
        let is_in_doubt = is_transient(&error) || self.producer.topic().retries() > 0;
        let doubt = if is_in_doubt { ", but may have been stored" } else { "" };
        anyhow!(error).context(format!("{} {which} not acknowledged{doubt}", (self.name_of)(first)))
    }

    fn finish(mut self) -> Summary {
        self.progress.finish(|| progress_line(&self.stored));
        self.stored.retain(|stored| stored.records > 0);
        let records = self.stored.iter().map(|stored| stored.records).sum();
        Summary { topic: self.args.name.clone(), records, partitions: self.stored, ..Summary::default() }
    }
}

fn progress_line(stored: &[Stored]) -> String {
    format!("{} records stored", stored.iter().map(|stored| stored.records).sum::<u64>())
}
