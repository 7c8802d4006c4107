//! librdkafka, on which most clients outside Java are built. It batches records on its own threads.

use std::net::SocketAddr;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{BaseRecord, DeliveryResult, Producer as _, ProducerContext, ThreadedProducer};
use rdkafka::{ClientConfig, ClientContext};
use thalweg_io::mutex::{lock, unpoisoned};

use crate::Result;
use crate::bench::{Place, run_at};
use crate::kafka::client::{Client, Load};
use crate::kafka::sender::PATIENCE;
use crate::load::{Loaded, RECORD_BYTES, histogram, note};

/// A new producer sends for this long before it is measured, to connect and to get its metadata.
const WARM_UP: Duration = Duration::from_millis(1);

/// Each load gets a new producer, because librdkafka scans every partition it knows for each request.
pub(super) struct Librdkafka(pub(super) SocketAddr);

impl Client for Librdkafka {
    fn name(&self) -> (&'static str, &'static str) {
        ("kafka.librdkafka", "broker with librdkafka")
    }

    fn makes_batches(&self) -> bool {
        true
    }

    fn send(&mut self, load: &Load<'_>, time: Duration) -> Result<Loaded> {
        let producer = Connected::to(self.0)?;
        producer.send(load, WARM_UP)?;
        producer.send(load, time)
    }
}

struct Connected(ThreadedProducer<Answers>);

impl Connected {
    fn to(address: SocketAddr) -> Result<Connected> {
        run_at(Place::Anywhere); // new threads inherit this thread's affinity
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", address.to_string()).set("acks", "all");
        // Do not linger: a batch holds the records that arrived during the previous request.
        config.set("linger.ms", "0");
        let producer = config.create_with_context(Answers::default())?;
        run_at(Place::Caller);
        Ok(Connected(producer))
    }

    fn send(&self, load: &Load<'_>, time: Duration) -> Result<Loaded> {
        let value = vec![b'x'; RECORD_BYTES];
        let in_flight = load.in_flight as u64 * u64::from(load.records);
        let answers = self.0.context();
        *answers.lock() = Answered::default();
        let (mut sent, mut answered, begin) = (0, 0, Instant::now());
        let mut now = begin;
        loop {
            while now.duration_since(begin) < time && sent - answered < in_flight {
                let partition = (sent % u64::from(load.partitions.unsigned_abs())) as i32;
                let record = BaseRecord::<(), _, _>::with_opaque_to(load.topic, Box::new(now));
                let record = record.partition(partition).payload(&value);
                self.0.send(record).map_err(|(error, _)| error)?;
                sent += 1;
            }
            if sent == answered {
                break;
            }
            answered = answers.wait_beyond(answered)?;
            now = Instant::now();
        }
        let latency = std::mem::take(&mut *answers.lock()).latency;
        Ok(Loaded { records: latency.len(), time: now.duration_since(begin), latency })
    }
}

/// A producer with librdkafka's default settings.
pub struct DefaultProducer(ThreadedProducer<Answers>);

impl DefaultProducer {
    /// Connects with these settings only, and gets the topic's metadata.
    ///
    /// # Errors
    /// librdkafka's, as with all its methods.
    pub fn connect(address: &str, topic: &str, settings: &[(&str, &str)]) -> Result<DefaultProducer> {
        let mut config = ClientConfig::new();
        for (key, value) in settings.iter().chain(&[("bootstrap.servers", address)]) {
            config.set(*key, *value);
        }
        let producer: ThreadedProducer<Answers> = config.create_with_context(Answers::default())?;
        producer.client().fetch_metadata(Some(topic), PATIENCE)?;
        if config.get("transactional.id").is_some() {
            producer.init_transactions(PATIENCE)?;
        }
        Ok(DefaultProducer(producer))
    }

    /// Sends records without keys at a fixed rate. A latency counts from when its record was due.
    pub fn paced(&self, topic: &str, per_s: u32, record_bytes: usize, time: Duration) -> Result<Loaded> {
        let (value, begin) = (vec![b'x'; record_bytes], Instant::now());
        let count = (time.as_secs_f64() * f64::from(per_s)) as u32;
        for due in (0..count).map(|nth| begin + Duration::from_secs(nth.into()) / per_s) {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let mut record = BaseRecord::<(), _, _>::with_opaque_to(topic, Box::new(due)).payload(&value);
            while let Err((error, returned)) = self.0.send(record) {
                if error.rdkafka_error_code() != Some(RDKafkaErrorCode::QueueFull) {
                    return Err(error.into());
                }
                record = returned;
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        let latency = self.acknowledged(count.into())?;
        Ok(Loaded { records: latency.len(), time: begin.elapsed(), latency })
    }

    /// How long one record to each partition takes.
    pub fn send_to_each(&self, topic: &str, partitions: i32) -> Result<Duration> {
        let begin = Instant::now();
        for partition in 0..partitions {
            let record = BaseRecord::<(), _, _>::with_opaque_to(topic, Box::new(begin));
            self.0.send(record.partition(partition).payload("x")).map_err(|(error, _)| error)?;
        }
        self.acknowledged(partitions.unsigned_abs().into()).map(|_| begin.elapsed())
    }

    /// How long a transaction with one record in each partition takes.
    pub fn transact(&self, topic: &str, partitions: i32) -> Result<Duration> {
        let begin = Instant::now();
        self.0.begin_transaction()?;
        self.send_to_each(topic, partitions)?;
        self.0.commit_transaction(PATIENCE)?;
        Ok(begin.elapsed())
    }

    /// Waits for so many acknowledgements, and returns their latencies.
    fn acknowledged(&self, count: u64) -> Result<Histogram<u64>> {
        let (answers, mut answered) = (self.0.context(), 0);
        while answered < count {
            answered = answers.wait_beyond(answered)?;
        }
        Ok(std::mem::take(&mut *answers.lock()).latency)
    }
}

/// The delivery reports, which librdkafka provides on its own thread.
#[derive(Default)]
struct Answers {
    answered: Mutex<Answered>,
    more: Condvar,
}

struct Answered {
    latency: Histogram<u64>,
    failed: Option<KafkaError>,
    /// Whether the sender waits. A notification costs a system call even if it does not.
    is_awaited: bool,
}

impl Default for Answered {
    fn default() -> Answered {
        Answered { latency: histogram(), failed: None, is_awaited: false }
    }
}

impl Answers {
    fn lock(&self) -> MutexGuard<'_, Answered> {
        lock(&self.answered)
    }

    /// Waits until there are more than so many answers, and returns how many.
    fn wait_beyond(&self, known: u64) -> Result<u64> {
        let nothing_new = |answered: &mut Answered| {
            answered.is_awaited = answered.latency.len() == known && answered.failed.is_none();
            answered.is_awaited
        };
        let waited = self.more.wait_timeout_while(self.lock(), PATIENCE, nothing_new);
        let (mut answered, timeout) = unpoisoned(waited);
        match answered.failed.take() {
            Some(error) => Err(error.into()),
            None if timeout.timed_out() => {
                Err(format!("no response from the broker within {PATIENCE:?}").into())
            }
            None => Ok(answered.latency.len()),
        }
    }
}

impl ClientContext for Answers {}

impl ProducerContext for Answers {
    type DeliveryOpaque = Box<Instant>;

    fn delivery(&self, result: &DeliveryResult<'_>, since: Box<Instant>) {
        let mut answered = self.lock();
        note(&mut answered.latency, since.elapsed());
        if let Err((error, _)) = result {
            answered.failed = Some(error.clone());
        }
        if std::mem::take(&mut answered.is_awaited) {
            drop(answered);
            self.more.notify_one();
        }
    }
}
