//! A member of a consumer group. It resumes from the group's offsets, and commits its positions.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError::{
    FencedMemberEpoch, IllegalGeneration, RebalanceInProgress, StaleMemberEpoch, UnknownMemberId,
};

use super::{admin, consumers};
use crate::campaign::history::{Key, Outcome, now};
use crate::campaign::phases::Run;
use crate::campaign::plan::Partition;
use crate::client::{Client, Isolation, Member, Result, To, is_retriable};

struct Consumer<'a> {
    run: &'a Run,
    client: Client,
    member: Member,
    /// Since the last rebalance.
    positions: BTreeMap<Partition, i64>,
}

/// Consumes the first topic until the group has committed all that was written during the faults.
pub(super) async fn consume(run: &Run, is_classic: bool) {
    let ((topic, partitions), client) = (run.plan.topics[0], run.client());
    let group = if is_classic { "classic" } else { "consumer" };
    let member = Member::new(&client, group, is_classic, (topic.name(), partitions));
    let (mut consumer, mut faults_ended) =
        (Consumer { run, client, member, positions: BTreeMap::new() }, None);
    let has_committed = |index, time| {
        let (partition, mut history) = (Partition { topic, index }, run.history());
        let end = history.log(partition).end_at(time);
        history.register(Key::Offset(group, partition)).possible(now()).any(|it| it.unwrap_or(0) >= end)
    };
    while run.goes_on(500..1500).await
        || !(0..partitions).all(|it| has_committed(it, *faults_ended.get_or_insert(now())))
    {
        match consumer.poll().await {
            Err(error) if !is_retriable(error) && !is_stale(error) => {
                run.fatal("a group's member", error).await
            }
            Err(_) => consumer.positions.clear(),
            Ok(()) => {}
        }
    }
}

fn is_stale(error: kafka_protocol::ResponseError) -> bool {
    matches!(
        error,
        FencedMemberEpoch | IllegalGeneration | RebalanceInProgress | StaleMemberEpoch | UnknownMemberId
    )
}

impl Consumer<'_> {
    async fn poll(&mut self) -> Result<()> {
        let before = self.member.generation;
        self.member.heartbeat().await?;
        self.positions.retain(|_, _| self.member.generation == before);
        for index in self.member.assigned.clone() {
            let partition = Partition { topic: self.run.plan.topics[0].0, index };
            let from = self.position(partition).await?;
            let next =
                consumers::poll(self.run, &self.client, (partition, from), Isolation::Committed, 200).await;
            self.positions.insert(partition, next);
            self.commit(partition, next).await?;
        }
        Ok(())
    }

    async fn position(&self, partition: Partition) -> Result<i64> {
        if let Some(position) = self.positions.get(&partition) {
            return Ok(*position);
        }
        let (key, since) = (Key::Offset(self.member.group, partition), now());
        let found = admin::read(&self.client, 0, key).await?;
        self.run.history().register(key).saw(found, since);
        Ok(found.unwrap_or(0))
    }

    async fn commit(&self, partition: Partition, offset: i64) -> Result<()> {
        let Member { group, ref id, generation, .. } = self.member;
        let key = Key::Offset(group, partition);
        let change = self.run.history().register(key).begin(Some(offset));
        let newest = self.run.history().generations.get(&key).copied();
        let send = async |node| {
            self.client.commit_offset_at(node, (group, id, generation), partition.key(), offset).await
        };
        let result = self.client.attempt(To::Group(group), send).await;
        let mut history = self.run.history();
        if result.is_ok() {
            promise!(Some(generation) >= newest, "generation {generation} commits {key:?} after {newest:?}");
            history.generations.insert(key, generation);
            history.register(key).end(change, Outcome::Done(now()));
        } else if result.is_err_and(is_stale) {
            history.register(key).end(change, Outcome::Failed);
        }
        result
    }
}
