//! Binds a Kafka listener, and accepts its connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thalweg_cluster::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::config::{ListenerConfig, host_and_port};
use crate::requests::Client;
use crate::security::{Peer, Tls, TlsError, version_hint};
use crate::server::Admission;
use crate::server::connection::{Connection, End};
use crate::server::disconnects::DisconnectLog;
use crate::services::Broker;

const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// A socket's buffers under a tight memory limit, against which they count. They would grow to several MiB.
const SOCKET_BYTES: usize = 256 << 10;

/// Why a listener could not be bound.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The address could not be bound.
    #[error("cannot listen on {address}{}", hint(.source))]
    Address {
        /// The address.
        address: SocketAddr,
        /// What the system says.
        source: std::io::Error,
    },
    /// The admin port, which is enabled by default, could not be bound.
    #[error(
        "the admin server cannot listen on {address}; choose another address with admin.address, or disable \
         it with admin.enabled=false"
    )]
    Admin {
        /// The address.
        address: SocketAddr,
        /// What the system says.
        source: std::io::Error,
    },
    /// Its certificate can't be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

fn hint(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::AddrInUse => "; the port is in use: choose another one",
        std::io::ErrorKind::PermissionDenied => "; ports below 1024 require root or CAP_NET_BIND_SERVICE",
        _ => "",
    }
}

/// A listener that is bound, and its settings.
pub struct Bound {
    listener: TcpListener,
    tls: Option<Tls>,
    authentication: bool,
    /// Host and port that its clients are told to use.
    pub advertised: Arc<(String, u16)>,
    /// The local address that it is bound to.
    pub address: SocketAddr,
}

/// The shutdown signal for listeners and connections.
#[derive(Clone)]
pub(crate) struct Stop(pub(crate) watch::Receiver<bool>);

impl Stop {
    /// Whether the shutdown has begun.
    pub(crate) fn is_requested(&self) -> bool {
        *self.0.borrow()
    }

    /// A signal for one connection, which also fires after `time`.
    fn or_after(&self, time: Duration) -> Stop {
        let ((stopping, stopped), mut broker) = (watch::channel(false), self.clone());
        tokio::spawn(async move {
            tokio::select! {
                _ = tokio::time::timeout(time, broker.wait()) => stopping.send_modify(|it| *it = true),
                () = stopping.closed() => {}
            }
        });
        Stop(stopped)
    }

    /// Resolves when the broker stops.
    pub(crate) async fn wait(&mut self) {
        // An error means that the broker has dropped the sender, which is a shutdown too.
        let _ = self.0.wait_for(|stops| *stops).await;
    }
}

impl Bound {
    /// Binds a listener.
    ///
    /// # Errors
    /// [`ListenError`].
    pub(crate) async fn bind(config: &ListenerConfig) -> Result<Bound, ListenError> {
        let refused = |source| ListenError::Address { address: config.address, source };
        let listener = TcpListener::bind(config.address).await.map_err(refused)?;
        let address = listener.local_addr().map_err(refused)?;
        let given = config.advertised.as_deref().and_then(host_and_port);
        let advertised = given.unwrap_or_else(|| (address.ip().to_string(), address.port()));
        let tls = config.tls.as_ref().map(Tls::open).transpose()?;
        let (advertised, authentication) = (Arc::new(advertised), config.authentication);
        Ok(Bound { listener, tls, authentication, advertised, address })
    }

    /// Closes each connection at once. It never ends.
    pub(crate) async fn refuse_all(&self) {
        loop {
            if self.listener.accept().await.is_err() {
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }

    /// Accepts connections until the broker stops, then waits for them to finish their requests.
    pub(crate) async fn serve(self, broker: Arc<Broker>, admission: Arc<Admission>, mut stop: Stop) {
        let mut connections = JoinSet::new();
        let mut full = false;
        let disconnects = Arc::new(DisconnectLog::default());
        loop {
            let accepted = tokio::select! {
                accepted = self.listener.accept() => accepted,
                // Reap finished tasks, which keep their memory until they are joined.
                Some(_) = connections.join_next() => continue,
                () = stop.wait() => break,
            };
            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Probably out of file descriptors. Connections that close will free some.
                    admission.accept_failed(&error);
                    tracing::warn!(%error, "could not accept a connection; will retry");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            let Some((permit, time)) = admission.admit() else {
                // Refused clients reconnect at once, so log only the first refusal in a row.
                if !std::mem::replace(&mut full, true) {
                    tracing::warn!(%peer, "refusing new connections: {} is reached", admission.limit());
                }
                broker.metrics.traffic.connections_refused.add(1);
                continue;
            };
            full = false;
            if broker.memory.shares.is_tight() {
                let _ = stream.limit_buffers(SOCKET_BYTES);
            }
            let connection = Accepted {
                broker: broker.clone(),
                authentication: self.authentication,
                advertised: self.advertised.clone(),
                peer,
            };
            let connected = broker.metrics.connect();
            let tls = self.tls.as_ref().map(Tls::acceptor);
            let stop = time.map_or_else(|| stop.clone(), |time| stop.or_after(time));
            let disconnects = disconnects.clone();
            connections.spawn(async move {
                let end = match tls {
                    Some(tls) => connection.serve_tls(tls, stream, stop).await,
                    None => connection.serve(stream, stop).await,
                };
                disconnects.record(peer, &end);
                drop((permit, connected));
            });
        }
        // Close the socket first, so that new clients are refused instead of waiting in the backlog.
        drop(self);
        while connections.join_next().await.is_some() {}
    }
}

/// An accepted connection, before any TLS handshake.
struct Accepted {
    broker: Arc<Broker>,
    authentication: bool,
    advertised: Arc<(String, u16)>,
    peer: SocketAddr,
}

impl Accepted {
    async fn serve(self, stream: TcpStream, stop: Stop) -> End {
        // Responses are complete when they are written, so Nagle's algorithm would only delay them.
        let _ = stream.set_nodelay(true);
        let peer = Peer { address: self.peer, tls: false, certificate: None };
        let client = Client::new(&self.broker, self.authentication, self.advertised, peer);
        Connection::new(stream, self.broker, client).serve(stop).await
    }

    async fn serve_tls(self, tls: TlsAcceptor, stream: TcpStream, stop: Stop) -> End {
        let _ = stream.set_nodelay(true);
        let timeout = Duration::from_millis(self.broker.config.limits.client_timeout_ms);
        let handshake = tokio::time::timeout(timeout, tls.accept(stream));
        let Some(accepted) = self.broker.unless_stopping(handshake).await else { return End::Stopping };
        let stream = match accepted {
            Ok(Ok(stream)) => stream,
            // A health check connects and hangs up.
            Ok(Err(error)) if error.kind() == std::io::ErrorKind::UnexpectedEof => return End::Closed,
            Ok(Err(error)) => {
                return End::Refused(format!("the TLS handshake failed: {error}{}", version_hint(&error)));
            }
            Err(_) => return End::Slow(timeout),
        };
        let identity = match self.broker.security.identify(stream.get_ref().1) {
            Ok(identity) => identity,
            // SASL names the principal.
            Err(_) if self.authentication => None,
            Err(reason) => return End::Refused(reason),
        };
        let certificate = identity.as_ref().map(|it| it.principal.clone());
        let peer = Peer { address: self.peer, tls: true, certificate };
        let client = Client::new(&self.broker, self.authentication, self.advertised, peer);
        Connection::new(stream, self.broker, client.with_certificate(identity)).serve(stop).await
    }
}
