//! The rewrite policy: a pure function from partitions' runs to the objects that replace them.
//!
//! | A run is rewritten | When |
//! |---|---|
//! | with its neighbours | They are short, and fill half an object, or are many and of similar size. |
//! | with its neighbours | They are short, no new run can join them, and the partition has many runs. |
//! | into an object of its own | No new run can join it, and the partition has enough for an index page. |
//! | out of its object | A fifth of the object is dead, or will be. During a purge, any of it. |
//!
//! As on disk, a byte is copied about once per size tier, reclaiming copies a bounded multiple of what it
//! frees, and a new object has records of one [lifetime](Lifetime).

use std::collections::BTreeMap;
use std::ops::Range;

use thalweg::PartitionId;
use thalweg::detail::FileNumber;

use super::layout::{Item, Kind, Layout, weight};
use crate::tier::config::TierConfig;
use crate::tier::lifetime::Lifetime;
use crate::tier::manifest::catalog::Placed;
use crate::tier::upload::plan::OWN_ONE_IN;

/// An object is emptied once its dead bytes reach its size divided by this number.
const DEAD_ONE_IN: u64 = 5;
/// A partition with this many finished runs, or groups of them, needs an index page.
const PAGED_RUNS_MIN: usize = 32;

/// Consecutive runs of a partition that become one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    pub partition: u32,
    pub id: PartitionId,
    pub runs: Vec<Placed>,
}

impl Piece {
    pub(super) fn bytes(&self) -> u64 {
        self.runs.iter().map(|placed| placed.run.bytes).sum()
    }
}

/// What the policy wants for one partition, regardless of the other partitions.
pub(super) struct Wanted {
    /// For each item, whether it is rewritten.
    pub moves: Vec<bool>,
    /// The items before this one get objects of their own.
    own_before: usize,
}

/// The index of the first of these short runs that is worth joining with all later ones.
fn worth_joining(items: &[Item], run_bytes_max: u64, config: &TierConfig) -> Option<usize> {
    let (target, mut total, mut largest, mut first) = (run_bytes_max / 2, 0, 0, None);
    // Copying small objects costs little, and saves requests sooner.
    let is_full = items.last()?.object?.meta.bytes >= config.object_bytes_max / OWN_ONE_IN;
    let fan_in = u64::from(config.merge_fan_in) << u8::from(is_full);
    for (count, (at, item)) in (1..).zip(items.iter().enumerate().rev()) {
        (total, largest) = (total + item.placed.run.bytes, item.placed.run.bytes.max(largest));
        let is_tier = count >= fan_in && 3 * largest * fan_in <= 4 * total;
        // A result that would soon be joined again is not worth a copy.
        let is_near_target = count < 2 * fan_in && 2 * fan_in * total >= count * target;
        first = if is_tier && !is_near_target { Some(at) } else { first };
    }
    if total >= target && items.len() > 1 { Some(0) } else { first }
}

pub(super) fn wanted(layout: &Layout, config: &TierConfig) -> Wanted {
    let (items, groups, closed) = (&layout.items, layout.groups(), layout.closed());
    let stays = |group: &&Range<usize>| group.end <= closed && items[group.start].kind != Kind::Expiring;
    let is_paged =
        items.iter().any(|it| it.kind == Kind::Page) || groups.iter().filter(stays).count() >= PAGED_RUNS_MIN;
    let has_many =
        is_paged || groups.iter().filter(stays).map(Range::len).sum::<usize>() >= 2 * PAGED_RUNS_MIN;
    let mut moves = vec![false; items.len()];
    for group in groups {
        let (first, is_closed) = (&items[group.start], group.end <= closed);
        let needs_own = is_paged && first.is_shared() && matches!(first.kind, Kind::Short | Kind::Long);
        let from = match first.kind {
            _ if is_closed && (needs_own || has_many && group.len() > 1) => Some(0),
            Kind::Short => worth_joining(&items[group.clone()], layout.run_bytes_max, config),
            _ => None,
        };
        moves[from.map_or(group.end, |from| group.start + from)..group.end].fill(true);
    }
    Wanted { moves, own_before: if is_paged { closed } else { 0 } }
}

/// The new objects, each as its pieces in the order of their ids. The function walks the `layouts` twice, so
/// that only one layout is in memory. `purges` says whether a run must move because of any deleted record in
/// its object.
pub(super) fn plan<I: Iterator<Item = Layout>>(
    layouts: impl Fn() -> I,
    config: &TierConfig,
    purges: impl Fn(&Layout, usize) -> bool,
) -> Vec<Vec<Piece>> {
    let due = |layout: &Layout| {
        let mut wanted = wanted(layout, config);
        (0..layout.items.len())
            .for_each(|at| wanted.moves[at] |= layout.items[at].can_move() && purges(layout, at));
        wanted
    };
    let mut leaving: BTreeMap<FileNumber, u64> = BTreeMap::new();
    for layout in layouts() {
        for (item, _) in layout.items.iter().zip(due(&layout).moves).filter(|(_, moves)| *moves) {
            *leaving.entry(item.placed.file).or_default() += item.placed.run.bytes;
        }
    }
    let is_emptied = |item: &Item| {
        let (Some(object), leaving) = (item.object, leaving.get(&item.placed.file)) else { return false };
        let left = object.live_bytes.saturating_sub(leaving.copied().unwrap_or(0));
        (item.is_dirty || leaving.is_some())
            && left * DEAD_ONE_IN <= object.meta.footer_position * (DEAD_ONE_IN - 1)
    };
    let (mut objects, mut short) = (Vec::new(), Vec::new());
    for layout in layouts() {
        let Wanted { mut moves, own_before } = due(&layout);
        layout
            .items
            .iter()
            .zip(&mut moves)
            .for_each(|(item, moves)| *moves |= item.can_move() && is_emptied(item));
        for (at, piece) in pieces(&layout, &moves) {
            let weight: u64 = piece.runs.iter().map(|it| weight(&it.run)).sum();
            match at < own_before || weight >= config.object_bytes_max / OWN_ONE_IN {
                true => objects.push(vec![piece]),
                false => {
                    short.push(((layout.lifetime, layout.expires.then_some(layout.items[at].window)), piece))
                }
            }
        }
    }
    objects.extend(pack(short, config.object_bytes_max));
    // Oldest first, so that the sources are soon empty.
    objects.sort_by_key(|pieces| pieces.iter().map(|piece| piece.runs[0].file).min());
    objects
}

/// The runs that move, joined as far as they may be. Each piece comes with the index of its first run.
fn pieces(layout: &Layout, moves: &[bool]) -> Vec<(usize, Piece)> {
    let (mut pieces, mut bytes): (Vec<(usize, Piece)>, _) = (Vec::new(), 0);
    for (at, item) in layout.items.iter().enumerate().filter(|(at, _)| moves[*at]) {
        bytes += item.placed.run.bytes;
        match pieces.last_mut() {
            Some((first, piece))
                if *first + piece.runs.len() == at
                    && layout.items[*first].window == item.window
                    && bytes <= layout.run_bytes_max =>
            {
                piece.runs.push(item.placed);
            }
            _ => {
                pieces.push((at, Piece { partition: layout.number, id: layout.id, runs: vec![item.placed] }));
                bytes = item.placed.run.bytes;
            }
        }
    }
    pieces
}

/// Fills objects with short pieces that expire together. Neighbours in the sources stay neighbours, so that
/// they are read with one request.
fn pack(mut pieces: Vec<((Lifetime, Option<i64>), Piece)>, bytes_max: u64) -> Vec<Vec<Piece>> {
    pieces.sort_by_key(|(expiry, piece)| (*expiry, piece.runs[0].file, piece.id));
    let (mut objects, mut open): (Vec<BTreeMap<PartitionId, Piece>>, _) = (Vec::new(), (None, 0));
    for (expiry, piece) in pieces {
        open.1 += piece.bytes();
        // An object has one run of a partition.
        match objects
            .last_mut()
            .filter(|it| open.0 == Some(expiry) && open.1 <= bytes_max && !it.contains_key(&piece.id))
        {
            Some(object) => drop(object.insert(piece.id, piece)),
            None => {
                open = (Some(expiry), piece.bytes());
                objects.push(BTreeMap::from([(piece.id, piece)]));
            }
        }
    }
    objects.into_iter().map(|pieces| pieces.into_values().collect()).collect()
}

#[cfg(test)]
mod tests;
