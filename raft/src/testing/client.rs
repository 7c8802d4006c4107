//! A client of the test cluster. Each call runs the cluster until it has its result.

use bytes::Bytes;
use raft::eraftpb::{ConfChange, ConfChangeType};

use crate::kv::{Query, Transaction};
use crate::raft_rs::{Event, Node, RequestId};
use crate::testing::Cluster;
use crate::{Application, Error, Result};

/// A call fails after this many ticks: time for dozens of elections.
const TIMEOUT_TICKS: u64 = 600;
/// A request that can be repeated safely is sent again after this many.
const RETRY_TICKS: u64 = 30;

impl<A: Application> Cluster<A> {
    /// Sends a request to the leader, and again to each new one. Returns who answered, and the response.
    fn call(
        &mut self,
        retry_ticks: u64,
        start: impl Fn(&mut Node<A>) -> Result<RequestId>,
    ) -> Result<(u64, Bytes)> {
        let (mut asked, mut requests) = (None, Vec::new());
        for tick in 0..TIMEOUT_TICKS {
            let attempt = self.leader().map(|id| (id, self.term(id), tick / retry_ticks));
            if let Some((leader, ..)) = attempt.filter(|_| attempt != asked) {
                match self.with_node(leader, &start) {
                    Some(Ok(id)) => requests.push((id, leader)),
                    Some(Err(error @ Error::TooLarge { .. })) => return Err(error),
                    _ => {}
                }
                asked = attempt;
            }
            self.tick();
            for &(request, node) in &requests {
                let is_own = |event: &mut Event| event.request() == request;
                let event = self.events.extract_if(.., is_own).next();
                match event {
                    Some(Event::Applied(_, response)) => return Ok((node, response)),
                    Some(Event::Rejected(_, reason)) => return Err(Error::Refused(reason)),
                    Some(Event::Readable(_)) if self.node(node).is_some() => return Ok((node, Bytes::new())),
                    _ => {}
                }
            }
        }
        Err(Error::Timeout)
    }

    /// Proposes a command, and returns its response. If the leader changes meanwhile, it may be applied
    /// twice.
    ///
    /// # Errors
    /// [`Error::Timeout`] without a majority; [`Error::TooLarge`].
    pub fn propose(&mut self, command: impl Into<Bytes>) -> Result<Bytes> {
        let command = command.into();
        Ok(self.call(TIMEOUT_TICKS, |node| node.propose(command.clone()))?.1)
    }

    /// A linearizable read of the state machine.
    ///
    /// # Errors
    /// [`Error::Timeout`] without a majority.
    pub fn read<T>(&mut self, query: impl FnOnce(&A) -> T) -> Result<T> {
        let (id, _) = self.call(RETRY_TICKS, Node::read)?;
        self.with_node(id, |node| query(node.storage().application())).ok_or(Error::Stopped)
    }

    /// Starts a new node, makes it a voter, and returns its id.
    ///
    /// # Errors
    /// [`Error::Timeout`] without a majority.
    pub fn add_member(&mut self) -> Result<u64> {
        let id = self.add_node();
        self.change_member(ConfChangeType::AddNode, id).map(|()| id)
    }

    /// Removes a member. Its node keeps running.
    ///
    /// # Errors
    /// [`Error::Timeout`] without a majority; [`Error::Refused`] for the last voter.
    pub fn remove_member(&mut self, id: u64) -> Result<()> {
        self.change_member(ConfChangeType::RemoveNode, id)
    }

    fn change_member(&mut self, change_type: ConfChangeType, node_id: u64) -> Result<()> {
        let change = ConfChange { change_type, node_id, ..ConfChange::default() };
        self.call(RETRY_TICKS, |node| node.propose_conf_change(change.clone())).map(drop)
    }
}

impl<A: Application + Query> Cluster<A> {
    /// Sets a key.
    ///
    /// # Errors
    /// As [`propose`](Self::propose).
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<()> {
        self.propose(Transaction::new().put(key, value).encode()).map(drop)
    }

    /// Removes a key.
    ///
    /// # Errors
    /// As [`propose`](Self::propose).
    pub fn delete(&mut self, key: impl Into<Bytes>) -> Result<()> {
        self.propose(Transaction::new().delete(key).encode()).map(drop)
    }

    /// A linearizable read of a key.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        self.read(|machine| machine.get(key.as_ref()))?
    }
}
