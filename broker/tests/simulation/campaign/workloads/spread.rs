//! An idempotent producer that sends as librdkafka does, to so many diskless partitions that it is spread.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures_util::future::join_all;

use crate::campaign::chance;
use crate::campaign::phases::Run;
use crate::client::{Batch, Client, Connection, Isolation, LIBRDKAFKA, Producer, Result, is_retriable};

const TOPIC: &str = "wide";
const PARTITIONS_PER_NODE: i32 = 20;
const IN_FLIGHT_MAX: usize = 5;
const FIRST_ALIAS: i32 = 1_000_000_000;

fn partitions(run: &Run) -> i32 {
    PARTITIONS_PER_NODE * run.sim.nodes().end()
}

pub(crate) async fn create_topic(run: &Run) {
    run.sim.create_topic(TOPIC, partitions(run), &[("storage.mode", "diskless")]).await;
}

#[derive(Default)]
struct Partition {
    /// The newest epoch that the producer has seen, and its node or alias.
    leader: Option<(i32, i32)>,
    unacknowledged: VecDeque<Batch>,
    records: Vec<String>,
}

struct Sender {
    client: Client,
    partitions: Vec<Partition>,
    connections: BTreeMap<i32, Connection>,
}

impl Sender {
    async fn connect(&self, broker: i32) -> Result<Connection> {
        let node = if broker < FIRST_ALIAS { broker } else { (broker - FIRST_ALIAS) / 1000 };
        self.client.connect_as(node, LIBRDKAFKA).await
    }

    /// Asks any connection for the leaders, and closes those to the brokers that the response lacks.
    async fn refresh(&mut self) -> Result<()> {
        let open = fastrand::choice(self.connections.keys().copied()).filter(|_| chance(90));
        let broker = open.unwrap_or_else(|| self.client.any_node());
        let mut connection = match self.connections.remove(&broker) {
            Some(connection) => connection,
            None => self.connect(broker).await?,
        };
        let metadata = connection.metadata(TOPIC).await?;
        self.connections.insert(broker, connection);
        self.connections.retain(|id, _| metadata.brokers.iter().any(|it| it.node_id == *id));
        for described in metadata.topics[0].partitions.iter().filter(|it| it.error_code == 0) {
            let leader = &mut self.partitions[described.partition_index as usize].leader;
            if leader.is_none_or(|(epoch, _)| epoch <= described.leader_epoch) {
                *leader = Some((described.leader_epoch, described.leader_id.0));
            }
        }
        Ok(())
    }

    /// Sends each batch of a broker's partitions once, unless an earlier one of its partition has failed.
    async fn send_to(&self, broker: i32, connection: &mut Connection) -> Result<Vec<(usize, Result<i64>)>> {
        let led =
            self.partitions.iter().enumerate().filter(|(_, it)| it.leader.is_some_and(|it| it.1 == broker));
        let mut queue = Vec::from_iter(
            led.flat_map(|(index, it)| it.unacknowledged.iter().map(move |batch| (index, batch.clone()))),
        );
        let mut results = Vec::new();
        while !queue.is_empty() {
            let (indexes, batches): (Vec<_>, Vec<_>) = queue.drain(..queue.len().min(IN_FLIGHT_MAX)).unzip();
            for (index, result) in indexes.into_iter().zip(connection.produce(&batches).await?) {
                queue.retain(|it| result.is_ok() || it.0 != index);
                results.push((index, result));
            }
        }
        Ok(results)
    }

    /// Sends to all brokers at once. An error is fatal.
    async fn send(&mut self) -> Result<()> {
        let brokers = BTreeSet::from_iter(self.partitions.iter().filter_map(|it| Some(it.leader?.1)));
        let open = Vec::from_iter(brokers.into_iter().map(|it| (it, self.connections.remove(&it))));
        let sender = &*self;
        let sending = open.into_iter().map(async |(broker, open)| {
            let mut connection = match open {
                Some(connection) => connection,
                None => sender.connect(broker).await?,
            };
            sender.send_to(broker, &mut connection).await.map(|results| (broker, connection, results))
        });
        for (broker, connection, results) in join_all(sending).await.into_iter().flatten() {
            self.connections.insert(broker, connection);
            for (index, result) in results {
                match result {
                    // An acknowledgement also covers the earlier batches.
                    Ok(_) => drop(self.partitions[index].unacknowledged.pop_front()),
                    Err(error) if is_retriable(error) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    fn is_flushed(&self) -> bool {
        self.partitions.iter().all(|it| it.unacknowledged.is_empty())
    }
}

/// Writes to every partition in rounds. In the end, each must have its records once and in order.
pub(super) async fn run(run: &Run) {
    let partitions = Vec::from_iter((0..partitions(run)).map(|_| Partition::default()));
    let mut sender = Sender { client: run.client(), partitions, connections: BTreeMap::new() };
    let mut producer = Producer::idempotent(&run.client()).await;
    let prefix = format!("{}/", producer.id);
    while run.goes_on(if sender.is_flushed() { 1000..6000 } else { 100..700 }).await || !sender.is_flushed() {
        if !sender.is_flushed() || chance(20) {
            _ = sender.refresh().await;
        }
        let is_due = sender.is_flushed();
        for (index, partition) in (0..).zip(&mut sender.partitions).filter(|_| is_due) {
            for _ in 0..if chance(25) { 2 } else { 1 } {
                let record = format!("{prefix}{}", partition.records.len());
                partition.unacknowledged.push_back(producer.batch(TOPIC, index, &[&record]));
                partition.records.push(record);
            }
        }
        if let Err(error) = sender.send().await {
            return run.fatal("the spread producer", error).await;
        }
    }
    for (index, partition) in (0..).zip(&sender.partitions) {
        let mut found = run.sim.read(TOPIC, index, Isolation::Uncommitted).await;
        found.retain(|record| record.starts_with(&prefix));
        promise!(found == partition.records, "{TOPIC}/{index} has {found:?}, not {:?}", partition.records);
    }
}
