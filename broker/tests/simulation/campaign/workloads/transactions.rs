//! A transactional application. Each transaction writes to several partitions and commits an offset.

use std::rc::Rc;

use kafka_protocol::ResponseError::{
    InvalidProducerEpoch, InvalidTxnState, ProducerFenced, TransactionAbortable, UnknownProducerId,
};

use super::admin;
use super::producers::Source;
use crate::campaign::chance;
use crate::campaign::history::{Key, Outcome, Transaction, now};
use crate::campaign::phases::Run;
use crate::client::{Client, Producer, Result};
use crate::world::pass;

const TIMEOUT_MS: i32 = 8000;

struct Application<'a> {
    run: &'a Run,
    client: Client,
    /// Its transactional id, and its group.
    name: &'static str,
    /// The group's offset is for the first of these partitions.
    sources: Vec<Source>,
    transaction: Transaction,
    /// The offset of a commit whose outcome is unknown, and its index in the register.
    in_doubt: Option<(i64, usize)>,
    /// Whether this instance has reused the sequence numbers of a batch that may be stored.
    has_rewound: bool,
}

/// Runs instances one after the other, until one has committed after the faults.
pub(super) async fn run(run: &Run, name: &'static str) {
    let mut sources = Vec::from_iter(run.plan.partitions().into_iter().map(|it| Source::new(run, it)));
    fastrand::shuffle(&mut sources);
    let (client, transaction) = (run.client(), Rc::new(Outcome::Failed.into()));
    let mut application =
        Application { run, client, name, sources, transaction, in_doubt: None, has_rewound: false };
    loop {
        match application.instance().await {
            Ok(()) => return,
            // The transaction has timed out, or an InitProducerId that was given up has arrived after all.
            Err(error @ (ProducerFenced | InvalidProducerEpoch | InvalidTxnState | TransactionAbortable)) => {
                tracing::debug!("{name} restarts after {error:?}");
            }
            Err(UnknownProducerId) if application.has_rewound => tracing::debug!("{name} needs a new epoch"),
            Err(error) => run.fatal(&format!("the transactional producer {name}"), error).await,
        }
    }
}

impl Application<'_> {
    fn offset_key(&self) -> Key {
        Key::Offset(self.name, self.sources[0].partition)
    }

    async fn instance(&mut self) -> Result<()> {
        let mut producer = self.start().await?;
        loop {
            let is_last = !self.run.goes_on(0..600).await;
            let offset = self.fill(&mut producer).await?;
            match fastrand::u32(..10) {
                _ if is_last => return self.commit(&mut producer, offset).await,
                0 => {
                    let zombie = std::mem::replace(&mut producer, self.start().await?);
                    self.check_fenced(zombie).await;
                    continue;
                }
                1..3 => self.abort_in_flight(&mut producer).await?,
                3..5 => producer.abort().await?,
                _ => self.commit(&mut producer, offset).await?,
            }
            if producer.bumps_epoch {
                self.run.history().new_epoch(&producer);
            }
        }
    }

    /// Fences the previous instance. The group's offset then shows how its last transaction has ended.
    async fn start(&mut self) -> Result<Producer> {
        let mut producer = Producer::init(&self.client, Some(self.name), TIMEOUT_MS).await?;
        (producer.bumps_epoch, self.has_rewound) = (chance(50), false);
        tracing::debug!("{} is {:?}", self.name, (producer.id, producer.epoch, producer.bumps_epoch));
        self.run.history().new_epoch(&producer);
        let (key, since) = (self.offset_key(), now());
        let found = admin::read(&self.client, 0, key).await?;
        self.run.history().register(key).saw(found, since);
        if let Some((offset, _)) = self.in_doubt {
            self.resolve(if found == Some(offset) { Outcome::Done(now()) } else { Outcome::Failed });
        }
        Ok(producer)
    }

    /// Opens a transaction, and returns the offset that it would commit.
    async fn fill(&mut self, producer: &mut Producer) -> Result<i64> {
        self.transaction = Rc::new(Outcome::Failed.into());
        let offset = self.write(producer, 0).await? + 1;
        for _ in 0..fastrand::u32(..3) {
            pass(fastrand::u64(0..400)).await;
            self.write(producer, fastrand::usize(..self.sources.len())).await?;
        }
        let (topic, index) = self.sources[0].partition.key();
        producer.send_offset(self.name, topic, index, offset).await?;
        pass(fastrand::u64(0..800)).await;
        Ok(offset)
    }

    async fn write(&mut self, producer: &mut Producer, index: usize) -> Result<i64> {
        let source = &mut self.sources[index];
        let (partition, records) = (source.partition, source.records(self.run, Some(&self.transaction)));
        producer.shift_ms = source.shift_ms();
        tracing::debug!("{} sends {records:?} in epoch {}", self.name, producer.epoch);
        let offset = producer.send(partition.topic.name(), partition.index, &records).await?;
        self.run.history().log(partition).acknowledged(offset, &records);
        Ok(offset)
    }

    /// Aborts as librdkafka does: it drops a batch without a response, and reuses its sequence numbers.
    async fn abort_in_flight(&mut self, producer: &mut Producer) -> Result<()> {
        let source = fastrand::choice(&mut self.sources).unwrap();
        let ((topic, index), records) =
            (source.partition.key(), source.records(self.run, Some(&self.transaction)));
        producer.shift_ms = source.shift_ms();
        producer.add_partition(topic, index).await?;
        let batch = producer.clone().batch(topic, index, &records);
        tokio::select! {
            _ = self.client.send(&batch) => {}
            () = pass(fastrand::u64(1..10)) => {}
        }
        self.has_rewound = !producer.bumps_epoch;
        producer.abort().await
    }

    async fn commit(&mut self, producer: &mut Producer, offset: i64) -> Result<()> {
        self.transaction.set(Outcome::Unknown);
        self.in_doubt = Some((offset, self.run.history().register(self.offset_key()).begin(Some(offset))));
        producer.commit().await.map(|()| self.resolve(Outcome::Done(now())))
    }

    fn resolve(&mut self, outcome: Outcome) {
        let (key, (offset, change)) = (self.offset_key(), self.in_doubt.take().unwrap());
        let was_read = self.transaction.replace(outcome) != Outcome::Unknown;
        promise!(
            !(was_read && outcome == Outcome::Failed),
            "a transaction is visible without its {key:?} of {offset}"
        );
        self.run.history().register(key).end(change, outcome);
    }

    async fn check_fenced(&mut self, mut zombie: Producer) {
        let _ = self.write(&mut zombie, fastrand::usize(..self.sources.len())).await;
        promise!(zombie.commit().await.is_err(), "a fenced producer of {} has committed", self.name);
    }
}
