//! Log storage for any type configuration and either version of openraft.
//!
//! A log id is a leader id and an index. A leader id is opaque, and need not contain a number, so each entry
//! has its own as its context, and all terms in the [`GroupLog`] are 0.

use std::marker::PhantomData;
use std::ops::Range;

use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::sole_member::after_memberships;
use crate::{Codec, Entry, Error, GroupLog, MessagePack, Result, Saving, async_log};

const MAGIC: [u8; 4] = *b"TLWO";
const TERM: u64 = 0;

#[derive(Default, Serialize, Deserialize)]
struct Metadata {
    vote: Option<Bytes>,
    /// The log id of the last entry that was purged.
    purged: Option<(Bytes, u64)>,
}

/// `L` is the type of leader ids, and `F` the codec.
pub(crate) struct TypedLog<L, F> {
    pub log: GroupLog,
    /// Whether the commit index is stored only with the next write.
    pub has_lazy_commit: bool,
    types: PhantomData<fn() -> (L, F)>,
}

impl<L, F> Clone for TypedLog<L, F> {
    fn clone(&self) -> Self {
        TypedLog { log: self.log.clone(), ..*self }
    }
}

impl<L: Serialize + DeserializeOwned + PartialEq, F: Codec> TypedLog<L, F> {
    pub(crate) fn new(log: GroupLog) -> Self {
        TypedLog { log, has_lazy_commit: false, types: PhantomData }
    }

    fn decode<T: DeserializeOwned>(what: std::fmt::Arguments<'_>, bytes: &[u8]) -> Result<T> {
        F::decode(bytes).map_err(|error| {
            Error::CorruptRecord(format!(
                "{what}: {error}; was it written with other types or another codec?"
            ))
        })
    }

    fn metadata(&self) -> Result<Metadata> {
        self.log.decode_metadata(MAGIC)
    }

    pub(crate) fn vote<V: DeserializeOwned>(&self) -> Result<Option<V>> {
        self.metadata()?.vote.map(|vote| Self::decode(format_args!("the vote"), &vote)).transpose()
    }

    pub(crate) async fn save_vote(&self, vote: &impl Serialize) -> Result<()> {
        let metadata = Metadata { vote: Some(F::encode(vote)?.into()), ..self.metadata()? };
        self.log.start_save_metadata(None, self.log.encode_metadata(MAGIC, &metadata)?).await
    }

    pub(crate) async fn read<E: DeserializeOwned>(
        &self,
        range: Range<u64>,
        bytes_max: u64,
    ) -> Result<Vec<E>> {
        let entries = async_log::read(&self.log, range, bytes_max).await?;
        entries.iter().map(|entry| Self::decode(format_args!("entry {}", entry.index), &entry.data)).collect()
    }

    /// The log id of an entry that is in the log, or was the last to be purged.
    async fn id_at(&self, index: u64) -> Result<Option<(L, u64)>> {
        let leader = match async_log::read(&self.log, index..index.saturating_add(1), 0).await?.pop() {
            Some(entry) => Some(entry.context),
            None => self.metadata()?.purged.filter(|(_, last)| *last == index).map(|(leader, _)| leader),
        };
        let Some(leader) = leader else { return Ok(None) };
        Ok(Some((Self::decode(format_args!("the leader id of entry {index}"), &leader)?, index)))
    }

    /// The ids of the last entry that was purged, and of the last entry.
    pub(crate) async fn state(&self) -> Result<[Option<(L, u64)>; 2]> {
        let (present, purged_term, last_term) = self.log.bounds();
        let purged = self.metadata()?.purged.map(|(_, index)| index);
        if purged != purged_term.map(|_| present.start - 1) || last_term.is_some_and(|term| term != TERM) {
            return Err(self.log.written_by_another_adapter());
        }
        let purged = if let Some(index) = purged { self.id_at(index).await? } else { None };
        Ok([purged, self.id_at(self.log.last_index()).await?])
    }

    pub(crate) async fn committed(&self) -> Result<Option<(L, u64)>> {
        match self.log.hard_state().commit {
            0 => Ok(None),
            commit => self.id_at(commit).await,
        }
    }

    pub(crate) async fn save_committed(&self, leader: L, index: u64) -> Result<()> {
        // The last entry of a snapshot is committed before the log has it.
        if self.id_at(index).await? != Some((leader, index)) {
            return Ok(());
        }
        self.log.set_commit(index)?;
        if self.has_lazy_commit { Ok(()) } else { self.log.start_save(None, &[])?.await }
    }

    /// Skips entries that are purged already, which openraft 0.9 expects.
    pub(crate) fn start_append<E: Serialize>(
        &self,
        entries: impl IntoIterator<Item = E>,
        id_of: impl Fn(&E) -> (&L, u64),
    ) -> Result<Saving> {
        let ((present, purged_term, _), mut stored) = (self.log.bounds(), Vec::new());
        for entry in entries {
            let (leader, index) = id_of(&entry);
            if purged_term.is_none() || index >= present.start {
                let context = F::encode(leader)?.into();
                stored.push(Entry { context, ..Entry::new(TERM, index, F::encode(&entry)?) });
            }
        }
        self.log.start_save_from(None, &stored, u64::MAX)
    }

    pub(crate) async fn purge(&self, leader: L, index: u64) -> Result<()> {
        let (present, ..) = self.log.bounds();
        if index.saturating_add(1) < present.start {
            return Ok(());
        }
        let metadata = Metadata { purged: Some((F::encode(&leader)?.into(), index)), ..self.metadata()? };
        async_log::purge(&self.log, TERM, index, Some(self.log.encode_metadata(MAGIC, &metadata)?)).await
    }
}

/// openraft's own entry type, as far as it can be decoded without the program's types.
#[derive(Deserialize)]
struct AnyEntry {
    payload: AnyPayload,
}

#[derive(Deserialize)]
enum AnyPayload {
    Blank,
    Normal(IgnoredAny),
    Membership {
        #[serde(deserialize_with = "count_keys")]
        nodes: usize,
    },
}

fn count_keys<'de, D: Deserializer<'de>>(map: D) -> Result<usize, D::Error> {
    struct Counter;
    impl<'de> Visitor<'de> for Counter {
        type Value = usize;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a map of nodes")
        }

        fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<usize, M::Error> {
            let mut count = 0;
            while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {
                count += 1;
            }
            Ok(count)
        }
    }
    map.deserialize_map(Counter)
}

/// Whether the last membership in the log is one node. That needs openraft's own entry type, the default
/// codec, and a membership that is not purged: the snapshots are the program's.
pub(crate) fn is_sole_member(log: &GroupLog) -> Result<bool> {
    after_memberships(log, (0, false), |entry| {
        match TypedLog::<(), MessagePack>::decode::<AnyEntry>(format_args!("an entry"), &entry.data)?.payload
        {
            AnyPayload::Membership { nodes } => Ok(Some(nodes)),
            AnyPayload::Blank | AnyPayload::Normal(IgnoredAny) => Ok(None),
        }
    })
}

/// Declares `LogStore` for the `RaftTypeConfig` and the `LeaderOf` in scope.
macro_rules! declare_log_store {
    () => {
        /// openraft's log storage and log reader for any type configuration `C`. Cheap to clone.
        ///
        /// It needs a group of its own. openraft stops if an encoded entry is larger than
        /// [`GroupLog::entry_bytes_max`], so limit the size of requests before you propose them.
        pub struct LogStore<C: RaftTypeConfig, F = MessagePack>(TypedLog<LeaderOf<C>, F>);

        impl<C: RaftTypeConfig> LogStore<C> {
            /// Stores openraft's entries, vote and commit index in `log`, as [`MessagePack`].
            #[must_use]
            pub fn new(log: GroupLog) -> Self {
                LogStore::with_codec(log)
            }
        }

        impl<C: RaftTypeConfig, F: Codec> LogStore<C, F> {
            /// As [`new`](LogStore::new), in the format `F`.
            #[must_use]
            pub fn with_codec(log: GroupLog) -> Self {
                LogStore(TypedLog::new(log))
            }

            /// Stores the commit index with the next write, instead of syncing it before entries are applied.
            /// After a crash the node may then serve reads from an older state until it commits again, unless
            /// the state machine syncs in `apply`.
            #[must_use]
            pub fn with_lazy_commit(mut self) -> Self {
                self.0.has_lazy_commit = true;
                self
            }
        }

        impl<C: RaftTypeConfig, F> Clone for LogStore<C, F> {
            fn clone(&self) -> Self {
                LogStore(self.0.clone())
            }
        }

        impl<C: RaftTypeConfig, F> std::fmt::Debug for LogStore<C, F> {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_tuple("LogStore").field(&self.0.log).finish()
            }
        }
    };
}

pub(crate) use declare_log_store;

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are stored: they never change.
    #[test]
    fn records_have_the_documented_bytes() {
        let typed = TypedLog::<u8, crate::MessagePack>::new(GroupLog::in_memory());
        thalweg::internal::block_on(typed.save_vote(&7)).unwrap();
        thalweg::internal::block_on(typed.purge(8, 3)).unwrap();
        typed.start_append([(9, 4)], |(leader, index)| (leader, *index)).unwrap().wait().unwrap();
        assert_eq!(typed.log.metadata(), b"TLWO\x01\x01\x07\x01\x01\x08\x03"[..]);
        let entry = Entry { context: vec![9].into(), ..Entry::new(0, 4, vec![0x92, 9, 4]) };
        assert_eq!(typed.log.entry(4).unwrap(), entry);
    }
}
