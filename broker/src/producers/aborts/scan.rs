//! Indexes the parts of a log that the table's index lacks, from batches that are read for that.
//!
//! A scan starts at a consumer's position, and notes the transactions of all producers, so that its later
//! fetches repeat no read. One that starts before the table's index is a *backfill*: it goes on in the
//! background until the two meet, and then becomes part of that index.
//!
//! A scan says nothing about offsets that compaction had emptied. The object store or another replica may
//! still have aborted records there.

use std::collections::BTreeMap;
use std::ops::Range;

use thalweg::internal::OpaqueTransaction::{self, Abort, Commit, Records};

use crate::producers::Producers;
use crate::producers::aborts::AbortIndex;

const SCANS_MAX: usize = 16;
const GAPS_MAX: usize = 16 << 10;

/// All committed batches in a range of offsets, each with its part in a transaction.
pub(crate) struct Excerpt {
    pub offsets: Range<u64>,
    pub batches: Vec<(Range<u64>, Option<OpaqueTransaction>)>,
}

/// The question whether a producer's record at `offset` was aborted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lookup {
    pub producer: i64,
    pub offset: u64,
    /// Its marker is here or later.
    pub open_to: u64,
    pub is_aborted: Option<bool>,
}

impl Excerpt {
    fn parts(&self) -> impl Iterator<Item = (u64, OpaqueTransaction)> {
        self.batches.iter().filter_map(|(offsets, part)| Some((offsets.start, (*part)?)))
    }

    /// One for each transaction, in offset order. Those whose markers are here are decided.
    pub(crate) fn lookups(&self) -> Vec<Lookup> {
        let (mut lookups, mut open) = (Vec::<Lookup>::new(), BTreeMap::new());
        for (offset, part) in self.parts() {
            match part {
                Records { producer } => {
                    open.entry(producer).or_insert_with(|| {
                        lookups.push(Lookup {
                            producer,
                            offset,
                            open_to: self.offsets.end,
                            is_aborted: None,
                        });
                        lookups.len() - 1
                    });
                }
                Commit { producer } | Abort { producer } => {
                    if let Some(at) = open.remove(&producer) {
                        lookups[at].is_aborted = Some(part == Abort { producer });
                    }
                }
                _ => {}
            }
        }
        lookups
    }

    /// Advances the lookups that have come this far. That keeps a fetch going whose scan was dropped.
    pub(crate) fn advance(&self, lookups: &mut [Lookup]) {
        let here =
            lookups.iter_mut().filter(|it| it.is_aborted.is_none() && self.offsets.contains(&it.open_to));
        let mut open = BTreeMap::from_iter(here.map(|it| (it.producer, it)));
        for (offset, part) in self.parts() {
            if let Commit { producer } | Abort { producer } = part
                && let Some(lookup) = open.get_mut(&producer).filter(|it| it.open_to <= offset)
            {
                lookup.is_aborted.get_or_insert(part == Abort { producer });
            }
        }
        open.into_values().for_each(|it| it.open_to = self.offsets.end);
    }
}

#[derive(Default)]
struct Scan {
    offsets: Range<u64>,
    /// The ranges among them without batches.
    gaps: Vec<Range<u64>>,
    /// The first offset of each transaction whose marker has not come yet.
    open: BTreeMap<i64, u64>,
    index: AbortIndex,
    /// Its last read has failed or met a gap, so only a consumer continues it.
    is_paused: bool,
    /// It has not advanced since the last call of [`AbortScans::expire`].
    is_idle: bool,
}

impl Scan {
    fn extend(&mut self, excerpt: &Excerpt) {
        let from = self.offsets.end;
        (self.is_paused, self.is_idle) = (false, false);
        for (offsets, part) in excerpt.batches.iter().filter(|(offsets, _)| offsets.end > from) {
            self.skip_to(offsets.start);
            self.offsets.end = offsets.end;
            match *part {
                Some(Records { producer }) => _ = self.open.entry(producer).or_insert(offsets.start),
                Some(Commit { producer }) => _ = self.open.remove(&producer),
                Some(Abort { producer }) => {
                    if let Some(first) = self.open.remove(&producer) {
                        self.index.insert(producer, first, offsets.start);
                    }
                }
                _ => {}
            }
        }
        self.skip_to(excerpt.offsets.end);
    }

    fn skip_to(&mut self, offset: u64) {
        if offset <= self.offsets.end {
            return;
        } else if self.gaps.len() >= GAPS_MAX {
            self.offsets.start = self.gaps.drain(..GAPS_MAX / 2).fold(0, |_, gap| gap.end);
        }
        self.gaps.push(self.offsets.end..offset);
        (self.offsets.end, self.is_paused) = (offset, true);
    }

    fn has_seen(&self, offset: u64) -> bool {
        let next_gap = self.gaps.get(self.gaps.partition_point(|gap| gap.end <= offset));
        self.offsets.contains(&offset) && next_gap.is_none_or(|gap| offset < gap.start)
    }

    /// Whether the scan has passed the record, but not its marker.
    fn awaits(&self, lookup: &Lookup) -> bool {
        let covers =
            |first: &u64| *first == lookup.offset || (*first < lookup.offset && self.has_seen(lookup.offset));
        self.open.get(&lookup.producer).is_some_and(covers)
    }

    fn gapless_from(&self) -> u64 {
        self.gaps.last().map_or(self.offsets.start, |gap| gap.end)
    }

    /// Every transaction with records before this offset has ended.
    fn decided_to(&self) -> u64 {
        self.open.values().copied().fold(self.offsets.end, u64::min)
    }

    fn is_backfill(&self, table: &Producers) -> bool {
        !self.is_paused && table.aborts.as_ref().is_some_and(|index| self.gapless_from() < index.start())
    }
}

/// The scans of one replica, in the order in which they last advanced.
#[derive(Default)]
pub(crate) struct AbortScans(Vec<Scan>);

impl AbortScans {
    /// Decides what is known without a read. Returns the offset from which the rest needs the log.
    pub(crate) fn decide(&self, table: &Producers, lookups: &mut [Lookup]) -> Option<u64> {
        for lookup in lookups.iter_mut().filter(|it| it.is_aborted.is_none()) {
            for scan in &self.0 {
                if scan.awaits(lookup) {
                    lookup.open_to = lookup.open_to.max(scan.offsets.end);
                } else if scan.has_seen(lookup.offset) {
                    lookup.is_aborted = lookup.is_aborted.or(scan.index.is_aborted(lookup));
                }
            }
            lookup.is_aborted = table.is_aborted(lookup).or(lookup.is_aborted);
        }
        lookups.iter().filter(|it| it.is_aborted.is_none()).map(|it| it.open_to).min()
    }

    /// Starts a scan with a response's batches, unless others are on their way to its missing markers.
    pub(crate) fn begin(&mut self, table: &mut Producers, response: &Excerpt, lookups: &[Lookup]) {
        self.extend(response);
        if lookups.iter().all(|it| it.is_aborted.is_some() || self.0.iter().any(|scan| scan.awaits(it))) {
            return;
        }
        // A backfill needs an index to meet.
        table.abort_index();
        if self.0.len() >= SCANS_MAX {
            // The earliest backfill makes the others unnecessary.
            let backfills = (0..self.0.len()).filter(|at| self.0[*at].is_backfill(table));
            let spares_first = backfills.min_by_key(|at| self.0[*at].gapless_from()) == Some(0);
            self.0.remove(usize::from(spares_first));
        }
        let start = lookups[0].offset;
        let mut scan =
            Scan { offsets: start..start, index: AbortIndex::starting_at(start), ..Scan::default() };
        scan.extend(response);
        self.0.push(scan);
    }

    /// Advances the scans that end within the excerpt.
    pub(crate) fn extend(&mut self, excerpt: &Excerpt) {
        for mut scan in Vec::from_iter(self.0.extract_if(.., |it| excerpt.offsets.contains(&it.offsets.end)))
        {
            scan.extend(excerpt);
            self.0.push(scan);
        }
    }

    /// A read from `offset` has failed.
    pub(crate) fn pause_at(&mut self, offset: u64) {
        self.0.iter_mut().for_each(|it| it.is_paused |= it.offsets.end == offset);
    }

    /// Where the backfill continues that is closest to the table's index.
    pub(crate) fn backfill_position(&self, table: &Producers) -> Option<u64> {
        self.0.iter().filter(|it| it.is_backfill(table)).map(|it| it.offsets.end).max()
    }

    /// Adds the backfills to the table's index that have reached it. Returns whether there were any.
    pub(crate) fn finish_backfills(&self, table: &mut Producers) -> bool {
        let mut has_grown = false;
        for scan in &self.0 {
            if scan.is_backfill(table)
                && scan.offsets.end <= table.end()
                && scan.decided_to() >= table.abort_index().start()
            {
                table.abort_index().extend_back(scan.gapless_from(), &scan.index);
                has_grown = true;
            }
        }
        has_grown
    }

    /// Drops the scans that no consumer has advanced since the last call, except backfills.
    pub(crate) fn expire(&mut self, table: &Producers) {
        self.0.retain_mut(|it| it.is_backfill(table) || !std::mem::replace(&mut it.is_idle, true));
    }
}
