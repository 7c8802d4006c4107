//! The controller's side of a change: it decides against all earlier decisions, committed or not, and appends
//! the result to the metadata log without waiting for them.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use thalweg::{Offset, Ticket, WriteResult};

use crate::controller::{Controller, Request};
use crate::image::{Change, Image};
use crate::node::Host;
use crate::node::commands::{Executed, LastWrites, Seen, Submission};
use crate::node::messages::{Outcome, Proposal, Reply};
use crate::node::records::{self, Metadata, Record};
use crate::replication::Leadership;

/// More than the record of a partition with a few replicas takes.
const ASSIGNMENT_BYTES: usize = 256;

pub(super) struct Deciding {
    leadership: Leadership,
    controller: Controller,
    pub values: BTreeMap<String, Bytes>,
    /// The offset of the next record. If an append fails, all that follow it fail too.
    next: Offset,
    last_writes: LastWrites,
    batch_bytes_max: usize,
}

impl Deciding {
    /// `metadata` must include everything in the log.
    pub(super) fn new(leadership: Leadership, metadata: Metadata, batch_bytes_max: u32) -> Deciding {
        let Metadata { image, values, end: next } = metadata;
        let batch_bytes_max = batch_bytes_max as usize * 9 / 10;
        Deciding {
            leadership,
            controller: Controller::new(image),
            values,
            next,
            last_writes: LastWrites::new(next),
            batch_bytes_max,
        }
    }

    pub(super) fn image(&self) -> &Image {
        self.controller.image()
    }

    /// Decides and appends. The future resolves at the commit; [`Reply::Unknown`] means that this
    /// controller's state may be ahead of the log.
    pub(super) fn decide(&mut self, proposal: Proposal) -> BoxFuture<'static, Reply> {
        if let Err(reason) = self.check_size(&proposal) {
            return async { Reply::Refused(reason) }.boxed();
        }
        let is_conflict = proposal.expected.iter().any(|(key, value)| self.values.get(key) != value.as_ref());
        let mut outcome = Outcome { is_conflict, ..Outcome::default() };
        let records = if is_conflict { Vec::new() } else { self.records_of(proposal, &mut outcome) };
        self.commit(records, outcome, Reply::Decided)
    }

    /// As [`decide`](Self::decide), for a command. Even one that changes nothing commits its receipt, which
    /// proves that this controller had not been replaced when it validated the command.
    pub(super) fn execute(&mut self, submission: &Submission, host: &dyn Host) -> BoxFuture<'static, Reply> {
        // The receipts of an earlier run may have been overwritten.
        if self.image().incarnation(submission.node) != Some(submission.incarnation) {
            return async { Reply::Unavailable }.boxed();
        }
        let (records, (refusals, response)) = match submission.seen(&self.values) {
            Seen::Forgotten => return async { Reply::Done }.boxed(),
            Seen::Executed(result) => (Vec::new(), result),
            Seen::Never => match self.validate(submission, host) {
                Ok(validated) => validated,
                // The sender may only learn of offsets that a successor has too.
                Err(Reply::Decided(conflict)) => return self.commit(Vec::new(), conflict, Reply::Decided),
                Err(reply) => return async { reply }.boxed(),
            },
        };
        self.commit(records, Outcome { refusals, ..Outcome::default() }, |outcome| {
            Reply::Executed(outcome, response)
        })
    }

    fn validate(
        &mut self,
        submission: &Submission,
        host: &dyn Host,
    ) -> Result<(Vec<Record>, Executed), Reply> {
        let validated = host.validate(&submission.command, &self.values, self.image());
        let unknown = || Reply::Refused("the controller does not understand the command".into());
        let (proposal, response) = validated.ok_or_else(unknown)?;
        self.check_size(&proposal).map_err(Reply::Refused)?;
        if !self.last_writes.admit(&proposal, submission.sent_after, self.next) {
            return Err(Reply::Decided(Outcome { is_conflict: true, ..Outcome::default() }));
        }
        let mut outcome = Outcome::default();
        let mut records = self.records_of(proposal, &mut outcome);
        let result = (outcome.refusals, response);
        let receipt = submission.receipt(&result);
        records::set(&mut self.values, &receipt);
        records.push(receipt);
        Ok((records, result))
    }

    fn commit(
        &mut self,
        records: Vec<Record>,
        mut outcome: Outcome,
        reply: impl FnOnce(Outcome) -> Reply + Send + 'static,
    ) -> BoxFuture<'static, Reply> {
        let (tickets, leadership) = (self.append(records), self.leadership.clone());
        outcome.end = self.next;
        Box::pin(async move {
            for ticket in tickets {
                if let Err(error) = ticket.await {
                    tracing::warn!(%error, "the controller cannot write to the metadata log");
                    return Reply::Unknown;
                }
            }
            leadership.committed(outcome.end).await.map_or(Reply::Unknown, |()| reply(outcome))
        })
    }

    /// A topic and its partitions must fit one batch, when it is created and when it is deleted.
    fn check_size(&self, proposal: &Proposal) -> Result<(), String> {
        let partitions = proposal.requests.iter().map(|request| match request {
            Request::CreateTopic { partitions, .. } => *partitions as usize,
            Request::AddPartitions { first, replicas, .. }
            | Request::AddExternalPartitions { first, replicas, .. } => *first as usize + replicas.len(),
            _ => 0,
        });
        let bytes = partitions.sum::<usize>() * ASSIGNMENT_BYTES
            + proposal.records.iter().map(Record::bytes).sum::<usize>();
        if bytes <= self.batch_bytes_max {
            return Ok(());
        }
        Err(format!(
            "the change takes about {bytes} B, which is more than engine.limits.batch_bytes_max allows"
        ))
    }

    /// The records in an order that is safe to split: a node's own record follows those of its partitions, so
    /// a registration that was cut short is decided again.
    fn records_of(&mut self, proposal: Proposal, outcome: &mut Outcome) -> Vec<Record> {
        // The log's copy of the level, because nodes apply that before the decisions that depend on it.
        self.controller.set_feature_level(records::feature_level(&self.values));
        let mut records = Vec::new();
        for (index, request) in proposal.requests.into_iter().enumerate() {
            match self.controller.decide(request) {
                Ok(mut changes) => {
                    changes.sort_by_key(|change| !matches!(change, Change::Partition(..)));
                    records.extend(changes.iter().map(Record::of));
                }
                Err(refusal) => drop(outcome.refusals.insert(index, refusal)),
            }
        }
        if outcome.refusals.is_empty() {
            let deleted =
                proposal.delete_prefixes.iter().flat_map(|it| records::with_prefix(&self.values, it));
            let own: Vec<_> =
                deleted.map(|(key, _)| Record::new(key, None)).chain(proposal.records).collect();
            own.iter().for_each(|record| records::set(&mut self.values, record));
            records.extend(own);
        }
        records
    }

    fn append(&mut self, records: Vec<Record>) -> Vec<Ticket<WriteResult>> {
        let mut tickets = Vec::new();
        for batch in batches(records, self.batch_bytes_max) {
            let offset = self.next;
            self.next = offset.plus(batch.len() as u64);
            tickets.push(self.leadership.append_at(offset, batch));
        }
        tickets
    }
}

/// As few batches as hold the records.
pub(super) fn batches(records: Vec<Record>, bytes_max: usize) -> Vec<Vec<thalweg::Record>> {
    let (mut batches, mut bytes) = (Vec::<Vec<_>>::new(), 0);
    for record in records {
        bytes += record.bytes();
        match batches.last_mut().filter(|_| bytes <= bytes_max) {
            Some(batch) => batch.push(record.into_stored()),
            None => {
                bytes = record.bytes();
                batches.push(vec![record.into_stored()]);
            }
        }
    }
    batches
}
