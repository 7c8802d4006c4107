//! Claims: which streams may hold records of which partition, and in which epoch.
//!
//! A claim is deleted only when a later one supersedes it or its partitions are gone, so a process with an
//! outdated epoch always finds one that refuses it.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use thalweg::LeaderEpoch;

use super::WalError;
use super::fence::{download, until_consistent};
use super::format::{CLAIMS, Claimed, MERGED, StreamId, decode_claim, encode_claim};
use crate::store::confirmed::CONFIRMED_READS_MAX;
use crate::store::{ObjectStore, StoreError};
use crate::tier::Owner;

/// The name that an exclusive owner claims, which stands for all partitions. No real partition has it.
const ALL: &str = "";
/// A stream with this many claims is replaced, to keep the listing short.
const CLAIMS_PER_STREAM_MAX: u32 = 64;

pub(super) struct Claims {
    /// The stream that this process writes.
    own: StreamId,
    /// Claims that it has made for that stream.
    made: u32,
    /// The epoch of an exclusive owner's claim.
    generation: Option<LeaderEpoch>,
    /// By object name, as of the last listing.
    known: BTreeMap<String, (StreamId, Claimed)>,
    /// The claims for the own stream that a listing has lacked.
    lost: BTreeMap<String, Claimed>,
    /// Whether the own stream has lost a claim that must not be restored.
    is_abandoned: bool,
}

/// A stream of another process, or an earlier one of this.
pub(super) struct OtherStream {
    pub id: StreamId,
    /// The objects of its claims.
    pub objects: Vec<String>,
    /// The partitions for which it has the latest claim.
    pub current: Vec<String>,
}

impl Claims {
    pub(super) fn new(own: StreamId) -> Claims {
        Claims {
            own,
            made: 0,
            generation: None,
            known: BTreeMap::new(),
            lost: BTreeMap::new(),
            is_abandoned: false,
        }
    }

    pub(super) fn own(&self) -> StreamId {
        self.own
    }

    pub(super) fn needs_new_stream(&self) -> bool {
        self.is_abandoned || self.made > CLAIMS_PER_STREAM_MAX
    }

    /// Moves on to a new stream, which has no claim yet.
    pub(super) fn next_stream(&mut self) {
        (self.own.number, self.made, self.is_abandoned) = (self.own.number + 1, 0, false);
        self.lost.clear();
    }

    pub(super) async fn refresh(&mut self, store: &dyn ObjectStore) -> Result<(), StoreError> {
        let known = &self.known;
        let list = || async move {
            let listed = store.list(CLAIMS, "", usize::MAX).await?.into_iter().map(|info| info.name);
            let listed =
                BTreeMap::from_iter(listed.filter_map(|it| Some((it.clone(), StreamId::of_claim(&it)?))));
            let new =
                Vec::from_iter(listed.clone().into_iter().filter(|(name, _)| !known.contains_key(name)));
            let reads = stream::iter(new).map(|(name, id)| async move {
                download(store, &name, None, decode_claim).await.map(|claimed| (name, (id, claimed)))
            });
            Ok(Some((listed, reads.buffer_unordered(CONFIRMED_READS_MAX).try_collect::<Vec<_>>().await?)))
        };
        let (listed, new) = until_consistent(store, CLAIMS, list).await?;
        let gone = self.known.extract_if(.., |name, _| !listed.contains_key(name));
        self.lost.extend(gone.filter(|(_, it)| it.0 == self.own).map(|(name, it)| (name, it.1)));
        // An owner that has started without seeing the claim may have taken a lower generation.
        if new.iter().any(|(_, (id, claimed))| *id != self.own && claimed.contains_key(ALL)) {
            self.lost.clear();
        }
        self.known.extend(new);
        Ok(())
    }

    /// Creates the own stream's lost claims again. Without them, no successor would fence or replay it.
    ///
    /// A writer that has taken one of their partitions may not have seen the stream. A claim would then have
    /// the stream's batches replayed in place of that writer's, so the stream is abandoned instead.
    pub(super) async fn restore_lost(&mut self, store: &dyn ObjectStore) -> Result<(), StoreError> {
        // Another process deletes a stream's claims only after it has marked the stream.
        if !self.lost.is_empty() && store.info(&self.own.object(MERGED)).await?.is_none() {
            self.is_abandoned |=
                self.lost.values().flatten().any(|(name, epoch)| self.is_taken(name, *epoch));
            for (name, claimed) in &self.lost {
                if self.is_abandoned {
                    tracing::warn!(
                        object = name,
                        "a claim of the object WAL is missing; starting a new stream"
                    );
                    continue;
                }
                tracing::warn!(object = name, "a claim of the object WAL is missing; writing it again");
                store.create(name, encode_claim(claimed)).await?;
                self.known.insert(name.clone(), (self.own, claimed.clone()));
            }
        }
        self.lost.clear();
        Ok(())
    }

    /// Claims partitions for the own stream, and then reads the claims of all others.
    pub(super) async fn claim(
        &mut self,
        store: &dyn ObjectStore,
        claimed: Claimed,
    ) -> Result<(), StoreError> {
        let name = self.own.claim(self.made);
        self.made += 1;
        // Only this process uses the name, so an object that exists is this claim.
        store.create(&name, encode_claim(&claimed)).await?;
        self.known.insert(name, (self.own, claimed));
        self.refresh(store).await
    }

    /// Claims all partitions in the next generation, and returns that.
    pub(super) async fn claim_all(
        &mut self,
        store: &dyn ObjectStore,
        root: Option<&Owner>,
    ) -> Result<LeaderEpoch, WalError> {
        self.refresh(store).await?;
        // A process that has been replaced must not outbid a successor whose claim it has just read.
        if let Some(root) = root {
            root.check().await?;
        }
        let generation = LeaderEpoch(self.on(ALL).map(|(_, epoch)| epoch.0).max().unwrap_or(0) + 1);
        self.claim(store, Claimed::from([(ALL.to_owned(), generation)])).await?;
        self.generation = Some(generation);
        if self.refuses(ALL, generation) { Err(WalError::Fenced) } else { Ok(generation) }
    }

    fn on<'a>(&'a self, partition: &'a str) -> impl Iterator<Item = (StreamId, LeaderEpoch)> + 'a {
        self.known.values().filter_map(move |(id, claimed)| Some((*id, *claimed.get(partition)?)))
    }

    /// Whether a new claim loses. Two processes with one epoch both lose if they see each other.
    pub(super) fn refuses(&self, partition: &str, epoch: LeaderEpoch) -> bool {
        self.on(partition)
            .any(|(id, other)| other > epoch || (other == epoch && id.writer != self.own.writer))
    }

    /// Whether another process has claimed a partition in this epoch or a later one.
    fn is_taken(&self, partition: &str, epoch: LeaderEpoch) -> bool {
        self.on(partition).any(|(id, other)| other >= epoch && id.writer != self.own.writer)
    }

    /// Whether a claim that had won has lost since.
    pub(super) fn is_superseded(&self, partition: &str, epoch: LeaderEpoch) -> bool {
        self.on(partition).any(|(_, other)| other > epoch)
    }

    /// Whether another process has claimed the store since this exclusive owner did.
    pub(super) fn has_successor(&self) -> bool {
        self.successors().next().is_some()
    }

    fn successors(&self) -> impl Iterator<Item = StreamId> {
        self.on(ALL).filter(|(_, other)| self.generation.is_some_and(|own| *other > own)).map(|(id, _)| id)
    }

    /// The streams that may hold records of a partition from before `epoch`. The own one may be among them.
    pub(super) fn predecessors(&self, partition: &str, epoch: LeaderEpoch) -> BTreeSet<StreamId> {
        let earlier = self.on(partition).filter(|(_, other)| *other < epoch);
        earlier.chain(self.on(ALL)).map(|(id, _)| id).collect()
    }

    /// All streams but the own one and those of successors, which an outdated process must not fence.
    pub(super) fn other_streams(&self) -> BTreeSet<StreamId> {
        let spared = Vec::from_iter(self.successors().chain([self.own]));
        self.known.values().map(|(id, _)| *id).filter(|id| !spared.contains(id)).collect()
    }

    pub(super) fn describe_others(&self) -> Vec<OtherStream> {
        let mut latest = BTreeMap::new();
        for (id, claimed) in self.known.values() {
            for (partition, epoch) in claimed.iter().filter(|(partition, _)| *partition != ALL) {
                let known = latest.entry(partition).or_insert((*epoch, *id));
                *known = (*epoch, *id).max(*known);
            }
        }
        let describe = |id: StreamId| OtherStream {
            id,
            objects: self.known.iter().filter(|(_, it)| it.0 == id).map(|(name, _)| name.clone()).collect(),
            current: latest.iter().filter(|(_, it)| it.1 == id).map(|(name, _)| (*name).clone()).collect(),
        };
        self.other_streams().into_iter().map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Memory;

    #[tokio::test]
    async fn a_lost_claim_is_restored_unless_another_writer_has_taken_one_of_its_partitions() {
        let claimed = |name: &str, epoch| (name.to_owned(), LeaderEpoch(epoch));
        for (other_epoch, is_restored) in [(1, true), (3, false)] {
            let store = Memory::default();
            let [mut own, mut other] = [1, 2].map(|writer| Claims::new(StreamId { writer, number: 0 }));
            let name = own.own().claim(0);
            own.claim(&store, Claimed::from([claimed("kept", 2), claimed("moved", 2)])).await.unwrap();
            store.delete(&name).await.unwrap();
            other.claim(&store, Claimed::from([claimed("moved", other_epoch)])).await.unwrap();
            own.refresh(&store).await.unwrap();
            own.restore_lost(&store).await.unwrap();
            assert_eq!(store.info(&name).await.unwrap().is_some(), is_restored);
            assert_eq!(own.needs_new_stream(), !is_restored);
            own.next_stream();
            assert!(!own.needs_new_stream());
        }
    }
}
