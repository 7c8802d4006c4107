//! Admission against a model of a producer that retries every batch, on a broker where everything fails.
//!
//! The log must always be a prefix of what the producer has sent, and no batch may be out of order.

use std::collections::VecDeque;

use kafka_protocol::ResponseError::{
    self, NotLeaderOrFollower, OutOfOrderSequenceNumber, TopicAuthorizationFailed,
};
use proptest::prelude::*;

use super::{append, sent};
use crate::batch::BatchHeader;
use crate::producers::admission::{GENERATION_MAX, HOLDS_MAX};
use crate::producers::{
    Arrival, BATCHES_KEPT, Boundary, Decision, Origin, Producers, RefusedBatches, Room, Ticket,
};

const PARTITION: (&str, i32) = ("orders", 0);

#[derive(Default)]
struct Broker {
    producers: Producers,
    refused: RefusedBatches,
    room: Room,
}

impl Broker {
    fn admit(&mut self, batch: &BatchHeader, has_turn: bool) -> Decision<Ticket> {
        let (refused, room, origin) = (&self.refused, &self.room, &Origin::newest());
        let arrival = Arrival {
            partition: PARTITION,
            refused,
            room,
            origin,
            has_turn,
            verified: None,
            bumps_epoch: false,
        };
        self.producers.admit(batch, Some(arrival), 0, |_, ticket| ticket)
    }

    fn refuse(&self, batch: &BatchHeader, error: ResponseError) {
        self.refused.record(PARTITION, Boundary::after(batch).unwrap(), error);
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    InFlight(u64),
    Stored(u64),
    /// The broker records the refusal only when it responds.
    Failed,
    Refused,
}

/// Its requests, by the numbers of their batches.
#[derive(Default)]
struct Connection {
    unread: VecDeque<usize>,
    begun: VecDeque<(usize, Outcome)>,
}

#[derive(Default)]
struct Model {
    broker: Broker,
    engine: VecDeque<(usize, Ticket)>,
    /// The log has this many batches, of which no failure takes the `committed` ones.
    stored: usize,
    committed: usize,
    /// The producer's connection, and one that it has abandoned.
    connections: [Connection; 2],
    batches: Vec<BatchHeader>,
    acknowledged: usize,
    next: usize,
    /// After an error the producer waits for its other responses, and then retries.
    is_draining: bool,
}

impl Model {
    fn offset(&self, batch: usize) -> u64 {
        self.batches[..batch].iter().map(|it| it.count as u64).sum()
    }

    fn is_idle(&self, connection: usize) -> bool {
        self.connections[connection].unread.is_empty() && self.connections[connection].begun.is_empty()
    }

    fn send(&mut self) {
        if self.is_draining && self.is_idle(0) {
            (self.next, self.is_draining) = (self.acknowledged, false);
        }
        if !self.is_draining && self.next < self.batches.len().min(self.acknowledged + BATCHES_KEPT) {
            self.connections[0].unread.push_back(self.next);
            self.next += 1;
        }
    }

    /// As librdkafka after a redirect: the next batch leaves before the refused one is back in its queue.
    fn overtake(&mut self) {
        if self.is_draining && self.is_idle(0) {
            self.is_draining = false;
            self.send();
            self.is_draining = true;
        }
    }

    fn reconnect(&mut self) {
        if self.is_idle(1) {
            self.connections.swap(0, 1);
            (self.next, self.is_draining) = (self.acknowledged, false);
        }
    }

    fn read(&mut self, connection: usize, is_leader: bool) {
        let Some(&batch) = self.connections[connection].unread.front() else { return };
        let (header, has_turn) = (self.batches[batch], self.connections[connection].begun.is_empty());
        let outcome = match is_leader.then(|| self.broker.admit(&header, has_turn)) {
            Some(Decision::Wait) => return,
            Some(Decision::Append(ticket)) => {
                let outcome = Outcome::InFlight(ticket.number);
                self.engine.push_back((batch, ticket));
                outcome
            }
            Some(Decision::Duplicate { base_offset, .. }) => Outcome::Stored(base_offset),
            Some(Decision::Refuse(error)) => {
                assert!(connection == 1 && batch < self.acknowledged, "batch {batch} gets {error}");
                Outcome::Refused
            }
            Some(Decision::Hold(_)) | None => {
                self.broker.refuse(&header, NotLeaderOrFollower);
                Outcome::Refused
            }
        };
        self.connections[connection].unread.pop_front();
        self.connections[connection].begun.push_back((batch, outcome));
    }

    fn outcomes(&mut self) -> impl Iterator<Item = &mut Outcome> {
        self.connections.iter_mut().flat_map(|it| &mut it.begun).map(|(_, outcome)| outcome)
    }

    fn write(&mut self, has_space: bool) {
        let Some((batch, ticket)) = self.engine.pop_front() else { return };
        let (in_flight, offset) = (Outcome::InFlight(ticket.number), self.offset(self.stored));
        let outcome = if has_space && ticket.expected_offset().is_none_or(|it| it == offset) {
            assert_eq!(batch, self.stored, "the log has a gap or a duplicate");
            self.stored += 1;
            self.broker.producers.appended(ticket, offset);
            Outcome::Stored(offset)
        } else {
            self.broker.producers.failed(ticket);
            Outcome::Failed
        };
        self.outcomes().filter(|it| **it == in_flight).for_each(|it| *it = outcome);
    }

    fn respond(&mut self, connection: usize) {
        let begun = &mut self.connections[connection].begun;
        let Some((batch, outcome)) = begun.pop_front_if(|it| !matches!(it.1, Outcome::InFlight(_))) else {
            return;
        };
        if outcome == Outcome::Failed {
            self.broker.refuse(&self.batches[batch], NotLeaderOrFollower);
        }
        if let Outcome::Stored(offset) = outcome {
            assert!(batch < self.stored && offset == self.offset(batch));
            self.committed = self.committed.max(batch + 1);
            self.acknowledged = if connection == 0 { batch + 1 } else { self.acknowledged };
        } else {
            self.is_draining |= connection == 0;
        }
    }

    /// The leadership leaves and returns. Only some of the uncommitted batches survive.
    fn lose_epoch(&mut self, surviving: usize) {
        self.outcomes().filter(|it| **it != Outcome::Refused).for_each(|it| *it = Outcome::Failed);
        (self.engine, self.broker.producers) = Default::default();
        self.stored = self.stored.min(self.committed + surviving);
        for batch in 0..self.stored {
            let offset = self.offset(batch);
            self.broker.producers.replay(&self.batches[batch], offset, 0);
        }
    }
}

proptest! {
    /// Pitfall: a batch in flight after a refused one gets a retriable error. If it were out of order,
    /// librdkafka would start a new epoch and duplicate unacknowledged batches.
    #[test]
    fn no_batch_overtakes_a_refused_one_or_is_called_out_of_order(
        first in prop_oneof![Just(0), Just(100), Just(i32::MAX - 20)],
        steps in proptest::collection::vec((0..30u8, 0..3usize), 0..400),
    ) {
        let header = sent(1, 0, 0, 2);
        let sequences = (0..30).map(|batch| first.wrapping_add(2 * batch) & i32::MAX);
        let batches = sequences.map(|base_sequence| BatchHeader { base_sequence, ..header }).collect();
        let mut model = Model { batches, ..Model::default() };
        for (step, number) in steps {
            match step {
                0..6 => model.send(),
                6..14 => model.read(number / 2, step != 6),
                14..19 => model.write(step != 14),
                19..26 => model.respond(number / 2),
                26..28 => model.overtake(),
                28 => model.reconnect(),
                _ => model.lose_epoch(number),
            }
        }
        for _ in 0..100 {
            model.send();
            model.read(0, true);
            model.write(true);
            model.respond(0);
        }
        prop_assert_eq!((model.stored, model.acknowledged), (30, 30));
    }
}

#[test]
fn a_producer_that_gives_up_a_refused_batch_is_told_of_the_gap() {
    for (error, holds) in [(NotLeaderOrFollower, HOLDS_MAX), (TopicAuthorizationFailed, 0)] {
        let mut broker = Broker::default();
        append(&mut broker.producers, sent(1, 0, 0, 1), 0);
        broker.refuse(&sent(1, 0, 1, 1), error);
        for _ in 0..holds {
            assert_eq!(broker.admit(&sent(1, 0, 2, 1), true), Decision::Hold(error));
        }
        assert_eq!(broker.admit(&sent(1, 0, 2, 1), true), Decision::Refuse(OutOfOrderSequenceNumber));
    }
}

#[test]
fn a_refusal_lasts_for_at_least_one_generation_and_at_most_two() {
    let (mut broker, header) = (Broker::default(), sent(0, 0, 0, 1));
    let generation = GENERATION_MAX as i64;
    for producer_id in 0..=2 * generation {
        broker.refuse(&BatchHeader { producer_id, ..header }, NotLeaderOrFollower);
    }
    assert_eq!(broker.admit(&sent(generation, 0, 1, 1), true), Decision::Hold(NotLeaderOrFollower));
    assert!(matches!(broker.admit(&sent(generation - 1, 0, 1, 1), true), Decision::Append(_)));
}
