//! Exactly-once writes, even if responses are lost.
//!
//! A response can be lost after the write was applied. A retry would then see its own change and report a
//! conflict. An abandoned request can also arrive much later. So each write also updates a *mark*, a key that
//! belongs to this client, and is applied only if the mark is unchanged:
//!
//! ```text
//! if the mark is at the revision we know:
//!     if the conditions hold:  write; mark = "7 won"
//!     else:                    mark = "7 lost"; what is there instead?
//! else:                        what does the mark say?
//! ```
//!
//! A client that finds its own attempt number in the mark knows the outcome. Marks expire with a lease.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use etcd_client::{Compare, CompareOp, PutOptions, Txn, TxnOp, TxnOpResponse, TxnResponse};
use thalweg_io::mutex::lock;

use super::store::entry;
use crate::leases::{Condition, Entry, Revision, keys};

/// How long a mark stays when nobody uses it: far longer than anybody asks for it.
pub(super) const MARK_TTL: Duration = Duration::from_secs(600);
/// After this it is not used for another write.
const MARK_AGE_MAX: Duration = Duration::from_secs(200);
/// Marks kept for the next writes; more are made when so many writes are under way.
const MARKS_KEPT_MAX: usize = 64;

/// A lease for marks.
#[derive(Clone, Copy, Debug)]
pub(super) struct MarkLease {
    pub(super) id: i64,
    pub(super) granted: Instant,
}

impl MarkLease {
    fn is_fresh(&self) -> bool {
        self.granted.elapsed() < MARK_AGE_MAX
    }
}

/// A key that each write changes once.
#[derive(Debug)]
pub(super) struct Mark {
    key: String,
    lease: MarkLease,
    /// When it was last changed; 0 if it is not there yet.
    revision: i64,
    /// The number of the next write.
    number: u64,
}

/// What became of a write.
#[derive(Debug)]
pub(super) enum Decided {
    /// It has happened.
    Won(Revision),
    /// A condition does not hold, and this is there.
    Lost(String, Option<Entry>),
    /// A condition did not hold when it was asked first; what was there is not known any more.
    LostBefore,
    /// The mark is gone.
    Unknown,
}

impl Mark {
    /// The transaction that makes a write if `conditions` hold, or says what became of it.
    pub(super) fn once(&self, conditions: &[Condition], write: TxnOp) -> Txn {
        let at = |key: &str, revision| Compare::mod_revision(key, CompareOp::Equal, revision);
        let mark = |word| {
            let options = PutOptions::new().with_lease(self.lease.id);
            TxnOp::put(self.key.as_str(), format!("{} {word}", self.number), Some(options))
        };
        let compares = conditions.iter().map(|condition| {
            let revision = condition.revision.map_or(0, |revision| revision.0 as i64);
            at(&condition.key, revision)
        });
        let there = conditions.iter().map(|condition| TxnOp::get(condition.key.as_str(), None));
        let decide = Txn::new()
            .when(compares.collect::<Vec<_>>())
            .and_then([write, mark("won")])
            .or_else([mark("lost")].into_iter().chain(there).collect::<Vec<_>>());
        Txn::new()
            .when([at(&self.key, self.revision)])
            .and_then([TxnOp::txn(decide)])
            .or_else([TxnOp::get(self.key.as_str(), None)])
    }

    /// Reads the answer. The mark can be used again unless that is [`Decided::Unknown`].
    pub(super) fn read(&mut self, answer: &TxnResponse, conditions: &[Condition]) -> Decided {
        let number = self.number;
        let decided = match answer.op_responses().first() {
            Some(TxnOpResponse::Txn(decided)) => {
                let revision = answer.header().map_or(0, |header| header.revision());
                self.revision = revision;
                if decided.succeeded() {
                    Decided::Won(Revision(revision as u64))
                } else {
                    lost(&decided.op_responses(), conditions)
                }
            }
            Some(TxnOpResponse::Get(mark)) => match mark.kvs() {
                [mark] => {
                    self.revision = mark.mod_revision();
                    match mark.value_str() {
                        Ok(text) if text == format!("{number} won") => {
                            Decided::Won(Revision(mark.mod_revision() as u64))
                        }
                        Ok(text) if text == format!("{number} lost") => Decided::LostBefore,
                        _ => Decided::Unknown,
                    }
                }
                _ => Decided::Unknown,
            },
            _ => Decided::Unknown,
        };
        self.number += 1;
        decided
    }
}

/// The first condition that does not hold; what is there comes behind the mark, in their order.
fn lost(answers: &[TxnOpResponse], conditions: &[Condition]) -> Decided {
    for (condition, answer) in conditions.iter().zip(answers.iter().skip(1)) {
        let TxnOpResponse::Get(found) = answer else { return Decided::LostBefore };
        let found = found.kvs().first().map(entry);
        if !condition.holds(found.as_ref()) {
            return Decided::Lost(condition.key.clone(), found);
        }
    }
    Decided::LostBefore
}

/// Marks that no write uses at present.
#[derive(Debug, Default)]
pub(super) struct Marks {
    free: Mutex<Vec<Mark>>,
    lease: Mutex<Option<MarkLease>>,
    made: AtomicU64,
}

impl Marks {
    /// A mark for a write, if there is one, or a lease to make it with.
    pub(super) fn take(&self) -> Option<Mark> {
        let mut free = lock(&self.free);
        free.retain(|mark| mark.lease.is_fresh());
        free.pop().or_else(|| {
            let lease = *lock(&self.lease);
            lease.filter(MarkLease::is_fresh).map(|lease| self.make(lease))
        })
    }

    /// Goes on with a new lease.
    pub(super) fn renew(&self, lease: MarkLease) -> Mark {
        *lock(&self.lease) = Some(lease);
        self.make(lease)
    }

    /// Forgets leases and marks, which etcd has forgotten.
    pub(super) fn clear(&self) {
        *lock(&self.lease) = None;
        lock(&self.free).clear();
    }

    /// Takes back a mark whose last write is decided.
    pub(super) fn give_back(&self, mark: Mark) {
        let mut free = lock(&self.free);
        if free.len() < MARKS_KEPT_MAX {
            free.push(mark);
        }
    }

    /// No other client has this lease, and this one has no other mark of that number.
    fn make(&self, lease: MarkLease) -> Mark {
        let made = self.made.fetch_add(1, Ordering::Relaxed);
        let key = format!("{}{:x}/{made}", keys::ATTEMPTS, lease.id);
        Mark { key, lease, revision: 0, number: 0 }
    }
}
