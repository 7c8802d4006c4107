//! Watches the messages of a cluster, and checks that nodes keep what they have told each other.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};

use crate::GroupLog;

/// What a node's messages of its latest term have promised.
#[derive(Clone, Copy, Debug, Default)]
struct Promise {
    term: u64,
    vote: Option<u64>,
    /// The last index that it has acknowledged.
    stored: u64,
}

#[derive(Default)]
pub(super) struct Safety {
    promises: BTreeMap<u64, Promise>,
    leaders: BTreeMap<u64, u64>,
}

impl Safety {
    pub(super) fn sent(&mut self, message: &Message) {
        let (&Message { from, term, .. }, kind) = (message, message.msg_type);
        let (vote, stored) = match kind {
            MessageType::MsgRequestVote => (Some(from), 0),
            MessageType::MsgRequestVoteResponse if !message.reject => (Some(message.to), 0),
            MessageType::MsgAppendResponse if !message.reject => (None, message.index),
            MessageType::MsgAppend | MessageType::MsgHeartbeat => {
                let leader = *self.leaders.entry(term).or_insert(from);
                return assert_eq!(leader, from, "term {term} has two leaders");
            }
            _ => return,
        };
        let promise = self.promises.entry(from).or_default();
        if term > promise.term {
            *promise = Promise { term, ..Promise::default() };
        }
        if term == promise.term {
            let is_second = vote.is_some() && promise.vote.is_some() && vote != promise.vote;
            assert!(!is_second, "node {from} voted twice in term {term}");
            *promise = Promise { term, vote: promise.vote.or(vote), stored: promise.stored.max(stored) };
        }
    }

    pub(super) fn restarted(&self, id: u64, log: &GroupLog) {
        let (promise, state) = (self.promises.get(&id).copied().unwrap_or_default(), log.hard_state());
        assert!(state.term >= promise.term, "node {id} lost its term: it has {state:?} after {promise:?}");
        if state.term == promise.term {
            let has_vote = promise.vote.is_none_or(|vote| vote == state.vote);
            assert!(has_vote, "node {id} lost its vote: it has {state:?} after {promise:?}");
            assert!(
                log.last_index() >= promise.stored,
                "node {id} lost entries: it has {log:?} after {promise:?}"
            );
        }
    }
}
