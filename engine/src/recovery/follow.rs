//! Finds the groups of a log that every recovery will keep, with or without help from a writer.
//!
//! Such a *stable* group is durable, and so are all parts of the cross-shard appends up to it. The decision
//! is recovery's own, [`decide_atomics`], made on the durable groups alone. So one poll releases all parts of
//! such an append or none, unless a cursor has skipped one because it was sealed.
//!
//! A shard that is *excluded*, because it is corrupt or unreadable, still gives evidence as far as its WAL
//! can be read. Another shard is *stalled* at its first atomic append that needs more than that.
//!
//! If a device hangs, and shows an unfinished write to some reads only, a reader syncs the file itself after
//! 200 ms and trusts what it has read. If that write then fails, the reader has returned records that were
//! never acknowledged, and ends with the error that the log was replaced.

use thalweg_io::{Nanos, Reactor};

use crate::ids::ShardId;
use crate::recovery::changes::Changes;
use crate::recovery::cursor::{Cursor, Interrupted, ReadGroup};
use crate::recovery::host::{Host, Published};
use crate::recovery::open::{AtomicsOfShard, OpenError, decide_atomics};
use crate::recovery::recover::{RecoverError, ShardPlace};
use crate::superblock::Superblock;

/// The shards take turns at [audits](Changes::audit), whose total cost is therefore fixed.
const AUDIT_EVERY_US: u64 = 200_000;

/// Why an attempt to follow a log has ended.
#[derive(Debug)]
pub(crate) enum Setback {
    /// The writer has changed this shard, so that the attempt has to start over.
    Overtaken(ShardId),
    /// The files have lost groups that were stable, or hold different groups in their place.
    Replaced,
    Failed(OpenError),
}

impl Setback {
    pub(super) fn of(shard: ShardId) -> impl Fn(RecoverError) -> Setback {
        move |source| Setback::Failed(OpenError::Shard { shard, source })
    }
}

/// How much a poll looks at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Only the groups that the writer has published.
    News,
    /// Every place that may have changed.
    All,
}

/// What one poll has found.
pub(super) struct Polled {
    /// The next stable groups of each shard.
    pub groups: Vec<Vec<ReadGroup>>,
    /// Whether there is more to read at once.
    pub has_more: bool,
    /// The same for the excluded shards alone.
    pub has_more_evidence: bool,
}

pub(super) struct Follower {
    superblock: Superblock,
    /// One for each shard. None until its manifest has been read.
    pub cursors: Vec<Option<Cursor>>,
    /// Which shards were stalled at the last poll.
    pub is_stalled: Vec<bool>,
    audit_at: Nanos,
    /// The index of the shard that was audited last.
    audited: usize,
    /// The writer whose progress page the last poll has seen.
    writer: Option<u64>,
    /// The last cross-shard append that each included shard had sealed before the cursors' last marks.
    sealed_atomics: Vec<u64>,
}

impl Follower {
    pub(super) fn new(superblock: Superblock) -> Follower {
        let cursors = Vec::from_iter((0..superblock.shards).map(|_| None));
        Follower {
            superblock,
            is_stalled: vec![false; cursors.len()],
            cursors,
            audit_at: Nanos(0),
            audited: 0,
            writer: None,
            sealed_atomics: Vec::new(),
        }
    }

    /// A shard's cursor. A new one is at the start of the WAL.
    pub(super) async fn cursor(&mut self, reactor: &Reactor, shard: ShardId) -> Result<&mut Cursor, Setback> {
        match &mut self.cursors[usize::from(shard.0)] {
            Some(cursor) => Ok(cursor),
            none => {
                let opened = Cursor::open(reactor, ShardPlace::new(shard, self.superblock)).await;
                Ok(none.insert(opened.map_err(Setback::of(shard))?))
            }
        }
    }

    /// The cursors, each with whether its shard is excluded.
    fn each<'a>(&'a mut self, is_excluded: &'a [bool]) -> impl Iterator<Item = (&'a mut Cursor, bool)> {
        self.cursors.iter_mut().zip(is_excluded).filter_map(|(cursor, is)| Some((cursor.as_mut()?, *is)))
    }

    fn included<'a>(&'a mut self, is_excluded: &'a [bool]) -> impl Iterator<Item = &'a mut Cursor> {
        self.each(is_excluded).filter_map(|(cursor, is_excluded)| (!is_excluded).then_some(cursor))
    }

    fn audit_if_due(&mut self, now: Nanos) {
        if now >= self.audit_at {
            self.audit_at = now.plus_us(AUDIT_EVERY_US);
            self.audited = (self.audited + 1) % self.cursors.len();
            self.cursors[self.audited].iter_mut().for_each(|cursor| cursor.changes.audit());
        }
    }

    /// Returns whether the writer is a new one. Its recovery may have dropped the pending groups, and reused
    /// their numbers, so the cursors that have any start over, and all have to read past its cuts.
    fn meet(&mut self, published: Option<&Published>) -> bool {
        let writer = published.map(|it| it.writer);
        if std::mem::replace(&mut self.writer, writer) == writer {
            return false;
        }
        for cursor in self.cursors.iter_mut().flatten() {
            cursor.forget_growth();
            if writer.is_some() && cursor.pending().next().is_some() {
                cursor.rewind();
            }
        }
        if writer.is_some() {
            self.forget_goals();
        }
        writer.is_some()
    }

    /// Makes the next attempt at an update read all that is acknowledged by then.
    pub(super) fn forget_goals(&mut self) {
        self.cursors.iter_mut().flatten().for_each(Cursor::forget_goal);
    }

    /// Decides how far an attempt reads, after it has read the manifests. Returns whether all goals are new.
    ///
    /// A cursor keeps its goal. But if a manifest has sealed a part of a cross-shard append since, the other
    /// parts may lie after their shards' goals, so those have to read on until they cannot lack one.
    pub(super) async fn mark(
        &mut self,
        reactor: &Reactor,
        is_excluded: &[bool],
        published: Option<&Published>,
    ) -> Result<bool, Setback> {
        self.meet(published);
        let sealed = Vec::from_iter(self.included(is_excluded).map(|it| it.loaded.manifest.joint_resolved));
        let has_sealed_parts = sealed != self.sealed_atomics;
        let are_all_new = self.included(is_excluded).all(|cursor| !cursor.has_goal());
        for cursor in self.included(is_excluded).filter(|cursor| has_sealed_parts || !cursor.has_goal()) {
            let shard = cursor.place.shard;
            let published = published.map(|it| it.groups[usize::from(shard.0)]);
            cursor.mark(reactor, published).await.map_err(Setback::of(shard))?;
        }
        self.sealed_atomics = sealed;
        Ok(are_all_new)
    }

    /// [`Scope::News`] relies on an update under the same writer, which has read past its recovery's cuts.
    pub(super) async fn poll(
        &mut self,
        reactor: &Reactor,
        host: &dyn Host,
        is_excluded: &[bool],
        (published, scope): (Option<&Published>, Scope),
    ) -> Result<Polled, Setback> {
        if self.meet(published) {
            return Err(Setback::Overtaken(ShardId(0)));
        }
        self.audit_if_due(reactor.now());
        let last_of = |shard: ShardId| published.map(|it| it.groups[usize::from(shard.0)]);
        let goal_of = |shard| last_of(shard).filter(|_| scope == Scope::News && !is_excluded.contains(&true));
        let (mut has_more, mut has_more_evidence) = (false, false);
        for (cursor, is_excluded) in self.each(is_excluded) {
            let stepped = match goal_of(cursor.place.shard) {
                Some(goal) => cursor.step_to(reactor, host, goal).await,
                None => cursor.step(reactor, host, last_of(cursor.place.shard)).await,
            };
            let stepped = stepped.map_err(|why| set_back(cursor, why));
            match is_excluded {
                true => has_more_evidence |= stepped.unwrap_or(false),
                false => has_more |= stepped?,
            }
        }
        // Check for cuts only after all evidence is collected. Otherwise:
        // 1. The writer dies with only one shard's part of append 5 written, and the cursor reads it.
        // 2. The next writer cuts that part, and completes append 6.
        // 3. The other shard now reports all appends up to 6 as resolved, so 5 wrongly appears complete.
        let evidence = |(cursor, shard): (&Option<Cursor>, u16)| {
            let none = || AtomicsOfShard { shard: ShardId(shard), found: Vec::new(), resolved: 0 };
            cursor.as_ref().map_or_else(none, Cursor::atomics)
        };
        let mut atomics = Vec::from_iter(self.cursors.iter().zip(0..).map(evidence));
        let cuts = decide_atomics(&atomics);
        // Recovery cuts an intact group only at a part or after one, and never one that was published.
        let may_be_cut = |shard, group| {
            cuts.get(&shard).is_none_or(|cut| group < *cut) && goal_of(shard).is_none_or(|goal| group > goal)
        };
        let releases_part =
            atomics.iter().any(|it| it.found.iter().any(|part| may_be_cut(it.shard, part.group)));
        for (cursor, is_excluded) in self.each(is_excluded).filter(|_| releases_part) {
            let checked = cursor.check_not_cut(reactor).await.map_err(|why| set_back(cursor, why));
            if !is_excluded {
                checked?;
            }
        }
        self.is_stalled.fill(false);
        if is_excluded.contains(&true) && !has_more_evidence {
            // A shard is stalled if it would get further, had the excluded shards all their parts.
            for (evidence, _) in atomics.iter_mut().zip(is_excluded).filter(|(_, is)| **is) {
                evidence.resolved = u64::MAX;
            }
            let at_best = decide_atomics(&atomics);
            for (shard, cut) in &cuts {
                self.is_stalled[usize::from(shard.0)] = at_best.get(shard) != Some(cut);
            }
        }
        let release = |cursor: &mut Cursor| cursor.release(cuts.get(&cursor.place.shard).copied());
        let groups = self.cursors.iter_mut().map(|it| it.as_mut().map(release).unwrap_or_default()).collect();
        Ok(Polled { groups, has_more: has_more || has_more_evidence, has_more_evidence })
    }

    /// Whether each shard that is not excluded has read what [`mark`](Self::mark) asks, as far as it can.
    pub(super) fn has_caught_up(&self, is_excluded: &[bool]) -> bool {
        let sealed = self.sealed_atomics.iter().copied().max().unwrap_or(0);
        let mut shards = self.cursors.iter().zip(&self.is_stalled).zip(is_excluded);
        shards.all(|((cursor, is_stalled), is_excluded)| {
            *is_excluded || cursor.as_ref().is_some_and(|cursor| cursor.has_caught_up(sealed, *is_stalled))
        })
    }

    /// Checks that each WAL really ends where its cursor stopped, and is not corrupt there.
    pub(super) async fn check_ends(
        &mut self,
        reactor: &Reactor,
        is_excluded: &[bool],
    ) -> Result<(), Setback> {
        for cursor in self.included(is_excluded) {
            // If this displaces the cursor, the next poll reports it.
            if let Err(Interrupted::Failed(error)) = cursor.check_end(reactor, !cursor.is_checked).await {
                return Err(Setback::of(cursor.place.shard)(error));
            }
            cursor.is_checked = true;
        }
        Ok(())
    }
}

fn set_back(cursor: &mut Cursor, why: Interrupted) -> Setback {
    // The cursor may have noted the timestamp of a file that it then did not read.
    cursor.changes = Changes::default();
    match why {
        Interrupted::Failed(error) => Setback::of(cursor.place.shard)(error),
        Interrupted::Displaced => {
            cursor.rewind();
            Setback::Overtaken(cursor.place.shard)
        }
    }
}
