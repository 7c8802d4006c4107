//! What the suite asks for, in the calls of rdkafka.

use std::env;
use std::time::{Duration, Instant};

use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, NewPartitions, NewTopic};
use rdkafka::admin::{ResourceSpecifier, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::{BorrowedMessage, Header, Headers, Message, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::{Value, json};

use crate::Answer;
use crate::transactions::Transactions;

const PATIENCE: Duration = Duration::from_secs(240);

pub struct Client {
    common: ClientConfig,
    admin: AdminClient<DefaultClientContext>,
    member: Option<BaseConsumer>,
    transactions: Transactions,
}

impl Client {
    pub fn new(broker: &str) -> Result<Self, Box<dyn std::error::Error>> {
        let mut common = ClientConfig::new();
        common.set("bootstrap.servers", broker);
        if let Ok(mechanism) = env::var("CERTIFY_MECHANISM") {
            common.set("security.protocol", "SASL_PLAINTEXT").set("sasl.mechanism", mechanism);
            common.set("sasl.username", env::var("CERTIFY_USER")?);
            common.set("sasl.password", env::var("CERTIFY_PASSWORD")?);
        }
        Ok(Client { admin: common.create()?, common, member: None, transactions: Transactions::default() })
    }

    /// Does one command; `do` names it.
    pub async fn obey(&mut self, command: &Value) -> Answer {
        let topic = command["topic"].as_str().unwrap_or_default();
        let name = command["do"].as_str().unwrap_or_default();
        match name {
            "create" | "delete" | "grow" | "config" | "alter" | "trim" => {
                self.administer(name, topic, command).await
            }
            "topics" => {
                let metadata = self.admin.inner().fetch_metadata(None, PATIENCE)?;
                Ok(metadata.topics().iter().map(|topic| topic.name()).collect())
            }
            "produce" => self.produce(topic, command).await,
            "init" => self.transactions.init(&self.common, command),
            "begin" | "send" | "send_offsets" | "end" => {
                self.transactions.run(name, command, self.member.as_ref()).await
            }
            "consume" => self.consume(topic, command),
            "join" => self.join(topic, command, "classic"),
            "join_consumer_protocol" => self.join(topic, command, "consumer"),
            "leave" => Ok(json!(self.member.take().is_some())),
            _ => self.as_member(name, command),
        }
    }

    async fn administer(&self, name: &str, topic: &str, command: &Value) -> Answer {
        let options = AdminOptions::new().operation_timeout(Some(PATIENCE));
        let config = command["config"].as_object().into_iter().flatten();
        let config = config.map(|(key, value)| (key.as_str(), value.as_str().unwrap_or_default()));
        let count = command["partitions"].as_i64().unwrap_or(1);
        let resource = ResourceSpecifier::Topic(topic);
        match name {
            "create" => {
                let new = NewTopic::new(topic, i32::try_from(count)?, TopicReplication::Fixed(-1));
                let new = config.fold(new, |new, (key, value)| new.set(key, value));
                done(self.admin.create_topics([&new], &options).await?)
            }
            "delete" => done(self.admin.delete_topics(&[topic], &options).await?),
            "grow" => {
                let new = NewPartitions::new(topic, usize::try_from(count)?);
                done(self.admin.create_partitions([&new], &options).await?)
            }
            "alter" => {
                let wanted = config.fold(AlterConfig::new(resource), |all, (key, value)| all.set(key, value));
                done(self.admin.alter_configs([&wanted], &options).await?)
            }
            "config" => {
                let found = self.admin.describe_configs([&resource], &options).await?.remove(0)?;
                Ok(found.entries.into_iter().map(|entry| (entry.name, json!(entry.value))).collect())
            }
            _ => {
                let mut before = TopicPartitionList::new();
                before.add_partition_offset(
                    topic,
                    0,
                    Offset::Offset(command["offset"].as_i64().unwrap_or(0)),
                )?;
                let trimmed = self.admin.delete_records(&before, &options).await?;
                Ok(json!(trimmed.elements()[0].offset().to_raw()))
            }
        }
    }

    async fn produce(&self, topic: &str, command: &Value) -> Answer {
        let mut settings = self.common.clone();
        if command["records"][0]["value"].is_object() {
            // The default is just too small for 1 MB.
            settings.set("message.max.bytes", "2000000");
        }
        let producer: FutureProducer = settings
            .set("acks", command["acks"].as_str().unwrap_or("all"))
            .set("compression.type", command["compression"].as_str().unwrap_or("none"))
            .set("enable.idempotence", command["idempotent"].as_bool().unwrap_or(false).to_string())
            .create()?;
        let mut sent = Vec::new();
        for record in command["records"].as_array().into_iter().flatten() {
            let (key, value) = (filled(&record["key"]), filled(&record["value"]));
            let headers = record["headers"].as_array().into_iter().flatten();
            let headers = headers.fold(OwnedHeaders::new(), |all, pair| {
                all.insert(Header { key: pair[0].as_str().unwrap_or_default(), value: pair[1].as_str() })
            });
            let record = FutureRecord {
                topic,
                partition: record["partition"].as_i64().map(i32::try_from).transpose()?,
                payload: value.as_ref(),
                key: key.as_ref(),
                timestamp: record["time"].as_i64(),
                headers: Some(headers),
            };
            sent.push(producer.send_result(record).map_err(|(error, _)| error)?);
        }
        let mut offsets = Vec::new();
        for delivery in sent {
            offsets.push(delivery.await?.map_err(|(error, _)| error)?.offset);
        }
        Ok(json!(offsets))
    }

    fn consume(&self, topic: &str, command: &Value) -> Answer {
        let consumer: BaseConsumer = (self.common.clone())
            .set("group.id", "alone")
            .set("isolation.level", command["isolation"].as_str().unwrap_or("read_committed"))
            .create()?;
        let partition = i32::try_from(command["partition"].as_i64().unwrap_or(0))?;
        let start = &command["start"];
        let mut places = TopicPartitionList::new();
        if let Some(time) = start["time"].as_i64() {
            places.add_partition_offset(topic, partition, Offset::Offset(time))?;
            places = consumer.offsets_for_times(places, PATIENCE)?;
        } else {
            let offset = start.as_i64().map_or(Offset::Beginning, Offset::Offset);
            places.add_partition_offset(topic, partition, offset)?;
        }
        consumer.assign(&places)?;
        let mut records = take(&consumer, command, PATIENCE)?;
        if let (Some(seconds), Some(records)) = (command["linger"].as_f64(), records.as_array_mut()) {
            let surplus = take(&consumer, &json!({ "count": 1 }), Duration::from_secs_f64(seconds))?;
            records.extend(surplus.as_array().into_iter().flatten().cloned());
        }
        Ok(records)
    }

    fn join(&mut self, topic: &str, command: &Value, protocol: &str) -> Answer {
        let mut settings = self.common.clone();
        settings.set("group.id", command["group"].as_str().unwrap_or_default());
        settings.set("auto.offset.reset", command["start"].as_str().unwrap_or("earliest"));
        settings.set("enable.auto.commit", "false").set("group.protocol", protocol);
        if let Some(instance) = command["instance"].as_str() {
            settings.set("group.instance.id", instance);
        }
        let member: BaseConsumer = settings.create()?;
        member.subscribe(&[topic])?;
        self.member = Some(member);
        Ok(Value::Null)
    }

    fn as_member(&self, name: &str, command: &Value) -> Answer {
        let member = self.member.as_ref().ok_or("no member of a group yet")?;
        match name {
            "poll" => {
                let seconds = command["seconds"].as_f64().unwrap_or(PATIENCE.as_secs_f64());
                take(member, command, Duration::from_secs_f64(seconds))
            }
            "assigned" => {
                let _ = member.poll(Duration::from_millis(100));
                let share = member.assignment()?;
                let mut partitions: Vec<i32> =
                    share.elements().iter().map(|place| place.partition()).collect();
                partitions.sort_unstable();
                Ok(json!(partitions))
            }
            "commit" => Ok(json!(member.commit_consumer_state(CommitMode::Sync)?)),
            _ => Err(format!("{name}: unknown command").into()),
        }
    }
}

/// Nothing, or the first error of what was asked for.
fn done<T, E: std::fmt::Debug>(results: Vec<Result<T, E>>) -> Answer {
    match results.into_iter().find_map(Result::err) {
        Some(error) => Err(format!("{error:?}").into()),
        None => Ok(Value::Null),
    }
}

fn take(consumer: &BaseConsumer, command: &Value, patience: Duration) -> Answer {
    let (count, end) = (command["count"].as_u64().unwrap_or(0), Instant::now() + patience);
    let mut records = Vec::new();
    while (records.len() as u64) < count && Instant::now() < end {
        match consumer.poll(Duration::from_millis(200)) {
            // Passes by itself: a broker that is away, for one.
            Some(Err(KafkaError::MessageConsumption(error))) => eprintln!("{error}"),
            Some(message) => records.push(found(&message?)),
            None => {}
        }
    }
    Ok(json!(records))
}

fn found(message: &BorrowedMessage<'_>) -> Value {
    let headers = message.headers().into_iter().flat_map(|headers| headers.iter());
    let headers: Vec<Value> = headers.map(|header| json!([header.key, text(header.value)])).collect();
    json!({
        "offset": message.offset(), "partition": message.partition(), "key": text(message.key()),
        "value": text(message.payload()), "headers": headers, "time": message.timestamp().to_millis(),
    })
}

/// Bytes as the suite compares them: long ones by length, so that answers stay short.
fn text(value: Option<&[u8]>) -> Value {
    match value {
        Some(long) if long.len() >= 1000 => json!({ "fill": long.len() }),
        Some(short) => json!(String::from_utf8_lossy(short)),
        None => Value::Null,
    }
}

/// A value of a command: text, none, or {"fill": n} for n bytes.
fn filled(value: &Value) -> Option<Vec<u8>> {
    match value["fill"].as_u64() {
        Some(len) => Some(vec![b'x'; len as usize]),
        None => value.as_str().map(|text| text.as_bytes().to_vec()),
    }
}
