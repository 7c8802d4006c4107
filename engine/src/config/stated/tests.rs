use super::*;
use crate::config::Retention;

fn nothing() -> PartitionConfig {
    PartitionConfig::default()
}

fn age(ms: u64) -> PartitionConfig {
    nothing().with_retention_age_max_ms(Some(ms))
}

/// Each setting with a value that differs from its default.
fn each_setting() -> [PartitionConfig; COUNT] {
    [
        nothing().with_retention_bytes_max(Some(1)),
        age(1),
        nothing().with_tombstone_age_ms(1),
        nothing().with_compact_lag_ms(1),
        nothing().with_store_retention_bytes_max(Some(1)),
        nothing().with_store_retention_age_max_ms(Some(1)),
        nothing().with_tiered(true),
        nothing().with_compact(true),
        nothing().with_expire_by_timestamp(true),
        nothing().with_segment_age_max_ms(Some(1)),
        nothing().with_segment_bytes_max(Some(1)),
        nothing().with_compress(true),
    ]
}

fn opened(partition: PartitionConfig, stated: PartitionConfig) -> PartitionConfig {
    partition.after(&stated.for_opening())
}

#[test]
fn every_field_is_a_setting() {
    // A new field does not compile here, and needs a row in the table.
    let want = PartitionConfig {
        retention: Retention { bytes_max: Some(1), age_max_ms: Some(1) },
        store_retention: Retention { bytes_max: Some(1), age_max_ms: Some(1) },
        expire_by_timestamp: true,
        compact: true,
        tombstone_age_ms: 1,
        compact_lag_ms: 1,
        segment_age_max_ms: Some(1),
        segment_bytes_max: Some(1),
        tiered: true,
        compress: true,
        stated: Stated::default(),
    };
    assert_eq!(each_setting().iter().fold(nothing(), |so_far, it| so_far.after(it)), want);
    assert_eq!(nothing().after(&want), want);
    assert_eq!(want.after(&nothing().with_all_stated()), nothing());
}

#[test]
fn each_setting_is_applied_once_and_can_be_stated_back_to_its_default() {
    for (setting, stated) in SETTINGS.iter().zip(each_setting()) {
        let default = stating(nothing(), [setting.name]);
        let changed = opened(nothing().for_opening(), stated);
        assert_eq!(changed.values(), stated);
        assert_eq!(opened(changed, nothing()), changed);
        assert_eq!(opened(changed, default).values(), nothing());
        let reset = changed.after(&default);
        assert_eq!(opened(opened(reset, nothing()), stated).values(), nothing(), "{}", setting.name);
        assert_eq!(reset.after(&stated), changed);
    }
}

#[test]
fn the_first_statement_to_an_older_partition_applies_only_what_keeps_more() {
    for (setting, stated) in SETTINGS.iter().zip(each_setting()) {
        let keeps_more = ["compact_lag_ms", "tiered", "compress"].contains(&setting.name);
        let first = opened(nothing(), stated);
        assert_eq!(first.values(), if keeps_more { stated } else { nothing() }, "{}", setting.name);
        assert_eq!(stated.keeping_less(&first).len(), usize::from(!keeps_more));
        assert_eq!(opened(first, stated), first);
        let back = opened(stated, stating(nothing(), [setting.name]));
        let stays = keeps_more && setting.less_if.is_some();
        assert_eq!(back.values(), if stays { stated } else { nothing() }, "{}", setting.name);
    }
    let stated = age(5).with_compact(true);
    assert_eq!(stated.keeping_less(&nothing()), ["retention.age_max_ms=5", "compact=true"]);
}

#[test]
fn a_statement_from_release_0_2_0_still_protects_an_operators_change() {
    let shortened = with_own_statement(age(30), false).after(&age(5));
    assert_eq!(opened(shortened, age(30)).values(), age(5));
    assert_eq!(opened(shortened, age(31)).values(), age(31));
}

#[test]
fn fields_alone_are_unclear_only_if_keeping_the_rest_deletes_records_or_does_nothing() {
    let bytes = Retention { bytes_max: Some(9), age_max_ms: None };
    let (fields, tiered) = (PartitionConfig { retention: bytes, ..nothing() }, nothing().with_tiered(true));
    assert_eq!(fields.unclear_setting(&tiered), None);
    assert_eq!(fields.unclear_setting(&age(5)), Some("retention.age_max_ms"));
    assert_eq!(nothing().unclear_setting(&tiered), Some("tiered"));
    assert_eq!(nothing().unclear_setting(&nothing()), None);
    for clear in [fields.with_all_stated(), fields.for_opening(), tiered] {
        assert_eq!(clear.unclear_setting(&age(5)), None);
    }
}
