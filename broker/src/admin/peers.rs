//! What the nodes of a cluster ask each other for the page and for consumer lag. The requests use the
//! connections between nodes, so they need neither the others' admin ports nor a login.
//!
//! Source: `docs/internals/format.md`, "The peer protocol".

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thalweg_cluster::image::NodeId;
use tokio::time::timeout;

use crate::admin::rows::{Cursor, Report};
use crate::admin::survey::{Latest, Survey};
use crate::services::Broker;
use crate::topology::PeerRequest;

/// Half of what a frame between nodes holds.
const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// A report waits for its node's shards and for the ends, and the page waits 5 s.
const ENDS_TIMEOUT: Duration = Duration::from_secs(1);
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// The response has the high watermarks of these topics, as [`LedOffsets`].
    Ends(BTreeSet<String>),
    /// The same for the log start offsets.
    Starts(BTreeSet<String>),
    Report(Cursor),
}

/// By topic, the index and an offset of each partition that a node leads.
type LedOffsets = BTreeMap<String, Vec<(i32, i64)>>;
type Offsets = BTreeMap<String, BTreeMap<i32, i64>>;

/// Where partitions start and end, as far as their leaders have responded.
#[derive(Default)]
pub(super) struct Logs {
    pub starts: Offsets,
    pub ends: Offsets,
}

impl Logs {
    /// A partition's log start offset and its high watermark.
    pub(super) fn get(&self, topic: &str, index: i32) -> (Option<i64>, Option<i64>) {
        let find = |offsets: &Offsets| offsets.get(topic)?.get(&index).copied();
        (find(&self.starts), find(&self.ends))
    }
}

fn encode(prefix: &[u8], message: &impl Serialize) -> Option<Bytes> {
    let mut bytes = prefix.to_vec();
    serde_json::to_writer(&mut bytes, message).ok()?;
    (bytes.len() <= MESSAGE_BYTES_MAX).then(|| bytes.into())
}

/// The responses of the other nodes that arrive in time.
async fn ask_others<T: DeserializeOwned>(
    broker: &Broker,
    request: &Request,
    limit: Duration,
) -> BTreeMap<NodeId, T> {
    let node = broker.topology.node().ok();
    let Some((node, request)) = node.zip(encode(&PeerRequest::Report.tag(), request)) else {
        return BTreeMap::new();
    };
    let others = Vec::from_iter(node.members().into_keys().filter(|id| *id != node.id()));
    let asking = others.iter().map(|id| timeout(limit, broker.topology.request(*id, request.clone())));
    let responses = join_all(Vec::from_iter(asking)).await.into_iter().zip(others);
    responses
        .filter_map(|(response, id)| Some((id, serde_json::from_slice(&response.ok()??).ok()?)))
        .collect()
}

fn led(broker: &Broker, topics: &BTreeSet<String>, pick: fn(Range<i64>) -> i64) -> LedOffsets {
    let of_topic = |name: &String| {
        let topic = broker.topics.readable(name)?;
        let leaders = topic.partitions.iter().filter_map(|partition| partition.leader().ok());
        let offsets = leaders.map(|it| (it.index, pick(it.log_start()..it.high_watermark())));
        Some((name.clone(), offsets.collect()))
    };
    topics.iter().filter_map(of_topic).collect()
}

/// Adds the other nodes' offsets to this node's own.
async fn gather(broker: &Broker, own: LedOffsets, request: Request) -> Offsets {
    let others = ask_others::<LedOffsets>(broker, &request, ENDS_TIMEOUT).await;
    let mut all = Offsets::new();
    for (topic, offsets) in others.into_values().flatten().chain(own) {
        let known = all.entry(topic).or_default();
        // A replaced leader may still respond, with less.
        for (index, offset) in offsets {
            known.entry(index).and_modify(|known| *known = offset.max(*known)).or_insert(offset);
        }
    }
    all
}

/// Asks all leaders about the partitions of these topics.
pub(super) async fn logs(broker: &Broker, topics: BTreeSet<String>) -> Logs {
    if topics.is_empty() {
        return Logs::default();
    }
    let starts = gather(broker, led(broker, &topics, |log| log.start), Request::Starts(topics.clone()));
    let ends = gather(broker, led(broker, &topics, |log| log.end), Request::Ends(topics));
    let (starts, ends) = tokio::join!(starts, ends);
    Logs { starts, ends }
}

pub(super) async fn reports(broker: &Broker, cursor: &Cursor) -> BTreeMap<NodeId, Report> {
    ask_others(broker, &Request::Report(cursor.clone()), REPORT_TIMEOUT).await
}

/// Responds to the other nodes, even if this one has no admin port.
#[derive(Clone)]
pub(crate) struct Reporter {
    broker: Weak<Broker>,
    survey: Arc<Latest<Survey>>,
}

impl Reporter {
    pub(crate) fn new(broker: &Arc<Broker>) -> Reporter {
        Reporter { broker: Arc::downgrade(broker), survey: Arc::default() }
    }

    pub(crate) async fn respond(&self, request: &[u8]) -> Option<Bytes> {
        let broker = self.broker.upgrade()?;
        match serde_json::from_slice(request.strip_prefix(&PeerRequest::Report.tag())?).ok()? {
            Request::Ends(topics) => encode(&[], &led(&broker, &topics, |log| log.end)),
            Request::Starts(topics) => encode(&[], &led(&broker, &topics, |log| log.start)),
            Request::Report(cursor) => {
                let survey = Box::pin(self.survey.get(Survey::of(&broker))).await;
                encode(&[], &Report::of(&survey, &cursor))
            }
        }
    }
}

#[test]
fn nodes_read_and_write_the_golden_reports() {
    fn again<T: Serialize + DeserializeOwned>(json: &str) -> Bytes {
        encode(&[], &serde_json::from_str::<T>(json).unwrap()).unwrap()
    }
    let mut lines = include_str!("../../tests/golden/dashboard.jsonl").lines();
    while let Some((request, response)) = lines.next().zip(lines.next()) {
        assert_eq!(again::<Request>(request), request);
        match serde_json::from_str(request).unwrap() {
            Request::Ends(_) | Request::Starts(_) => assert_eq!(again::<LedOffsets>(response), response),
            Request::Report(_) => assert_eq!(again::<Report>(response), response),
        }
    }
}
