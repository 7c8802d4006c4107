//! Idempotent producers.

use std::collections::VecDeque;

use crate::campaign::chance;
use crate::campaign::history::{Transaction, shift_ms};
use crate::campaign::phases::Run;
use crate::campaign::plan::Partition;
use crate::client::{Batch, Client, Producer, retry};

/// As many batches as a broker must recognize when they are sent again.
const IN_FLIGHT_MAX: usize = 5;

/// Makes the records of one producer for one partition. In a compacted topic, it writes each key a few
/// times, and then keeps or deletes it permanently.
pub(super) struct Source {
    pub partition: Partition,
    number: i64,
    key: Option<i64>,
}

impl Source {
    pub(super) fn new(run: &Run, partition: Partition) -> Source {
        Source { partition, number: run.history().unique(), key: None }
    }

    pub(super) fn shift_ms(&self) -> i64 {
        shift_ms(self.number)
    }

    pub(super) fn records(&mut self, run: &Run, transaction: Option<&Transaction>) -> Vec<String> {
        let mut history = run.history();
        let record = |_| {
            let record = self.record(history.unique());
            history.log(self.partition).sending(&record, self.number, transaction.cloned());
            record
        };
        (0..fastrand::u32(1..=3)).map(record).collect()
    }

    fn record(&mut self, number: i64) -> String {
        if !self.partition.topic.is_compacted() {
            return format!("v{number:05}");
        }
        match self.key.take_if(|_| chance(30)) {
            Some(key) if chance(60) => format!("k{key}="),
            _ => format!("k{}=v{number:05}", self.key.get_or_insert(number)),
        }
    }
}

struct Sender<'a> {
    run: &'a Run,
    client: Client,
    producer: Producer,
    source: Source,
}

type Window = VecDeque<(Batch, Vec<String>)>;

impl Sender<'_> {
    async fn new(run: &Run, partition: Partition) -> Sender<'_> {
        let client = run.client();
        let mut producer = Producer::idempotent(&client).await;
        run.history().new_epoch(&producer);
        let source = Source::new(run, partition);
        producer.shift_ms = source.shift_ms();
        Sender { run, client, producer, source }
    }

    fn window(&mut self, batches: usize) -> Window {
        let (topic, index) = self.source.partition.key();
        let records = (0..batches).map(|_| self.source.records(self.run, None));
        records.map(|records| (self.producer.batch(topic, index, &records), records)).collect()
    }

    /// Sends the batches together, and again from the first one that fails.
    async fn deliver(&self, mut window: Window) {
        let partition = self.source.partition;
        let mut send = async |node| {
            let results =
                self.client.pipeline(node, &Vec::from_iter(window.iter().map(|it| it.0.clone()))).await;
            for (offset, (_, records)) in results.iter().zip(&window) {
                offset
                    .iter()
                    .for_each(|offset| self.run.history().log(partition).acknowledged(*offset, records));
            }
            results.into_iter().try_for_each(|result| result.map(|_| drop(window.pop_front())))
        };
        if let Err(error) = retry(async || self.client.attempt(partition.leader(), &mut send).await).await {
            self.run.fatal(&format!("writing {:?} to {partition:?}", window[0].1), error).await
        }
    }
}

/// Writes steadily, and once more after the faults.
pub(super) async fn stream(run: &Run, partition: Partition) {
    let (mut sender, mut goes_on) = (Sender::new(run, partition).await, true);
    while goes_on {
        goes_on = run.goes_on(0..1000).await;
        let window = sender.window(if chance(70) { 1 } else { fastrand::usize(2..=IN_FLIGHT_MAX) });
        sender.deliver(window).await;
    }
}

/// Repeats its batches as if their responses were lost, for so long that they leave the log meanwhile.
pub(super) async fn retry_late(run: &Run, partition: Partition) {
    let mut sender = Sender::new(run, partition).await;
    let mut window = sender.window(2);
    loop {
        sender.deliver(window.clone()).await;
        if !run.goes_on(1000..3000).await {
            return sender.deliver(window).await;
        } else if chance(10) {
            window = sender.window(fastrand::usize(1..=IN_FLIGHT_MAX));
        }
    }
}

/// Writes a few megabytes: long batches, and values that exceed an index entry, a commit group, a consumer's
/// limit or a WAL file. Those of odd sizes are compressible.
pub(super) async fn bulk(run: &Run, partition: Partition) {
    let (mut sender, (topic, index)) = (Sender::new(run, partition).await, partition.key());
    let largest = if chance(50) { 1_100_001 } else { 2_200_000 };
    let mut batches = [(40, 100), (20, 3001), (4, 10_000), (1, 70_001), (1, 300_000), (1, largest)];
    fastrand::shuffle(&mut batches);
    for (count, bytes) in batches {
        if !run.goes_on(0..8000).await {
            return;
        }
        let record = |_| {
            let mut record = sender.source.record(run.history().unique());
            if !record.ends_with('=') {
                record += &format!("~{bytes}");
            }
            run.history().log(partition).sending(&record, sender.source.number, None);
            record
        };
        let records = Vec::from_iter((0..count).map(record));
        let batch = sender.producer.batch(topic, index, &records);
        sender.deliver([(batch, records)].into()).await;
    }
}
