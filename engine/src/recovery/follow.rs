//! Finds the groups of a shard that every recovery will keep, without help from a writer.
//!
//! Such a *stable* group is durable, and so are all parts of the cross-shard appends up to it. The decision
//! is recovery's own, [`decide_atomics`], made on the durable groups alone. Another shard's WAL is read only
//! while an append with a part there is undecided.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use thalweg_io::Reactor;

use crate::ids::{GroupNumber, ShardId};
use crate::recovery::cursor::{Cursor, Interrupted, ReadGroup};
use crate::recovery::open::decide_atomics;
use crate::recovery::recover::{RecoverError, ShardPlace};

/// The pause while a follower that opens waits for the proof of the last group.
const PROOF_PAUSE_US: u64 = 4000;
/// A writer displaces a cursor that opens at most once for each WAL file and each restart.
const REWINDS_MAX: u32 = 200;

/// What one poll has found.
pub(crate) struct Polled {
    /// The next stable groups.
    pub groups: Vec<ReadGroup>,
    /// Whether there is more to read at once.
    pub has_more: bool,
}

pub(crate) struct Follower {
    own: Cursor,
    others: BTreeMap<ShardId, Cursor>,
    /// How often `others` were rewound in the latest polls, each of which has rewound one.
    rewinds: u32,
}

impl Follower {
    /// A follower that has passed every group that was acknowledged before the call. With `checks_end` it
    /// also reads the unused parts of the WAL files, as recovery does, to tell corruption from the end.
    pub(crate) async fn open(
        reactor: &Reactor,
        place: &ShardPlace,
        checks_end: bool,
    ) -> Result<Follower, RecoverError> {
        let own = Cursor::open(reactor, place.clone(), true).await?;
        let mut follower = Follower { own, others: BTreeMap::new(), rewinds: 0 };
        let mut rewinds = 0;
        while let Err(interrupted) = follower.catch_up(reactor).await {
            rewind(&mut follower.own, interrupted, &mut rewinds)?;
        }
        // If this displaces the cursor, the next poll says so.
        if checks_end && let Err(Interrupted::Failed(error)) = follower.own.check_end(reactor).await {
            return Err(error);
        }
        Ok(follower)
    }

    async fn catch_up(&mut self, reactor: &Reactor) -> Result<(), Interrupted> {
        while !self.has_caught_up() {
            if !self.poll(reactor).await?.has_more && !self.has_caught_up() {
                reactor.sleep_us(PROOF_PAUSE_US).await;
            }
        }
        Ok(())
    }

    fn has_caught_up(&self) -> bool {
        let has_caught_up = |shard| self.others.get(&shard).is_some_and(Cursor::has_caught_up);
        self.own.has_caught_up() && self.rewinds == 0 && self.awaited().into_iter().all(has_caught_up)
    }

    /// The last group that the follower has passed.
    pub(crate) fn stable(&self) -> GroupNumber {
        self.own.released()
    }

    /// The other shards on which the pending groups may depend, directly or not.
    fn awaited(&self) -> BTreeSet<ShardId> {
        let mut parts = self.own.parts();
        if !parts.is_empty() {
            parts.extend(self.others.values().flat_map(Cursor::parts));
        }
        parts.into_iter().flat_map(|part| part.shards).filter(|it| *it != self.own.place.shard).collect()
    }

    pub(crate) async fn poll(&mut self, reactor: &Reactor) -> Result<Polled, Interrupted> {
        let mut has_more = self.own.step(reactor).await?;
        let (awaited, rewinds) = (self.awaited(), self.rewinds);
        for &shard in &awaited {
            let place = ShardPlace::new(shard, self.own.place.superblock);
            let cursor = match self.others.entry(shard) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(Cursor::open(reactor, place, false).await?),
            };
            match cursor.step(reactor).await {
                Ok(more) => has_more |= more,
                Err(interrupted) => rewind(cursor, interrupted, &mut self.rewinds)?,
            }
        }
        let cut = if awaited.is_empty() { None } else { self.decide(reactor).await? };
        let groups = self.own.release(cut);
        if self.rewinds == rewinds {
            self.rewinds = 0;
        }
        Ok(Polled { groups, has_more: has_more || self.rewinds > 0 })
    }

    /// Returns the first group of the shard that is not stable, and releases the others' stable groups.
    async fn decide(&mut self, reactor: &Reactor) -> Result<Option<GroupNumber>, Interrupted> {
        // Cuts are looked for after all evidence is collected. Otherwise:
        // 1. The writer dies with only this shard's part of append 5 written, and the cursor reads it.
        // 2. The next writer cuts that part, and completes append 6.
        // 3. The other shard now says that all appends up to 6 are resolved, and 5 passes for complete.
        let cursors = || self.others.values().chain([&self.own]);
        let mut shards = Vec::from_iter(cursors().map(Cursor::atomics));
        self.own.check_not_cut(reactor).await?;
        for (cursor, atomics) in self.others.values_mut().zip(&mut shards) {
            if let Err(interrupted) = cursor.check_not_cut(reactor).await {
                rewind(cursor, interrupted, &mut self.rewinds)?;
                atomics.found.clear();
            }
        }
        let cuts = decide_atomics(&shards);
        for (shard, cursor) in &mut self.others {
            cursor.release(cuts.get(shard).copied());
        }
        Ok(cuts.get(&self.own.place.shard).copied())
    }
}

fn rewind(cursor: &mut Cursor, interrupted: Interrupted, rewinds: &mut u32) -> Result<(), RecoverError> {
    match interrupted {
        Interrupted::Failed(error) => Err(error),
        Interrupted::Displaced if *rewinds >= REWINDS_MAX => {
            let reason = "the WAL files do not follow each other".to_owned();
            Err(RecoverError::Damaged { path: cursor.place.dir.clone(), position: 0, reason })
        }
        Interrupted::Displaced => {
            *rewinds += 1;
            cursor.rewind();
            Ok(())
        }
    }
}
