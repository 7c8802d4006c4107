//! What a program or an operator states is applied, and what they omit stays.

use std::assert_matches;

use thalweg::internal::{creating, replacing, with_format_version};
use thalweg::{ControlError, PartitionConfig};
use thalweg_tests::{Host, HostExt, Sim, block_on, small};

use super::on_disks;

fn nothing() -> PartitionConfig {
    PartitionConfig::default()
}

fn keeping(age_ms: u64) -> PartitionConfig {
    nothing().with_retention_age_max_ms(Some(age_ms))
}

/// Restarts the program, which opens its partition with `config`. Returns the partition's settings, as a
/// request that omits the defaults.
async fn run(host: &mut Sim, config: PartitionConfig) -> PartitionConfig {
    host.end_and_open(false).await;
    let p = host.log().open_or_create("p", config).unwrap();
    host.pause(200).await;
    creating(host.describe(&p).await.config)
}

async fn configure(host: &mut Sim, config: PartitionConfig) -> Result<PartitionConfig, ControlError> {
    let p = host.partition("p");
    host.drive(p.configure(config)).await?;
    Ok(creating(host.describe(&p).await.config))
}

#[test]
fn an_opening_applies_what_the_program_has_changed_and_spares_an_operators_change() {
    on_disks(async |mut host| {
        host.open().await;
        host.create("p").await;
        assert_eq!(run(&mut host, keeping(30_000)).await, keeping(30_000));
        configure(&mut host, keeping(70_000)).await.unwrap();
        // Sealing moves the settings from the WAL to the manifest.
        host.append(&host.partition("p"), "v").await;
        for config in [keeping(30_000), nothing(), keeping(30_000)] {
            assert_eq!(run(&mut host, config).await, keeping(70_000));
        }
        let compacted = keeping(70_000).with_compact(true);
        assert_eq!(run(&mut host, keeping(30_000).with_compact(true)).await, compacted);
        assert_eq!(run(&mut host, keeping(6000)).await, keeping(6000).with_compact(true));
        assert_eq!(run(&mut host, replacing(nothing())).await, nothing());
    });
}

#[test]
fn a_creation_is_a_statement() {
    on_disks(async |mut host| {
        host.open().await;
        host.create_with("p", keeping(5000)).await.unwrap();
        configure(&mut host, nothing().with_retention_age_max_ms(None)).await.unwrap();
        assert_eq!(run(&mut host, keeping(5000)).await, nothing());
    });
}

#[test]
fn no_restart_after_an_upgrade_applies_what_the_earlier_release_ignored() {
    on_disks(async |mut host| {
        *host.config() = with_format_version(host.config().clone(), 3);
        host.open().await;
        host.create("p").await;
        *host.config() = with_format_version(host.config().clone(), 4);
        assert_eq!(run(&mut host, nothing()).await, nothing());
        // Stating one setting does not end the protection of the others.
        assert_eq!(run(&mut host, nothing().with_compress(false)).await, nothing());
        let stale = keeping(5000).with_compact(true).with_compact_lag_ms(7);
        for _ in 0..3 {
            assert_eq!(run(&mut host, stale).await, nothing().with_compact_lag_ms(7));
            host.append(&host.partition("p"), "v").await;
        }
        let changed = stale.with_retention_age_max_ms(Some(6000));
        assert_eq!(run(&mut host, changed).await, keeping(6000).with_compact_lag_ms(7));
        assert_eq!(configure(&mut host, stale).await, Ok(stale));
    });
}

#[test]
fn changes_in_flight_build_on_each_other() {
    on_disks(async |mut host| {
        host.open().await;
        let p = host.create("p").await;
        let (mut tickets, mut want) = (Vec::new(), nothing());
        for round in 1..30 {
            let with = [PartitionConfig::with_compact_lag_ms, PartitionConfig::with_tombstone_age_ms];
            let with = with[usize::from(round % 5 == 0)];
            tickets.push(p.configure(with(nothing(), round)));
            want = with(want, round);
            if round % 3 == 0 {
                host.pause(1).await;
            }
        }
        for ticket in tickets {
            host.drive(ticket).await.unwrap();
        }
        assert_eq!(run(&mut host, nothing()).await, want);
    });
}

#[test]
fn configure_keeps_what_it_omits() {
    on_disks(async |mut host| {
        host.open().await;
        let tiered = nothing().with_tiered(true);
        host.create_with("p", tiered).await.unwrap();
        for config in [keeping(5000), tiered, nothing()] {
            assert_eq!(configure(&mut host, config).await, Ok(keeping(5000).with_tiered(true)));
        }
        assert_eq!(configure(&mut host, nothing().with_tiered(false)).await, Ok(keeping(5000)));
        assert_eq!(configure(&mut host, nothing().with_retention_age_max_ms(None)).await, Ok(nothing()));
    });
}

#[test]
fn a_limit_that_a_program_lifts_is_lifted() {
    on_disks(async |mut host| {
        host.open().await;
        host.create_with("p", nothing().with_retention_bytes_max(Some(1_000_000))).await.unwrap();
        assert_eq!(run(&mut host, nothing().with_retention_bytes_max(None)).await, nothing());
    });
}

#[test]
fn a_directory_that_keeps_format_2_gets_none_of_the_newer_settings() {
    block_on(async {
        let mut host = Sim::new(with_format_version(small(), 2), 1);
        host.open().await;
        let refused = host.create_with("p", keeping(5000).with_expire_by_timestamp(true)).await;
        assert_matches!(refused, Err(ControlError::Upgrade(_)));
        host.create_with("p", keeping(5000)).await.unwrap();
        assert_matches!(
            configure(&mut host, nothing().with_compress(true)).await,
            Err(ControlError::Upgrade(_))
        );
        assert_eq!(run(&mut host, keeping(30_000)).await, keeping(30_000));
        // Nothing has recorded the statement, so each one counts as the first.
        configure(&mut host, keeping(5000)).await.unwrap();
        assert_eq!(run(&mut host, keeping(30_000)).await, keeping(30_000));
        assert_eq!(run(&mut host, keeping(5000)).await, keeping(30_000));
    });
}

#[test]
fn a_partition_is_created_on_the_chosen_shard_and_never_moves() {
    block_on(async {
        let mut host = Sim::new(small().with_shards(3), 1);
        host.open().await;
        for name in ["p", "q"] {
            assert_eq!(host.create_with(name, nothing().with_shard(2)).await.unwrap().shard(), 2);
        }
        let missing = host.create_with("r", nothing().with_shard(3)).await;
        assert_matches!(missing, Err(ControlError::NoSuchShard { wanted: 3, shards: 3, .. }));
        assert_eq!(run(&mut host, keeping(5000).with_shard(2)).await, keeping(5000));
        let moved = host.log().open_or_create("p", nothing().with_shard(0));
        assert_matches!(moved, Err(ControlError::OtherShard { wanted: 0, found: 2, .. }));
    });
}
