//! The transactional producer. `matrix/transactions.py` describes the commands.

use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{FutureProducer, FutureRecord, Producer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::Value;

use crate::Answer;

const TIMEOUT: Duration = Duration::from_secs(240);

#[derive(Default)]
pub struct Transactions {
    producer: Option<FutureProducer>,
}

impl Transactions {
    pub fn init(&mut self, common: &ClientConfig, command: &Value) -> Answer {
        let producer: FutureProducer = (common.clone())
            .set("transactional.id", command["name"].as_str().unwrap_or_default())
            .set("transaction.timeout.ms", command["timeout_ms"].to_string())
            .create()?;
        producer.init_transactions(TIMEOUT)?;
        self.producer = Some(producer);
        Ok(Value::Null)
    }

    pub async fn run(&self, name: &str, command: &Value, member: Option<&BaseConsumer>) -> Answer {
        let producer = self.producer.as_ref().ok_or("no transactional producer yet")?;
        let topic = command["topic"].as_str().unwrap_or_default();
        match name {
            "begin" => producer.begin_transaction()?,
            "send" => {
                // Otherwise librdkafka looks for the topic only a second later.
                producer.client().fetch_metadata(Some(topic), TIMEOUT)?;
                for record in command["records"].as_array().into_iter().flatten() {
                    let record = FutureRecord::<str, str>::to(topic)
                        .partition(i32::try_from(record["partition"].as_i64().unwrap_or(0))?)
                        .payload(record["value"].as_str().unwrap_or_default());
                    let delivery = producer.send_result(record).map_err(|(error, _)| error)?;
                    delivery.await?.map_err(|(error, _)| error)?;
                }
            }
            "send_offsets" => {
                let group = member.and_then(Consumer::group_metadata).ok_or("no member of a group yet")?;
                let offset = Offset::Offset(command["offset"].as_i64().unwrap_or(0));
                let mut offsets = TopicPartitionList::new();
                offsets.add_partition_offset(topic, 0, offset)?;
                producer.send_offsets_to_transaction(&offsets, &group, TIMEOUT)?;
            }
            _ if command["commit"] == true => producer.commit_transaction(TIMEOUT)?,
            _ => producer.abort_transaction(TIMEOUT)?,
        }
        Ok(Value::Null)
    }
}
