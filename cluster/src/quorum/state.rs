//! Raft's state machine: the members, and who stores and leads the metadata log.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thalweg_raft::{Application, Applied, Entry, Error, SnapshotSource};
use tokio::sync::watch;

use crate::controller::{Controller, Request};
use crate::ids::{METADATA, Member};
use crate::image::{Assignment, Image, Node, NodeId, Registration};
use crate::messages::Command;

const EPOCHS_SKIPPED_MAX: u32 = 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QuorumState {
    pub members: BTreeMap<NodeId, Member>,
    /// Removed members that Raft may still count on, with their directories.
    pub leaving: BTreeMap<NodeId, u128>,
    /// The directories of former members.
    pub retired: BTreeSet<u128>,
    /// The members that have registered, and the metadata log as the only partition.
    #[serde(with = "single_partition")]
    pub image: Image,
    /// None at level 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    feature_level: Option<u32>,
}

impl QuorumState {
    pub(crate) fn feature_level(&self) -> u32 {
        self.feature_level.unwrap_or(1)
    }

    /// Two rules came with feature level 2. Earlier entries of the log must keep their original effect.
    pub(super) fn replays_level_1(&self) -> bool {
        self.feature_level() < 2
    }

    pub(crate) fn metadata(&self) -> Option<&Assignment> {
        self.image.partitions.get(&METADATA)
    }

    pub(crate) fn controller(&self) -> Option<NodeId> {
        self.metadata()?.leader
    }

    /// Whether this directory of a node has all committed metadata.
    pub(crate) fn is_in_sync(&self, node: NodeId, directory: u128) -> bool {
        self.image.nodes.get(&node).is_some_and(|it| it.registration.directory == directory)
            && self.metadata().is_some_and(|assignment| assignment.isr.contains(&node))
    }

    pub(super) fn apply(&mut self, command: Command) -> Result<(), String> {
        match command {
            Command::Found { .. } if self.metadata().is_some() => {}
            Command::Found { node, directory, seed } => {
                let registration = Registration::new(directory, 0, None);
                self.image.nodes.insert(node, Node::new(registration));
                let assignment =
                    Assignment { epoch: seed.epoch, ..Assignment::new(vec![node], vec![node], 1) };
                self.image.partitions.insert(METADATA, assignment);
                self.members = seed.members;
            }
            Command::AddMember(node, _) if self.leaving.contains_key(&node) => {
                return Err(format!("node {node} is still being removed"));
            }
            Command::AddMember(node, member) => drop(self.members.insert(node, member)),
            Command::RemoveMember(node) => self.remove(node)?,
            Command::Retire(node) => self.retired.extend(self.leaving.remove(&node)),
            Command::Decide(Request::Register { node, .. } | Request::Rejoin { node, .. })
                if !self.members.contains_key(&node) =>
            {
                return Err(format!("node {node} is not a member"));
            }
            Command::Decide(request) => self.decide(request)?,
            Command::RaiseFeatureLevel(level) => self.feature_level = self.feature_level.max(Some(level)),
        }
        self.fit_to_members();
        Ok(())
    }

    fn decide(&mut self, request: Request) -> Result<(), String> {
        let changes = Controller::new(self.image.clone()).decide(request).map_err(|it| it.to_string())?;
        let epoch = self.metadata().map(|it| it.epoch);
        changes.iter().for_each(|change| self.image.apply(change));
        // A restored voter and one that lags may have forgotten an epoch. If they gave it out again, the
        // third node would take their metadata log for its own. So each new epoch skips a random number.
        let random =
            self.controller().and_then(|id| self.image.incarnation(id)).filter(|_| !self.replays_level_1());
        if let Some(assignment) =
            self.image.partitions.get_mut(&METADATA).filter(|it| Some(it.epoch) != epoch)
        {
            assignment.epoch.0 += random.map_or(0, |random| random as u32 % EPOCHS_SKIPPED_MAX);
        }
        Ok(())
    }

    fn remove(&mut self, node: NodeId) -> Result<(), String> {
        if let Some(directory) = self.image.nodes.get(&node).map(|it| it.registration.directory) {
            let refused = |_| format!("node {node} has the only live, complete copy of the metadata log");
            self.decide(Request::Discard(METADATA, node)).map_err(refused)?;
            self.image.nodes.remove(&node);
            self.leaving.insert(node, directory);
        }
        self.members.remove(&node);
        Ok(())
    }

    /// Every registered member stores the metadata log, and a majority of the voters must be in sync. That
    /// minimum rises only once the ISR is large enough, or a joining node would stop all commits.
    fn fit_to_members(&mut self) {
        let majority = self.voters_wanted() / 2 + 1;
        let Some(assignment) = self.image.partitions.get_mut(&METADATA) else { return };
        let replicas = Vec::from_iter(self.image.nodes.keys().copied());
        let min_isr = assignment.min_isr.max(assignment.isr.len()).min(majority);
        if (&replicas, min_isr) != (&assignment.replicas, assignment.min_isr) {
            (assignment.replicas, assignment.min_isr) = (replicas, min_isr);
            assignment.version += 1;
        }
    }
}

/// JSON has no map with a struct for its key.
mod single_partition {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{Assignment, Image, METADATA};

    pub(super) fn serialize<S: Serializer>(image: &Image, to: S) -> Result<S::Ok, S::Error> {
        (&image.nodes, image.partitions.get(&METADATA)).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Image, D::Error> {
        let (nodes, metadata): (_, Option<Assignment>) = Deserialize::deserialize(from)?;
        Ok(Image { nodes, partitions: metadata.map(|it| (METADATA, it)).into_iter().collect() })
    }
}

/// Keeps the state in memory only. A response is empty, or the reason for a refusal.
pub(super) struct Machine {
    pub state: watch::Sender<Arc<QuorumState>>,
    pub applied: Option<Applied>,
}

fn corrupt(error: serde_json::Error) -> Error {
    Error::CorruptRecord(format!("the quorum's state: {error}; was it written by a newer version?"))
}

impl Application for Machine {
    fn applied(&self) -> thalweg_raft::Result<Option<Applied>> {
        Ok(self.applied.clone())
    }

    fn apply(&mut self, commands: &[Entry], applied: &Applied) -> thalweg_raft::Result<Vec<Bytes>> {
        let (mut state, mut responses) = (QuorumState::clone(&self.state.borrow()), Vec::new());
        for entry in commands {
            let outcome = state.apply(serde_json::from_slice(&entry.data).map_err(corrupt)?);
            responses.push(outcome.err().unwrap_or_default().into());
        }
        self.applied = Some(applied.clone());
        if state != **self.state.borrow() {
            self.state.send_replace(Arc::new(state));
        }
        Ok(responses)
    }

    fn snapshot(&self) -> thalweg_raft::Result<SnapshotSource> {
        let state = self.state.borrow().clone();
        Ok(Box::new(move |out| Ok(out.write_all(&serde_json::to_vec(&*state).map_err(corrupt)?)?)))
    }

    fn restore(&mut self, data: &mut dyn Read, applied: &Applied) -> thalweg_raft::Result<()> {
        self.state.send_replace(Arc::new(serde_json::from_reader(data).map_err(corrupt)?));
        self.applied = Some(applied.clone());
        Ok(())
    }

    fn check_snapshot(&self, data: &mut dyn Read) -> thalweg_raft::Result<()> {
        serde_json::from_reader::<_, QuorumState>(data).map(drop).map_err(corrupt)
    }
}

#[cfg(test)]
mod tests {
    use thalweg::LeaderEpoch;

    use super::*;
    use crate::messages::Seed;

    fn join(state: &mut QuorumState, node: NodeId) {
        state.apply(Command::AddMember(node, Member::new("k:1", "w:1", "r:1"))).unwrap();
        let (registration, replaces) =
            (Registration::new(node as u128, 1, None), state.image.incarnation(node));
        state.apply(Command::Decide(Request::Register { node, registration, replaces })).unwrap();
    }

    fn catch_up(state: &mut QuorumState) {
        let Assignment { version, replicas, .. } = state.metadata().unwrap().clone();
        let isr = replicas.iter().map(|node| (*node, 1)).collect();
        state.apply(Command::Decide(Request::AlterIsr { key: METADATA, version, isr })).unwrap();
    }

    #[test]
    fn the_golden_commands_and_snapshot_are_read_and_written() {
        crate::golden::check_json::<Command>(include_str!("../../golden/quorum_commands.jsonl"));
        crate::golden::check_json::<QuorumState>(include_str!("../../golden/quorum_snapshot.jsonl"));
    }

    #[test]
    fn the_minimum_isr_follows_the_members_and_the_last_copy_stays() {
        let (mut state, seed) =
            (QuorumState::default(), Seed { members: BTreeMap::new(), epoch: LeaderEpoch(1) });
        state.apply(Command::Found { node: 1, directory: 1, seed }).unwrap();
        (1..=3).for_each(|node| join(&mut state, node));
        assert_eq!(state.metadata().unwrap().isr_len_min(), 1);
        assert!(state.apply(Command::RemoveMember(1)).unwrap_err().contains("only live"));
        catch_up(&mut state);
        assert_eq!(state.metadata().unwrap().isr_len_min(), 2);
        assert_eq!(
            serde_json::from_str::<QuorumState>(&serde_json::to_string(&state).unwrap()).unwrap(),
            state
        );

        state.apply(Command::RemoveMember(1)).unwrap();
        assert_eq!((state.controller(), &state.metadata().unwrap().replicas), (Some(2), &vec![2, 3]));
        state.apply(Command::Retire(1)).unwrap();
        assert!(state.retired.contains(&1));
    }
}
