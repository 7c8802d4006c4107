//! A partition's runs in the root, with the facts that decide whether they are rewritten or move to a page.

use std::collections::BTreeSet;
use std::ops::Range;

use thalweg::PartitionId;
use thalweg::detail::FileNumber;
use thalweg::internal::AgeExt;
use thalweg::internal::record::AgeRule;
use thalweg::internal::segment::Run;

use super::purge::PURGE_EVERY;
use crate::tier::config::TierConfig;
use crate::tier::context::Context;
use crate::tier::lifetime::Lifetime;
use crate::tier::manifest::catalog::{Catalog, Object, PartitionEntry, Placed};
use crate::tier::upload::plan::OWN_ONE_IN;

/// Retention drops whole runs, so a joined run spans at most the retention divided by this number.
const RETENTION_ONE_IN: u64 = 8;
/// A joined run spans at most a week, because a retention may be set later.
const WINDOW_MS_MAX: u64 = 7 * 86_400_000;
/// Releases with format 1 left a run as it was if it had at least an object's size divided by this number.
const LEGACY_ONE_IN: u64 = 32;
/// A compressed run weighs at most this multiple of its stored bytes.
const WEIGHT_RATIO_MAX: u64 = 8;

/// The size by which a run is long enough for an object of its own. It counts unpacked bytes, as uploads do,
/// so that compression causes no further merges. But runs that shrink to very little are joined.
pub(super) fn weight(run: &Run) -> u64 {
    run.unpacked_bytes().min(run.bytes.saturating_mul(WEIGHT_RATIO_MAX))
}

/// What may happen to a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// It may be joined with its neighbours.
    Short,
    Long,
    /// It is from format 1, and is rewritten only to remove deleted records from its object.
    Legacy,
    /// Retention is about to drop it.
    Expiring,
    Corrupt,
    /// It stands for the runs of an index page.
    Page,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Item {
    pub placed: Placed,
    pub kind: Kind,
    /// The period in which it expires. Only runs of one period are joined.
    pub window: i64,
    /// None for a page.
    pub object: Option<Object>,
    /// Whether its object has dead runs.
    pub is_dirty: bool,
}

impl Item {
    pub(super) fn can_move(&self) -> bool {
        matches!(self.kind, Kind::Short | Kind::Long | Kind::Legacy)
    }

    pub(super) fn is_shared(&self) -> bool {
        self.object.is_some_and(|object| object.live_runs > 1)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Layout {
    pub number: u32,
    pub id: PartitionId,
    pub lifetime: Lifetime,
    /// Whether its records expire by age.
    pub expires: bool,
    /// The size limit of a joined run.
    pub run_bytes_max: u64,
    pub items: Vec<Item>,
}

impl Layout {
    pub(super) fn new(
        (catalog, kept): (&Catalog, &PartitionEntry),
        lifetime: Lifetime,
        config: &TierConfig,
        corrupt: &BTreeSet<FileNumber>,
        rule: AgeRule,
        now_ms: i64,
    ) -> Layout {
        let (retention, bytes_max) = (kept.meta.retention, config.object_bytes_max);
        let run_bytes_max = retention.bytes_max.map_or(bytes_max, |it| bytes_max.min(it / RETENTION_ONE_IN));
        let is_short = |run: &Run| weight(run) < bytes_max / OWN_ONE_IN && run.bytes < run_bytes_max / 2;
        let of_age = |age_ms: u64| {
            (age_ms / RETENTION_ONE_IN).min(kept.meta.config.segment_age_max_ms.unwrap_or(u64::MAX))
        };
        let window_ms = retention.age_max_ms.map_or(WINDOW_MS_MAX, of_age).clamp(1, WINDOW_MS_MAX);
        let soon_ms = window_ms.min(config.check_interval_ms.saturating_mul(PURGE_EVERY));
        let expiring_ms = retention
            .age_max_ms
            .map(|age| now_ms.saturating_sub_unsigned(age).saturating_add_unsigned(soon_ms));
        // Retention drops a run only after all before it.
        let mut newest_ms = i64::MIN;
        let item = |&placed: &Placed| {
            let since_ms =
                catalog.since_ms(&placed, rule, now_ms).or_else(|| catalog.created_ms(&placed, now_ms));
            newest_ms = since_ms.map_or(newest_ms, |it| it.max(newest_ms));
            let object = catalog.objects.get(&placed.file).copied();
            let kind = match placed.run.bytes {
                _ if object.is_none() => Kind::Page,
                _ if corrupt.contains(&placed.file) => Kind::Corrupt,
                _ if expiring_ms.is_some_and(|ms| newest_ms < ms) => Kind::Expiring,
                bytes if catalog.is_legacy(placed.file) && bytes >= bytes_max / LEGACY_ONE_IN => Kind::Legacy,
                _ if is_short(&placed.run) => Kind::Short,
                _ => Kind::Long,
            };
            let (window, is_dirty) =
                (newest_ms.div_euclid(window_ms as i64), catalog.dirty.contains(&placed.file));
            Item { placed, kind, window, object, is_dirty }
        };
        let (meta, items) = (&kept.meta, kept.runs.iter().map(item).collect());
        let expires = retention.age_max_ms.is_some();
        Layout { number: meta.number, id: meta.id, lifetime, expires, run_bytes_max, items }
    }

    /// The layouts of the partitions that this log leads. The iterator locks the root for one partition at a
    /// time.
    pub(super) fn of_led<'a>(
        cx: &'a Context,
        corrupt: &'a BTreeSet<FileNumber>,
    ) -> impl Iterator<Item = Layout> + 'a {
        Vec::from_iter(cx.catalog().partitions.keys().copied()).into_iter().filter_map(|number| {
            let catalog = cx.catalog();
            let kept = catalog.partitions.get(&number).filter(|it| cx.shared.uploads(&it.meta.name))?;
            let lifetime = cx.shared.lifetime(kept.meta.id, Some(&kept.meta));
            let rule = cx.log.age_rule(&kept.meta.name, &kept.meta.config);
            Some(Layout::new((&catalog, kept), lifetime, &cx.config, corrupt, rule, cx.log.clock().now_ms()))
        })
    }

    /// Divides the items into groups. Short runs that may be joined share a group; any other item is alone.
    pub(super) fn groups(&self) -> Vec<Range<usize>> {
        let is_short = |it: &Item| it.kind == Kind::Short;
        let groups = self.items.chunk_by(|a, b| is_short(a) && is_short(b) && a.window == b.window);
        groups.scan(0, |end, group| Some(std::mem::replace(end, *end + group.len())..*end)).collect()
    }

    /// The number of items before the last group. No new run can be joined to them.
    pub(super) fn closed(&self) -> usize {
        self.groups().last().map_or(0, |last| last.start)
    }
}
