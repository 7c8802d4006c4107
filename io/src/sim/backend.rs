//! A shard's view of a simulated disk.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use crate::backend::{Backend, Completion, Nanos, Op, Tag};
use crate::memory::Region;
use crate::staging::StagingBackend;
use crate::wake::Wake;

use super::client::ClientKey;
use super::fault::{Effect, OpKind};
use super::state::State;

/// The virtual time that one `poll` takes, ns, so that a loop that never parks still makes progress.
pub const POLL_NS: u64 = 200;

/// One shard's backend on a [`SimDisk`](super::SimDisk), for one incarnation of its process.
///
/// Dropping it waits, in virtual time, for what is in flight. After a power cut it stays usable and fails
/// every operation with an error of kind [`BrokenPipe`](std::io::ErrorKind::BrokenPipe).
#[derive(Debug)]
pub struct SimBackend {
    state: Rc<RefCell<State>>,
    client: ClientKey,
    wake: Arc<Wake>,
}

impl SimBackend {
    pub(super) fn new(state: Rc<RefCell<State>>) -> SimBackend {
        let client = state.borrow_mut().connect();
        let wake = Wake::new().expect("an event descriptor for the simulated shard");
        SimBackend { state, client, wake: Arc::new(wake) }
    }

    /// Applies a directory change immediately, with the next sequence number.
    fn change(&self, path: &Path, change: impl FnOnce(&mut State, u64) -> io::Result<()>) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        if !state.is_connected(self.client) {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let seq = state.next_seq();
        state.touched(path, seq);
        change(&mut state, seq)
    }
}

impl Drop for SimBackend {
    fn drop(&mut self) {
        self.state.borrow_mut().disconnect(self.client);
    }
}

impl Backend for SimBackend {
    const NAME: &'static str = "sim";

    fn submit(&mut self, op: Op, tag: Tag) {
        self.state.borrow_mut().submit(self.client, op, tag);
    }

    fn poll(&mut self, out: &mut Vec<Completion>) -> usize {
        self.state.borrow_mut().poll(self.client, out)
    }

    /// Jumps to the next completion of any backend of the disk, or to the deadline. Returns at
    /// once when there is neither.
    fn park(&mut self, deadline: Option<Nanos>) {
        self.state.borrow_mut().park(self.client, deadline.map(|deadline| deadline.0));
    }

    /// Returns `Pending` once, so that the caller can run between any two turns, and then parks.
    fn idle(&mut self, deadline: Option<Nanos>) -> impl Future<Output = ()> + use<> {
        let (state, client) = (self.state.clone(), self.client);
        let mut looked = false;
        poll_fn(move |context| {
            if !std::mem::replace(&mut looked, true) {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            state.borrow_mut().park(client, deadline.map(|deadline| deadline.0));
            Poll::Ready(())
        })
    }

    fn may_overlap_commits(&self) -> bool {
        self.state.borrow().options.has_direct_io
    }

    fn in_flight(&self) -> usize {
        self.state.borrow().in_flight(self.client)
    }

    fn register(&mut self, _region: &Arc<Region>) {}

    fn wake(&self) -> Arc<Wake> {
        self.wake.clone()
    }

    fn now(&self) -> Nanos {
        Nanos(self.state.borrow().now)
    }

    fn wall_ms(&self) -> i64 {
        self.state.borrow().wall_ms()
    }

    fn random(&mut self) -> u64 {
        self.state.borrow_mut().entropy.draw()
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(self.state.borrow().free_bytes())
    }

    fn has_other_links(&self, path: &Path) -> bool {
        let state = self.state.borrow();
        state.names.file(path).is_ok_and(|file| state.file(file).links > 1)
    }

    /// The hole is durable at once, which is the worst case for a power cut.
    fn punch_hole(&self, path: &Path, range: Range<u64>) -> io::Result<()> {
        self.state.borrow_mut().punch_hole(self.client, path, range)
    }
}

impl StagingBackend for SimBackend {
    fn link(&self, source: Option<&Self>, from: &Path, to: &Path) -> io::Result<()> {
        if source.is_some_and(|source| !Rc::ptr_eq(&source.state, &self.state)) {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        self.change(to, |state, seq| {
            let file = state.names.file(from)?;
            state.names.create(seq, to, file)?;
            state.file_mut(file).links += 1;
            Ok(())
        })
    }

    /// An error injected for renames also applies to an exchange.
    fn exchange(&self, first: &Path, second: &Path) -> io::Result<()> {
        let op = Op::Rename { from: first.into(), to: second.into() };
        self.change(first, |state, seq| match state.planned(OpKind::Rename, &op, None) {
            Some(Effect::Error(errno)) => Err(io::Error::from_raw_os_error(errno)),
            _ => state.names.exchange(seq, first, second),
        })
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.change(path, |state, seq| state.names.remove_dir(seq, path))
    }
}
