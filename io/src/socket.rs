//! The Unix socket through which the owner of a shared log serves its guests. Nothing here blocks, except
//! [`Poller::wait`] and [`Stream::wait_readable`].
//!
//! The socket is a file in the data directory, which only those who may write the log can connect to. A
//! forked child keeps none of these descriptors, or it would hide its parent's death from the peer.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::{Access, AtFlags, FileType, Gid, Mode, OFlags, Uid};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};

use crate::Wake;
use crate::fork::CloseOnFork;
use crate::lock::{DirLock, LOCK_FILE, open_dir, open_in};

/// The socket's name in a data directory.
pub const SOCKET_FILE: &str = "SOCKET";
const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);
const BACKLOG: i32 = 4096;

/// A short path for an open file, however long its real one is. `/proc/self/fd` is empty once the process's
/// first thread has exited.
fn path_of(fd: BorrowedFd<'_>) -> PathBuf {
    format!("/proc/thread-self/fd/{}", fd.as_raw_fd()).into()
}

fn new_socket() -> io::Result<CloseOnFork<OwnedFd>> {
    Ok(CloseOnFork::open(|| net::socket_with(AddressFamily::UNIX, SocketType::STREAM, FLAGS, None))?)
}

fn unless_blocked<T>(result: Result<T, Errno>) -> io::Result<Option<T>> {
    if matches!(result, Err(Errno::WOULDBLOCK)) { Ok(None) } else { Ok(Some(result?)) }
}

/// An open directory, which can be passed to another process.
#[derive(Debug)]
pub struct Directory(OwnedFd);

impl Directory {
    /// Opens a directory in which this process may create files.
    ///
    /// # Errors
    /// An I/O error.
    pub fn open_writable(path: &Path) -> io::Result<Directory> {
        rustix::fs::accessat(rustix::fs::CWD, path, Access::WRITE_OK, AtFlags::EACCESS)?;
        Ok(Directory(open_dir(path)?.try_clone()?))
    }

    /// A path that leads to the directory in this process, until it is dropped.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        path_of(self.0.as_fd())
    }
}

/// The owner's socket. It keeps the directory locked, so that it never removes the next owner's file.
#[derive(Debug)]
pub struct Listener {
    // Declared first: the guests that wait here try to lock as soon as the socket closes.
    lock: Arc<DirLock>,
    socket: CloseOnFork<OwnedFd>,
}

impl Listener {
    /// Replaces the socket file. It gets the permissions of the lock file, and its owner if that is allowed.
    ///
    /// # Errors
    /// An I/O error, for example on a file system that has no sockets.
    pub fn bind(lock: Arc<DirLock>) -> io::Result<Listener> {
        let (dir, socket) = (lock.directory(), new_socket()?);
        let _ = rustix::fs::unlinkat(dir, SOCKET_FILE, AtFlags::empty());
        net::bind(&*socket, &SocketAddrUnix::new(path_of(dir).join(SOCKET_FILE))?)?;
        // Change the file through a descriptor: another user may have put a link in its place by now.
        let file = open_in(dir, SOCKET_FILE, OFlags::PATH | OFlags::NOFOLLOW)?;
        if !FileType::from_raw_mode(rustix::fs::fstat(&*file)?.st_mode).is_socket() {
            return Err(io::Error::other(format!("another process has replaced {SOCKET_FILE}")));
        }
        let model = rustix::fs::statat(dir, LOCK_FILE, AtFlags::empty())?;
        let (user, group) = (Uid::from_raw(model.st_uid), Gid::from_raw(model.st_gid));
        let give = |user| rustix::fs::chownat(&*file, "", user, Some(group), AtFlags::EMPTY_PATH);
        let group_bits = if give(Some(user)).or_else(|_| give(None)).is_ok() { 0o060 } else { 0 };
        rustix::fs::chmod(path_of(file.as_fd()), Mode::from_raw_mode(model.st_mode & (0o606 | group_bits)))?;
        net::listen(&*socket, BACKLOG)?;
        Ok(Listener { lock, socket })
    }

    /// The next connection, if there is one.
    ///
    /// # Errors
    /// An I/O error, such as a lack of descriptors.
    pub fn accept(&self) -> io::Result<Option<Stream>> {
        Ok(unless_blocked(CloseOnFork::open(|| net::accept_with(&*self.socket, FLAGS)))?.map(Stream))
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let _ = rustix::fs::unlinkat(self.lock.directory(), SOCKET_FILE, AtFlags::empty());
    }
}

/// One end of a connection.
#[derive(Debug)]
pub struct Stream(CloseOnFork<OwnedFd>);

impl Stream {
    /// Connects to the owner of the data directory `root`. None if no process listens there now.
    ///
    /// # Errors
    /// An I/O error; `PermissionDenied` if this process may not write the log.
    pub fn connect(root: &Path) -> io::Result<Option<Stream>> {
        let dir = match open_dir(root) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let socket = new_socket()?;
        match net::connect(&*socket, &SocketAddrUnix::new(path_of(dir.as_fd()).join(SOCKET_FILE))?) {
            Err(Errno::NOENT | Errno::CONNREFUSED | Errno::AGAIN) => Ok(None),
            connected => Ok(connected.map(|()| Some(Stream(socket)))?),
        }
    }

    /// Whether this process may write to `directory` for the peer, which need only have read it to pass it.
    #[must_use]
    pub fn may_write(&self, directory: &Directory) -> bool {
        let (Ok(peer), Ok(stat)) = (net::sockopt::socket_peercred(self), rustix::fs::fstat(&directory.0))
        else {
            return false;
        };
        let writable_bits = 0o002 | if peer.gid.as_raw() == stat.st_gid { 0o020 } else { 0 };
        [Uid::ROOT, rustix::process::geteuid(), Uid::from_raw(stat.st_uid)].contains(&peer.uid)
            || stat.st_mode & writable_bits != 0
    }

    /// Sends as much of `bytes` as the socket takes, and returns how much that is. The directory goes along
    /// unless that is 0.
    ///
    /// # Errors
    /// An I/O error, if the peer has gone.
    pub fn send(&self, bytes: &[u8], directory: Option<&Directory>) -> io::Result<usize> {
        let passed = directory.map(|directory| directory.0.as_fd());
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if passed.is_some() {
            control.push(SendAncillaryMessage::ScmRights(passed.as_slice()));
        }
        let send = || net::sendmsg(&*self.0, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL);
        Ok(unless_blocked(retry_on_intr(send))?.unwrap_or(0))
    }

    /// Receives into `bytes`, which must not be empty, and returns the number of bytes. A directory that came
    /// with them replaces `directory`.
    ///
    /// # Errors
    /// An I/O error; `UnexpectedEof` once the peer has closed the connection.
    pub fn receive(&self, bytes: &mut [u8], directory: &mut Option<Directory>) -> io::Result<usize> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let receive =
            || net::recvmsg(&*self.0, &mut [IoSliceMut::new(bytes)], &mut control, RecvFlags::CMSG_CLOEXEC);
        let Some(received) = unless_blocked(retry_on_intr(receive))? else { return Ok(0) };
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(mut passed) = message {
                *directory = passed.next().map(Directory);
            }
        }
        (received.bytes > 0).then_some(received.bytes).ok_or(ErrorKind::UnexpectedEof.into())
    }

    /// Makes the peer see the end of the connection, after what was sent.
    pub fn stop_sending(&self) {
        let _ = net::shutdown(&*self.0, net::Shutdown::Write);
    }

    /// Whether there is something to receive, or the peer has gone. It waits for at most `timeout`.
    #[must_use]
    pub fn wait_readable(&self, timeout: Duration) -> bool {
        let timeout = Timespec::try_from(timeout).ok();
        rustix::event::poll(&mut [PollFd::new(&*self.0, PollFlags::IN)], timeout.as_ref()) == Ok(1)
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// The events of a socket that end a wait. The end of a connection always does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interest {
    /// It has something to receive or to accept.
    pub reads: bool,
    /// It has room to send.
    pub writes: bool,
}

impl Interest {
    /// Only input.
    pub const READS: Interest = Interest { reads: true, writes: false };

    fn flags(self) -> EventFlags {
        let mut flags = EventFlags::RDHUP;
        flags.set(EventFlags::IN, self.reads);
        flags.set(EventFlags::OUT, self.writes);
        flags
    }
}

/// Waits for several sockets, and for a [`Wake`]. Closing a socket removes it.
#[derive(Debug)]
pub struct Poller {
    epoll: OwnedFd,
    /// Ends a wait.
    pub wake: Arc<Wake>,
}

impl Poller {
    const WAKE_KEY: u64 = u64::MAX;

    /// A poller without sockets.
    ///
    /// # Errors
    /// A lack of descriptors or memory.
    pub fn new() -> io::Result<Poller> {
        let poller =
            Poller { wake: Arc::new(Wake::new()?), epoll: epoll::create(epoll::CreateFlags::CLOEXEC)? };
        poller.add(poller.wake.fd(), Poller::WAKE_KEY)?;
        Ok(poller)
    }

    /// Starts to wait for the input of `socket`, which `key` identifies.
    ///
    /// # Errors
    /// A lack of memory.
    pub fn add(&self, socket: impl AsFd, key: u64) -> io::Result<()> {
        Ok(epoll::add(&self.epoll, socket, EventData::new_u64(key), Interest::READS.flags())?)
    }

    /// Changes the events of a socket that was added. It also applies to a wait in progress.
    pub fn set(&self, socket: impl AsFd, key: u64, interest: Interest) {
        let changed = epoll::modify(&self.epoll, socket, EventData::new_u64(key), interest.flags());
        debug_assert!(changed.is_ok(), "the socket was added");
    }

    /// Stops waiting for a socket that stays open.
    pub fn remove(&self, socket: impl AsFd) {
        let _ = epoll::delete(&self.epoll, socket);
    }

    /// Waits for at most `timeout`, and replaces `ready` with the sockets that have events.
    pub fn wait(&self, ready: &mut Ready, timeout: Option<Duration>) {
        ready.0.clear();
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
        let _ = epoll::wait(&self.epoll, spare_capacity(&mut ready.0), timeout.as_ref());
        if ready.0.extract_if(.., |event| event.data.u64() == Poller::WAKE_KEY).count() > 0 {
            self.wake.drain();
        }
    }
}

/// The sockets that have events.
pub struct Ready(Vec<epoll::Event>);

impl Default for Ready {
    fn default() -> Ready {
        Ready(Vec::with_capacity(256))
    }
}

impl Ready {
    /// Forgets them.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Their keys.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = u64> {
        self.0.iter().map(|event| event.data.u64())
    }
}
