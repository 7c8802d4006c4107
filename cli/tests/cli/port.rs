//! Loopback ports for servers in other processes.

use std::net::SocketAddr;

use tokio::net::TcpSocket;

/// A port that the kernel assigns to nobody else while this exists. It refuses connections until a server
/// binds it with `SO_REUSEADDR`.
pub(crate) struct Port(TcpSocket);

impl Port {
    pub(crate) fn reserve() -> Port {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        Port(socket)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }
}
