//! TCP sockets: tokio's, or those of the [`Network`] of a simulated process.

use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use rustix::net::sockopt;
use thalweg_io::sim::Process;
use thalweg_raft::openraft::Stream;
use thalweg_remote::internal::names::{Lookup, Names, system_lookup};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{ToSocketAddrs, lookup_host};
use tokio::time::sleep;

const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// A simulated network, as one process sees it. The process's service is a `Box<dyn Network>`.
pub trait Network {
    /// Listens on an address.
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn Accept>>;

    /// Connects to an address.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<TcpStream>>;

    /// Looks up `host:port`.
    fn resolve(&self, address: &str) -> io::Result<SocketAddr>;

    /// How long a lookup takes.
    fn lookup_time(&self) -> Duration {
        Duration::ZERO
    }
}

/// The addresses of `host:port`. Each call looks the name up again, so it may move to another address.
pub(crate) async fn resolve(names: &Names, address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.ok_or_else(|| io::Error::new(ErrorKind::InvalidInput, "it is not host:port"))?;
    let mut addresses = names.resolve(host, look_up).await?;
    addresses.iter_mut().for_each(|address| address.set_port(port));
    Ok(addresses)
}

fn look_up(host: &str) -> Lookup {
    let Some(network) = Process::service::<Box<dyn Network>>() else { return system_lookup(host) };
    let (found, time) = (network.resolve(&format!("{host}:0")), network.lookup_time());
    Box::pin(async move {
        sleep(time).await;
        Ok(vec![found?])
    })
}

/// Tries the addresses in turn, but does not wait for a silent one to time out (RFC 8305).
async fn connect_to_any<T, F: Future<Output = io::Result<T>>>(
    addresses: &[SocketAddr],
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let (mut untried, mut attempts) = (addresses.iter(), FuturesUnordered::new());
    let mut error = io::Error::new(ErrorKind::InvalidInput, "the name has no address");
    loop {
        attempts.extend(untried.next().map(|address| connect(*address)));
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(failure)) => error = failure,
                None => return Err(error),
            },
            () = sleep(NEXT_ADDRESS_AFTER), if untried.len() > 0 => {}
        }
    }
}

/// A listener of a simulated network.
pub trait Accept: Send + Sync + UnwindSafe + RefUnwindSafe {
    /// The next connection, and where it comes from.
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<(TcpStream, SocketAddr)>;
}

/// As [`tokio::net::TcpListener`].
#[non_exhaustive]
pub enum TcpListener {
    /// The kernel's.
    Real(tokio::net::TcpListener),
    /// A simulated one, with its address.
    Simulated(Box<dyn Accept>, SocketAddr),
}

impl TcpListener {
    /// Listens on an address.
    pub async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
        if let Some(network) = Process::service::<Box<dyn Network>>() {
            return Ok(TcpListener::Simulated(network.bind(address)?, address));
        }
        tokio::net::TcpListener::bind(address).await.map(TcpListener::Real)
    }

    /// The address that it has.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            TcpListener::Real(listener) => listener.local_addr(),
            TcpListener::Simulated(_, address) => Ok(*address),
        }
    }

    /// The next connection, and where it comes from.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            TcpListener::Real(it) => it.accept().await.map(|(stream, from)| (TcpStream::Real(stream), from)),
            TcpListener::Simulated(it, _) => {
                Ok(std::future::poll_fn(|context| it.poll_accept(context)).await)
            }
        }
    }
}

/// As [`tokio::net::TcpStream`].
#[non_exhaustive]
pub enum TcpStream {
    /// The kernel's.
    Real(tokio::net::TcpStream),
    /// A simulated one.
    Simulated(Box<dyn Stream>),
}

impl TcpStream {
    /// Connects to the first of the addresses that accepts.
    pub async fn connect(addresses: impl ToSocketAddrs) -> io::Result<TcpStream> {
        let addresses = Vec::from_iter(lookup_host(addresses).await?);
        let simulated =
            Process::service::<Box<dyn Network>>().zip(addresses.first()).map(|(it, to)| it.connect(*to));
        match simulated {
            Some(connecting) => connecting.await,
            None => connect_to_any(&addresses, tokio::net::TcpStream::connect).await.map(TcpStream::Real),
        }
    }

    /// Sets `TCP_NODELAY`.
    pub fn set_nodelay(&self, is_on: bool) -> io::Result<()> {
        match self {
            TcpStream::Real(stream) => stream.set_nodelay(is_on),
            TcpStream::Simulated(_) => Ok(()),
        }
    }

    /// Keeps the kernel from growing the socket's two buffers beyond about `bytes` each.
    pub fn limit_buffers(&self, bytes: usize) -> io::Result<()> {
        let TcpStream::Real(stream) = self else { return Ok(()) };
        // The kernel doubles the value, for its own overhead.
        sockopt::set_socket_recv_buffer_size(stream, bytes / 2)?;
        Ok(sockopt::set_socket_send_buffer_size(stream, bytes / 2)?)
    }

    /// Makes the kernel fail the connection if the peer takes no data, or answers no keepalive, for this
    /// long. Otherwise a writer notices a silent loss after about 15 minutes, and a reader never does.
    pub(crate) fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        let TcpStream::Real(stream) = self else { return Ok(()) };
        sockopt::set_tcp_user_timeout(stream, timeout.as_millis() as u32)?;
        sockopt::set_tcp_keepidle(stream, timeout / 3)?;
        sockopt::set_tcp_keepintvl(stream, timeout / 3)?;
        Ok(sockopt::set_socket_keepalive(stream, true)?)
    }
}

/// Passes a method on to the stream inside.
macro_rules! forward {
    ($method:ident($($argument:ident: $type:ty)?) -> $result:ty) => {
        #[inline]
        fn $method(
            self: Pin<&mut Self>,
            context: &mut Context<'_>,
            $($argument: $type)?
        ) -> Poll<io::Result<$result>> {
            match self.get_mut() {
                TcpStream::Real(stream) => Pin::new(stream).$method(context, $($argument)?),
                TcpStream::Simulated(stream) => Pin::new(stream).$method(context, $($argument)?),
            }
        }
    };
}

impl AsyncRead for TcpStream {
    forward!(poll_read(buffer: &mut ReadBuf<'_>) -> ());
}

impl AsyncWrite for TcpStream {
    forward!(poll_write(bytes: &[u8]) -> usize);
    forward!(poll_write_vectored(slices: &[IoSlice<'_>]) -> usize);
    forward!(poll_flush() -> ());
    forward!(poll_shutdown() -> ());

    fn is_write_vectored(&self) -> bool {
        true
    }
}

#[tokio::test]
async fn a_silent_or_refusing_address_does_not_hide_the_next() {
    let connect = |address: SocketAddr| async move {
        match address.port() {
            1 => std::future::pending().await,
            2 => Err(io::Error::from(ErrorKind::ConnectionRefused)),
            port => Ok(port),
        }
    };
    let addresses = [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    assert_eq!(connect_to_any(&addresses, connect).await.unwrap(), 3);
    let refused = connect_to_any(&addresses[1..2], connect).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn a_write_to_a_peer_that_takes_nothing_times_out() {
    let listener = TcpListener::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let mut stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let _unread = listener.accept().await.unwrap();
    stream.set_timeout(Duration::from_secs(1)).unwrap();
    let writing = async { tokio::io::copy(&mut tokio::io::repeat(0), &mut stream).await };
    let error = tokio::time::timeout(Duration::from_secs(300), writing).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
}
