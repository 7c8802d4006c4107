use super::*;
use crate::config::codec::{push_settings, read_settings};
use crate::config::request::{COMPRESS, replacing, stating};
use crate::wire::Fields;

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

/// Applies a change, and checks that a restart keeps the result.
fn changed(partition: StoredSettings, change: SettingsChange) -> StoredSettings {
    let next = partition.after(&change);
    let mut bytes = Vec::new();
    push_settings(&mut bytes, &next);
    assert_eq!(read_settings(&mut Fields::new(&bytes)), Ok(next));
    next
}

fn opened(partition: StoredSettings, config: PartitionConfig) -> StoredSettings {
    changed(partition, SettingsChange::Open(config))
}

fn configured(partition: StoredSettings, config: PartitionConfig) -> StoredSettings {
    changed(partition, SettingsChange::Configure(config))
}

/// A partition from a release that stored no statement.
fn older(config: PartitionConfig) -> StoredSettings {
    PartitionSettings::from(config).into()
}

fn stating_default(name: &str) -> PartitionConfig {
    stating(&PartitionSettings::default(), &[name])
}

#[test]
fn every_field_is_a_setting() {
    // A new field does not compile here, and needs a row in the table.
    let want = PartitionSettings {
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
    };
    let all = each_setting().into_iter().fold(older(nothing()), configured);
    assert_eq!(all.values, want);
    assert_eq!(PartitionSettings::from(replacing(want)), want);
    assert_eq!(configured(all, replacing(nothing())).values, PartitionSettings::default());
    let names = [RETENTION[0], RETENTION[1], TIERED, COMPRESS].map(|at| SETTINGS[at].name);
    assert_eq!(names, ["retention.bytes_max", "retention.age_max_ms", "tiered", "compress"]);
}

#[test]
fn each_setting_is_applied_once_and_can_be_stated_back_to_its_default() {
    let defaults = PartitionSettings::default();
    for (setting, stated) in SETTINGS.iter().zip(each_setting()) {
        let default = stating_default(setting.name);
        let changed = opened(StoredSettings::created(nothing()), stated);
        assert_eq!(changed.values, stated.into());
        assert_eq!(opened(changed, nothing()), changed);
        assert_eq!(opened(changed, default).values, defaults);
        let reset = configured(changed, default);
        assert_eq!(opened(opened(reset, nothing()), stated).values, defaults, "{}", setting.name);
        assert_eq!(configured(reset, stated), changed);
    }
}

#[test]
fn the_first_statement_to_an_older_partition_applies_only_what_keeps_more() {
    for (setting, stated) in SETTINGS.iter().zip(each_setting()) {
        let keeps_more = ["compact_lag_ms", "tiered", "compress"].contains(&setting.name);
        let first = opened(older(nothing()), stated);
        assert_eq!(first.values, if keeps_more { stated } else { nothing() }.into(), "{}", setting.name);
        assert_eq!(stated.keeping_less(&first).len(), usize::from(!keeps_more));
        assert_eq!(opened(first, stated), first);
        let back = opened(older(stated), stating_default(setting.name));
        let stays = keeps_more && setting.less_if.is_some();
        assert_eq!(back.values, if stays { stated } else { nothing() }.into(), "{}", setting.name);
    }
    let stated = age(5).with_compact(true);
    assert_eq!(stated.keeping_less(&older(nothing())), ["retention.age_max_ms=5", "compact=true"]);
}

#[test]
fn a_statement_ends_only_the_protection_of_its_own_setting() {
    for (at, first) in each_setting().into_iter().enumerate() {
        let partition = opened(older(nothing()), first);
        for (other, second) in each_setting().into_iter().enumerate().filter(|(other, _)| *other != at) {
            let next = opened(partition, second);
            assert!(!SETTINGS[other].keeps_less(&next, &partition), "{at} and then {other}");
        }
    }
    let partition = opened(opened(older(nothing()), nothing().with_compress(true)), age(5));
    assert_eq!(opened(partition, age(4)).retention.age_max_ms, Some(4));
}

#[test]
fn a_statement_from_release_0_2_0_still_protects_an_operators_change() {
    let mut partition = StoredSettings::created(age(30));
    partition.statement = partition.statement.of_release_0_2_0();
    let shortened = configured(partition, age(5));
    for partition in [shortened, opened(shortened, nothing().with_compact_lag_ms(0))] {
        assert_eq!(opened(partition, age(30)).values, age(5).into());
        assert_eq!(opened(partition, age(31)).values, age(31).into());
        assert_eq!(opened(partition, age(4)).values, age(5).into());
    }
}

#[test]
fn any_statement_of_tiered_decides_a_partition() {
    for partition in [older(nothing()), StoredSettings::created(age(5))] {
        assert!(configured(opened(partition, age(6)), age(7)).is_undecided());
        for tiered in [false, true] {
            let stated = nothing().with_tiered(tiered);
            for decided in [opened(partition, stated), configured(partition, stated)] {
                assert!(!decided.is_undecided());
                assert_eq!(decided.tiered, tiered);
            }
        }
        let local = configured(partition, nothing().with_tiered(false));
        assert_eq!(local.statement.is_current(), partition.statement.is_current());
        assert!(opened(local, nothing().with_tiered(true)).tiered);
    }
    assert!(!StoredSettings::recovered(PartitionSettings::default()).is_undecided());
}

#[test]
fn a_retention_that_may_be_misread_must_state_tiered() {
    let is_refused = |partition: StoredSettings, config| {
        let next = configured(partition, config);
        partition.must_state_tiered(&next)
    };
    let by_default = StoredSettings::created_with_store(nothing()).unwrap();
    for partition in [by_default, older(nothing()), older(age(9))] {
        assert!(is_refused(partition, age(5)));
        assert!(!is_refused(partition, age(5).with_tiered(partition.tiered)));
        assert!(!is_refused(configured(partition, nothing().with_tiered(true)), age(5)));
        assert!(!is_refused(partition, nothing().with_retention_age_max_ms(None).with_compact(true)));
    }
    assert!(!is_refused(by_default, age(5).with_store_retention_age_max_ms(Some(9))));
    assert!(!is_refused(older(age(9).with_tiered(true)), age(5)));
    assert!(!is_refused(older(age(9)), age(10)));
    assert_eq!(StoredSettings::created_with_store(age(5)), None);
}

#[test]
fn the_next_opening_decides_a_partition_that_was_made_undecided() {
    let program = age(5).with_tiered(true).with_store_retention_age_max_ms(Some(30));
    let lifted = nothing().with_store_retention_age_max_ms(None);
    let partition = configured(StoredSettings::created(program), lifted);
    let undecided = changed(partition, SettingsChange::MakeUndecided(Retention::default()));
    assert!(undecided.is_undecided() && undecided.retention == Retention::default());
    assert!(undecided.must_state_tiered(&opened(undecided, age(5))));
    assert_eq!(opened(undecided, program), partition);
}
