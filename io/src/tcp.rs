//! How much the peer of a TCP connection has acknowledged, for a client library that hides its sockets.

use std::mem::ManuallyDrop;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{FromRawFd, RawFd};

/// A connection that another part of this process owns, and may close at any time.
#[derive(Clone, Copy, Debug)]
pub struct Connection {
    fd: RawFd,
    local: SocketAddr,
    peer: SocketAddr,
}

/// What a connection has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sent {
    /// The bytes that the peer has acknowledged since the connection was opened.
    pub acknowledged: u64,
    /// Whether the peer has acknowledged everything that was written to the socket.
    pub is_drained: bool,
}

impl Connection {
    /// Finds the open connection with these addresses. It takes a system call for each open descriptor.
    #[must_use]
    pub fn find(local: SocketAddr, peer: SocketAddr) -> Option<Connection> {
        let entries = std::fs::read_dir("/proc/thread-self/fd").ok()?.flatten();
        let fds = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        fds.map(|fd| Connection { fd, local, peer }).find(Connection::is_open)
    }

    fn is_open(&self) -> bool {
        // SAFETY: the stream is never dropped, and only asks for its addresses. That changes nothing, and
        // fails if the descriptor is closed or is no socket.
        let stream = ManuallyDrop::new(unsafe { TcpStream::from_raw_fd(self.fd) });
        stream.local_addr().ok() == Some(self.local) && stream.peer_addr().ok() == Some(self.peer)
    }

    /// None once the connection is closed.
    #[must_use]
    pub fn sent(&self) -> Option<Sent> {
        // SAFETY: all fields are integers, for which zero is valid.
        let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
        let mut len = size_of_val(&info) as libc::socklen_t;
        // SAFETY: the kernel writes at most `len` bytes to `info`, whatever the descriptor is by now.
        let result = unsafe {
            libc::getsockopt(self.fd, libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut len)
        };
        let is_drained = info.tcpi_unacked == 0 && info.tcpi_notsent_bytes == 0;
        // Check the addresses last: the number may belong to another socket by now.
        (result == 0 && self.is_open()).then_some(Sent { acknowledged: info.tcpi_bytes_acked, is_drained })
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn bytes_in_the_send_buffer_count_only_when_the_peer_takes_them() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, local) = listener.accept().unwrap();
        let connection = Connection::find(local, client.peer_addr().unwrap()).unwrap();
        client.set_nonblocking(true).unwrap();
        let written: usize = std::iter::from_fn(|| client.write(&[0; 4096]).ok()).sum();
        let sent = connection.sent().unwrap();
        assert!(!sent.is_drained && sent.acknowledged < written as u64, "{sent:?} of {written} B");

        server.read_exact(&mut vec![0; written]).unwrap();
        // The response carries the last acknowledgement.
        server.write_all(b"!").unwrap();
        client.set_nonblocking(false).unwrap();
        client.read_exact(&mut [0]).unwrap();
        let sent = connection.sent().unwrap();
        assert!(sent.is_drained && sent.acknowledged >= written as u64, "{sent:?} of {written} B");
        drop(client);
        assert_eq!(connection.sent(), None);
    }
}
