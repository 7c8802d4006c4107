//! The controller's side of a change: it decides against all earlier decisions, committed or not, and queues
//! the result for the metadata log without waiting for them.

use std::collections::BTreeMap;
use std::task::Context;

use bytes::Bytes;

use crate::controller::{Controller, Request};
use crate::image::{Change, Image};
use crate::messages::{Outcome, Proposal, Reply, Submission};
use crate::metadata_log::Host;
use crate::metadata_log::commands::{self, Executed, LastWrites, Seen};
use crate::metadata_log::group_commit::GroupCommit;
use crate::metadata_log::handovers::Handovers;
use crate::records::{self, Metadata, Record};
use crate::replication::Leadership;

/// More than the record of a partition with a few replicas takes.
const ASSIGNMENT_BYTES: usize = 256;
/// Bounds the metadata log's batches even if the engine takes far larger ones.
const BATCH_BYTES_MAX: u32 = 12_000_000;

pub(super) struct Deciding {
    pub commits: GroupCommit,
    controller: Controller,
    pub values: BTreeMap<String, Bytes>,
    last_writes: LastWrites,
    handovers: Handovers,
    batch_bytes_max: usize,
}

impl Deciding {
    /// `metadata` must include everything in the log.
    pub(super) fn new(leadership: Leadership, metadata: Metadata, batch_bytes_max: u32) -> Deciding {
        let Metadata { image, values, end } = metadata;
        let batch_bytes_max = batch_bytes_max.min(BATCH_BYTES_MAX) as usize * 9 / 10;
        Deciding {
            commits: GroupCommit::new(leadership, end, batch_bytes_max),
            controller: Controller::new(image),
            values,
            last_writes: LastWrites::new(end),
            handovers: Handovers::default(),
            batch_bytes_max,
        }
    }

    pub(super) fn image(&self) -> &Image {
        self.controller.image()
    }

    /// Decides, and queues the records. A reply with an [`Outcome`] must wait for their commit. Planned
    /// changes of leader are decided later, and the outcome leaves them out.
    pub(super) fn decide(&mut self, mut proposal: Proposal, host: &dyn Host) -> Reply {
        proposal.requests = self.handovers.hold_back(proposal.requests, self.controller.image(), host);
        self.decide_now(proposal)
    }

    /// Decides the planned changes of leader that are prepared.
    pub(super) fn poll_handovers(&mut self, context: &mut Context<'_>) {
        let requests = self.handovers.poll(context, self.controller.image());
        if !requests.is_empty() {
            self.decide_now(Proposal::of_requests(requests));
        }
    }

    fn decide_now(&mut self, proposal: Proposal) -> Reply {
        if let Err(reason) = self.check_size(&proposal) {
            return Reply::Refused(reason);
        }
        let is_conflict = proposal.expected.iter().any(|(key, value)| self.values.get(key) != value.as_ref());
        let mut outcome = Outcome { is_conflict, ..Outcome::default() };
        let records = if is_conflict { Vec::new() } else { self.records_of(proposal, &mut outcome) };
        Reply::Decided(Outcome { end: self.commits.push(records), ..outcome })
    }

    /// As [`decide`](Self::decide), for a command. Even one that changes nothing commits its receipt, which
    /// proves that this controller had not been replaced when it validated the command.
    pub(super) fn execute(&mut self, submission: &Submission, host: &dyn Host) -> Reply {
        // The receipts of an earlier run may have been overwritten.
        if self.image().incarnation(submission.node) != Some(submission.incarnation) {
            return Reply::Unavailable;
        }
        let (records, (refusals, response)) = match commands::seen(submission, &self.values) {
            Seen::Forgotten => return Reply::Done,
            Seen::Executed(result) => (Vec::new(), result),
            Seen::Never => match self.validate(submission, host) {
                Ok(validated) => validated,
                Err(reply) => return reply,
            },
        };
        Reply::Executed(Outcome { end: self.commits.push(records), refusals, is_conflict: false }, response)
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
        let end = self.commits.end();
        if !self.last_writes.admit(&proposal, submission.sent_after, end) {
            return Err(Reply::Decided(Outcome { end, is_conflict: true, ..Outcome::default() }));
        }
        let mut outcome = Outcome::default();
        let mut records = self.records_of(proposal, &mut outcome);
        let result = (outcome.refusals, response);
        let receipt = commands::receipt(submission, &result);
        records::set(&mut self.values, &receipt);
        records.push(receipt);
        Ok((records, result))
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
}
