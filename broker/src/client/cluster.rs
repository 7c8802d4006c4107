//! The brokers of a cluster, and which of them answers what.

mod epochs;
mod reconnect;

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{FindCoordinatorRequest, MetadataRequest};
use kafka_protocol::protocol::{Request, StrBytes};
use tokio::time::{Instant, sleep, timeout};

use self::epochs::Epochs;
use crate::client::{ClientError, Connection, Settings, Token};

/// Pause before asking again for a coordinator that is not ready.
const AGAIN_AFTER: Duration = Duration::from_millis(100);
/// While a broker does not respond to a new connection, the others are asked this often whether it is down.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// FindCoordinator's key types, and what their keys are called.
const GROUP: (i8, &str) = (0, "group");
const TRANSACTION: (i8, &str) = (1, "transactional id");

/// Which broker a request goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum To<'a> {
    /// The one that was connected to first: each can answer.
    Any,
    /// The one of this number, such as a partition's leader.
    Node(i32),
    /// The one that changes topics, users and access lists.
    Controller,
    /// The one that looks after a consumer group.
    Coordinator(&'a str),
}

/// Gives each new connection its settings and its token.
type Credentials = Arc<dyn Fn() -> (Settings, Option<Token>) + Send + Sync>;

/// Connections to the brokers of a cluster, made when they are needed.
pub struct Cluster {
    credentials: Credentials,
    timeout: Duration,
    first: Connection,
    others: BTreeMap<i32, Connection>,
    addresses: BTreeMap<i32, String>,
    controller: i32,
    /// Where to look for the cluster when none of its known brokers responds.
    bootstrap: Vec<String>,
    epochs: Epochs,
}

async fn open(address: &str, settings: &Settings, token: Option<&Token>) -> Result<Connection, ClientError> {
    let mut connection = Connection::open(address, settings).await?;
    if let Some(token) = token {
        token.authenticate(&mut connection).await?;
    }
    Ok(connection)
}

impl Cluster {
    /// Connects to one broker, `host:port`, and learns of the others from it.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn connect(address: &str, settings: Settings) -> Result<Cluster, ClientError> {
        Cluster::connect_with_token(address, settings, None).await
    }

    /// As [`connect`](Self::connect). If there is a token, every connection authenticates with it.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn connect_with_token(
        address: &str,
        settings: Settings,
        token: Option<Token>,
    ) -> Result<Cluster, ClientError> {
        let first = open(address, &settings, token.as_ref()).await?;
        let (others, addresses, epochs) = Default::default();
        let bootstrap = vec![address.to_owned()];
        let timeout = settings.timeout;
        let credentials = Arc::new(move || (settings.clone(), token.clone()));
        let mut cluster =
            Cluster { credentials, timeout, first, others, addresses, controller: -1, bootstrap, epochs };
        cluster.refresh().await?;
        Ok(cluster)
    }

    /// Makes each further connection ask `current` for its settings and its token.
    #[must_use]
    pub fn with_credentials(
        self,
        current: impl Fn() -> (Settings, Option<Token>) + Send + Sync + 'static,
    ) -> Cluster {
        Cluster { credentials: Arc::new(current), ..self }
    }

    /// Asks again which brokers there are.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn refresh(&mut self) -> Result<(), ClientError> {
        let none = MetadataRequest::default().with_topics(Some(Vec::new()));
        let answer = self.first.call(&none).await?;
        let address = |host: &str, port| {
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
        };
        let brokers = answer.brokers.iter();
        self.addresses =
            brokers.map(|broker| (broker.node_id.0, address(&broker.host, broker.port))).collect();
        self.controller = answer.controller_id.0;
        Ok(())
    }

    /// The numbers of its brokers.
    #[must_use]
    pub fn nodes(&self) -> Vec<i32> {
        self.addresses.keys().copied().collect()
    }

    /// Asks one broker, and waits for the answer. An error code in it is the caller's to look at.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn call<R: Request>(&mut self, to: To<'_>, request: &R) -> Result<R::Response, ClientError> {
        self.connection(to).await?.call(request).await
    }

    /// The connection to a broker: for requests whose form depends on the version.
    ///
    /// # Errors
    /// [`ClientError`] if it can't be reached, or a group has no coordinator.
    pub async fn connection(&mut self, to: To<'_>) -> Result<&mut Connection, ClientError> {
        let node = match to {
            To::Any => return Ok(&mut self.first),
            To::Node(node) => node,
            To::Controller => self.controller,
            To::Coordinator(group) => self.coordinator(GROUP, group).await?,
        };
        // A lone broker is the one we have, whatever address it tells others to use. A controller may have
        // no number that clients are told: then each broker passes on what is for it.
        let Some(address) = self.addresses.get(&node).filter(|_| self.addresses.len() > 1) else {
            return Ok(&mut self.first);
        };
        if self.others.get(&node).is_none_or(Connection::is_broken) {
            match self.open_unless_down(node, address.clone()).await {
                Ok(connection) => self.others.insert(node, connection),
                // Nothing has been sent, and any broker passes the request on to the next controller.
                Err(ClientError::Connect { .. } | ClientError::Closed { .. }) if to == To::Controller => {
                    return Ok(&mut self.first);
                }
                Err(error) => return Err(error),
            };
        }
        Ok(self.others.get_mut(&node).expect("the connection was inserted above"))
    }

    /// A silent broker would cost the whole timeout, but its cluster knows sooner that it has failed.
    async fn open_unless_down(&mut self, node: i32, address: String) -> Result<Connection, ClientError> {
        let (settings, token) = (self.credentials)();
        let mut opening = pin!(open(&address, &settings, token.as_ref()));
        loop {
            if let Ok(opened) = timeout(CHECK_EVERY, &mut opening).await {
                return opened;
            }
            if self.refresh().await.is_ok() && !self.addresses.contains_key(&node) {
                let source = io::Error::new(io::ErrorKind::TimedOut, format!("broker {node} is down"));
                return Err(ClientError::Connect { address: address.clone(), source });
            }
        }
    }

    /// The broker that coordinates a transactional id, for [`To::Node`].
    ///
    /// # Errors
    /// [`ClientError`], also if the id has no coordinator within the timeout.
    pub async fn transaction_coordinator(&mut self, id: &str) -> Result<i32, ClientError> {
        self.coordinator(TRANSACTION, id).await
    }

    /// Retries while there is none: Kafka creates a coordinator's topic on first use.
    async fn coordinator(&mut self, (key_type, kind): (i8, &str), name: &str) -> Result<i32, ClientError> {
        let key = StrBytes::from_string(name.to_owned());
        let many = self.first.version::<FindCoordinatorRequest>()? >= 4;
        let request = if many {
            FindCoordinatorRequest::default().with_coordinator_keys(vec![key])
        } else {
            FindCoordinatorRequest::default().with_key(key)
        };
        let request = request.with_key_type(key_type);
        let start = Instant::now();
        loop {
            let answer = self.first.call(&request).await?;
            let (node, code, message) = match answer.coordinators.into_iter().next() {
                Some(found) => (found.node_id.0, found.error_code, found.error_message),
                None => (answer.node_id.0, answer.error_code, answer.error_message),
            };
            match ResponseError::try_from_code(code) {
                None => return Ok(node),
                Some(code) if code.is_retriable() && start.elapsed() < self.timeout => {
                    sleep(AGAIN_AFTER).await
                }
                Some(_) => ClientError::check(code, message.as_deref(), || format!("{kind} {name:?}"))?,
            }
        }
    }
}
