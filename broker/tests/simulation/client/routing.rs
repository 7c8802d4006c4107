//! Finds the node for a request, and retries.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError::{self, ConcurrentTransactions, LeaderNotAvailable};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{
    ApiVersionsRequest, FindCoordinatorRequest, MetadataRequest, MetadataResponse,
};
use kafka_protocol::protocol::{Request, StrBytes};

use super::connection::Connection;
use super::progress::Progress;
use crate::world::{TIMEOUT, network, pass};

/// Each node's listeners, without and with authentication.
pub(crate) const PORT: u16 = 9092;
pub(crate) const LOGIN_PORT: u16 = 9093;

/// The name and version of a client that brokers may spread.
pub(crate) const LIBRDKAFKA: (&str, &str) = ("librdkafka", "2.10.0");

pub(crate) type Result<T> = std::result::Result<T, ResponseError>;

pub(crate) fn check(error_code: i16) -> Result<()> {
    ResponseError::try_from_code(error_code).map_or(Ok(()), Err)
}

/// Any of the protocol's string types.
pub(crate) fn text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

/// Repeats an attempt, with backoff, while its error is retriable and [`TIMEOUT`] has not passed.
pub(crate) async fn retry<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let (start, mut backoff_ms) = (Instant::now(), 20);
    loop {
        match attempt().await {
            Err(error) if is_retriable(error) && start.elapsed() < TIMEOUT => pass(backoff_ms).await,
            result => return result,
        }
        backoff_ms = (backoff_ms * 2).min(fastrand::u64(500..1000));
    }
}

pub(crate) fn is_retriable(error: ResponseError) -> bool {
    error.is_retriable() || error == ConcurrentTransactions
}

/// The node that a request is for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum To<'a> {
    Leader(&'a str, i32),
    Group(&'a str),
    Transaction(&'a str),
}

impl Connection {
    pub(crate) async fn metadata(&mut self, topic: &str) -> Result<MetadataResponse> {
        let topics = vec![MetadataRequestTopic::default().with_name(Some(text(topic)))];
        let request = MetadataRequest::default().with_topics(Some(topics));
        self.send(&request.with_allow_auto_topic_creation(false), 12).await?;
        self.receive::<MetadataRequest>(12).await
    }
}

/// Clones share the connections and the cached routes.
#[derive(Clone)]
pub(crate) struct Client {
    subnet: u8,
    nodes: i32,
    /// How long it waits for a response.
    pub timeout: Duration,
    idle: Rc<RefCell<BTreeMap<i32, Connection>>>,
    routes: Rc<RefCell<BTreeMap<String, i32>>>,
    pub(super) progress: Rc<RefCell<Progress>>,
}

impl Client {
    pub(crate) fn new(subnet: u8, nodes: i32) -> Client {
        let (idle, routes, progress) = Default::default();
        Client { subnet, nodes, timeout: Duration::from_secs(60), idle, routes, progress }
    }

    /// Another client, with its own connections and routes.
    pub(crate) fn new_with_timeout(&self, ms: u64) -> Client {
        Client { timeout: Duration::from_millis(ms), ..Client::new(self.subnet, self.nodes) }
    }

    pub(crate) fn nodes(&self) -> RangeInclusive<i32> {
        1..=self.nodes
    }

    pub(crate) fn any_node(&self) -> i32 {
        fastrand::i32(self.nodes())
    }

    pub(crate) fn address(&self, node: i32) -> IpAddr {
        network::address_of(self.subnet, node)
    }

    /// An idle connection, or a new one.
    pub(crate) async fn connect(&self, node: i32) -> Result<Connection> {
        let mut idle = self.idle.borrow_mut().remove(&node);
        match idle.take_if(Connection::is_idle) {
            Some(connection) => Ok(connection),
            None => Connection::open(SocketAddr::new(self.address(node), PORT), self.timeout).await,
        }
    }

    /// As [`connect`](Self::connect), and names the client's software.
    pub(crate) async fn connect_as(&self, node: i32, (name, version): (&str, &str)) -> Result<Connection> {
        let mut connection = self.connect(node).await?;
        let hello = ApiVersionsRequest::default().with_client_software_name(text(name));
        connection.send(&hello.with_client_software_version(text(version)), 3).await?;
        connection.receive::<ApiVersionsRequest>(3).await.map(|_| connection)
    }

    pub(super) fn release(&self, node: i32, connection: Connection) {
        self.idle.borrow_mut().insert(node, connection);
    }

    pub(crate) async fn call<R: Request>(&self, node: i32, request: &R, version: i16) -> Result<R::Response> {
        let mut connection = self.connect(node).await?;
        connection.send(request, version).await?;
        connection.receive::<R>(version).await.inspect(|_| self.release(node, connection))
    }

    pub(crate) async fn metadata(&self, node: i32, topic: &str) -> Result<MetadataResponseTopic> {
        let mut connection = self.connect(node).await?;
        let topic = connection.metadata(topic).await?.topics.remove(0);
        self.release(node, connection);
        check(topic.error_code).map(|()| topic)
    }

    async fn ask(&self, node: i32, to: To<'_>) -> Result<i32> {
        let (key_type, key) = match to {
            To::Group(group) => (0, group),
            To::Transaction(id) => (1, id),
            To::Leader(topic, index) => {
                let partitions = self.metadata(node, topic).await?.partitions;
                let leader =
                    partitions.iter().find(|it| it.partition_index == index).map(|it| it.leader_id.0);
                return leader.filter(|leader| *leader >= 0).ok_or(LeaderNotAvailable);
            }
        };
        let request = FindCoordinatorRequest::default().with_key_type(key_type).with_key(text(key));
        let response = self.call(node, &request, 3).await?;
        check(response.error_code).map(|()| response.node_id.0)
    }

    /// Asks any node. It does not wait long for one that is paused.
    async fn look_up(&self, to: To<'_>) -> Result<i32> {
        let asking = tokio::time::timeout(Duration::from_secs(1), self.ask(self.any_node(), to));
        asking.await.unwrap_or(Err(LeaderNotAvailable))
    }

    /// The node that some node names now. Right after a failure that is still the failed one.
    pub(crate) async fn find(&self, to: To<'_>) -> i32 {
        retry(async || self.look_up(to).await).await.unwrap()
    }

    pub(crate) async fn leader(&self, topic: &str, partition: i32) -> i32 {
        self.find(To::Leader(topic, partition)).await
    }

    /// Makes one attempt at the cached node, and forgets that node if it fails.
    pub(crate) async fn attempt<T>(&self, to: To<'_>, send: impl AsyncFnOnce(i32) -> Result<T>) -> Result<T> {
        let (key, node) = Box::pin(self.take_route(to)).await?;
        let result = send(node).await;
        match &result {
            Ok(_) => drop(self.routes.borrow_mut().insert(key, node)),
            Err(error) => tracing::debug!("{key} at node {node}: {error:?}"),
        }
        result
    }

    async fn take_route(&self, to: To<'_>) -> Result<(String, i32)> {
        let key = format!("{to:?}");
        let cached = self.routes.borrow_mut().remove(&key);
        match cached {
            Some(node) => Ok((key, node)),
            None => Ok((key, self.look_up(to).await?)),
        }
    }

    /// As [`attempt`](Self::attempt), with retries.
    pub(crate) async fn route<T>(&self, to: To<'_>, send: impl AsyncFn(i32) -> Result<T>) -> Result<T> {
        Box::pin(retry(async || self.attempt(to, &send).await)).await
    }
}
