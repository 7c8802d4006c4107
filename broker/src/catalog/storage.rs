//! Where the partitions of a topic are stored once its `storage.mode` has changed, and the commands that move
//! one. Source: `docs/operate/object-storage.md`, "Change a topic's mode".

use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use thalweg::LeaderEpoch;
use thalweg_cluster::controller::Request;
use thalweg_cluster::image::PartitionKey;
use thalweg_remote::modes::StorageMode;
use uuid::Uuid;

use crate::catalog::commands::{defaults, topic};
use crate::catalog::{PRODUCERS, TopicPolicy, TopicRecord};
use crate::metadata::{Change, Command, Draft, partition_record_key};
use crate::refusal::Refusal;

/// What the keys of [`StorageRecord`]s begin with. The topic's id and the partition's index follow.
pub(crate) const STORAGE: &str = "storage/";

/// One copy of a partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Location {
    pub mode: StorageMode,
    /// It takes the place of the topic's id in the replicas' name.
    pub id: Uuid,
    /// The records before this offset were copied into the object store.
    pub copied_to: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StorageRecord {
    /// None while the partition is where its topic was created.
    pub current: Option<Location>,
    /// The copy that its leader is filling.
    pub next: Option<Location>,
}

impl TopicRecord {
    /// The mode of a partition, and the id in its replicas' name.
    pub(crate) fn location(&self, storage: Option<&StorageRecord>) -> (StorageMode, Option<Uuid>) {
        match storage.and_then(|it| it.current) {
            Some(current) => (current.mode, Some(current.id)),
            None => (self.created_as.unwrap_or(self.settings.mode()), self.named_by_id.then_some(self.id)),
        }
    }
}

/// A partition, as its leader names it.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Led {
    pub topic: String,
    pub key: PartitionKey,
    /// None on a single broker.
    pub epoch: Option<LeaderEpoch>,
}

impl Led {
    /// The topic, if the sender still leads the partition.
    fn topic(&self, draft: &mut Draft<'_>) -> Option<TopicRecord> {
        let epoch = draft.image.partitions.get(&self.key).map(|it| it.epoch);
        topic(draft, &self.topic).ok().filter(|it| it.id.as_u128() == self.key.topic && epoch == self.epoch)
    }
}

/// Records the copy that a leader is about to fill, or that there is none. Any earlier one is abandoned.
#[derive(Serialize, Deserialize)]
pub(crate) struct BeginCopy {
    pub partition: Led,
    pub next: Option<Location>,
}

impl Command for BeginCopy {
    const NAME: &'static str = "begin-copy";
    type Output = Result<(), Refusal>;

    fn validate(&self, draft: &mut Draft<'_>) -> Self::Output {
        self.partition.topic(draft).ok_or(Refusal::of(ResponseError::NotLeaderOrFollower))?;
        let key = partition_record_key(STORAGE, self.partition.key);
        let record = StorageRecord { next: self.next, ..draft.get(&key).unwrap_or_default() };
        draft.write(Change::put(key, &record));
        Ok(())
    }
}

/// Switches a partition to its finished copy, or else abandons the copy. The output says whether it has
/// switched, and is final: no command in flight can change it.
#[derive(Serialize, Deserialize)]
pub(crate) struct SwitchToCopy {
    pub policy: TopicPolicy,
    pub partition: Led,
    pub copy: Location,
}

impl Command for SwitchToCopy {
    const NAME: &'static str = "switch-to-copy";
    type Output = bool;

    fn validate(&self, draft: &mut Draft<'_>) -> bool {
        let SwitchToCopy { policy, partition, copy } = self;
        let key = partition_record_key(STORAGE, partition.key);
        let mut record: StorageRecord = draft.get(&key).unwrap_or_default();
        if record.next.take().is_none_or(|next| next.id != copy.id) {
            return record.current.is_some_and(|current| current.id == copy.id);
        }
        let is_settled = draft.image.partitions.get(&partition.key).is_none_or(|it| it.target.is_none());
        if let Some(topic) = partition.topic(draft).filter(|it| it.settings.mode() == copy.mode && is_settled)
        {
            let min_isr = topic.settings.with_defaults(&defaults(draft, policy)).min_isr();
            let is_external = copy.mode != StorageMode::Local;
            draft.assign(Request::SwitchStorage { key: partition.key, is_external, min_isr });
            draft.write(Change::delete(partition_record_key(PRODUCERS, partition.key)));
            record.current = Some(*copy);
        }
        draft.write(Change::put(key, &record));
        record.current == Some(*copy)
    }
}
